"""Dramatiq with results, retries, delayed messages and a pipeline."""

import time

import dramatiq
from common import PATIENCE, URLS, equal
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

MESSAGES = 60
# Maintenance, which otherwise runs by chance, runs with every tenth command.
broker = RedisBroker(url=URLS[0], maintenance_chance=100_000)
broker.add_middleware(Results(backend=RedisBackend(url=URLS[1])))
dramatiq.set_broker(broker)
attempts: list[int] = []


@dramatiq.actor(store_results=True, min_backoff=20, max_backoff=50)
def square(number: int) -> int:
    attempts.append(number)
    if number == 7 and attempts.count(7) == 1:
        raise RuntimeError("once")
    return number * number


@dramatiq.actor(store_results=True, queue_name="clock")
def now() -> float:
    return time.time()


messages = [square.send(number) for number in range(MESSAGES)]
worker = dramatiq.Worker(broker, worker_threads=4, worker_timeout=50)
worker.start()
sent = time.time()
delayed = now.send_with_options(delay=300)
results = [message.get_result(block=True, timeout=1000 * PATIENCE) for message in messages]
equal(results, [number * number for number in range(MESSAGES)])
assert delayed.get_result(block=True, timeout=1000 * PATIENCE) >= sent + 0.29
equal(sorted(attempts), sorted([*range(MESSAGES), 7]))
equal((square.message(3) | square.message()).run().get_result(block=True, timeout=1000 * PATIENCE), 81)
broker.join("default", interval=20, timeout=1000 * PATIENCE)
worker.stop()
equal(broker.client.hlen("dramatiq:default.msgs"), 0)

square.send(1)
equal(broker.do_qsize("default") > 0, True)
broker.flush_all()
equal(broker.do_qsize("default"), 0)

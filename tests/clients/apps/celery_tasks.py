"""Celery as broker and result backend, with a retry, a countdown, a chain and a chord."""

from celery import Celery, Task, chord
from celery.contrib.testing.worker import start_worker
from common import PATIENCE, URLS, equal, until
from redis import Redis

app = Celery("shop", broker=URLS[0], backend=URLS[1])
app.conf.task_acks_late = True
app.conf.broker_transport_options = {"polling_interval": 0.1}
# A worker in a thread that has used up its prefetch count would pause for seconds.
app.conf.worker_prefetch_multiplier = 0
done: list[int] = []


@app.task(bind=True)
def square(task: Task, number: int) -> int:
    if number == 7 and not task.request.retries:
        raise task.retry(countdown=0)
    done.append(number)
    return number * number


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)


with start_worker(app, perform_ping_check=False, shutdown_timeout=PATIENCE):
    late = square.apply_async([100], countdown=0.2)
    equal(chord(square.s(number) for number in range(30))(total.s()).get(PATIENCE), 8555)
    equal((square.s(40) | square.s())().get(PATIENCE), 40**4)
    equal(late.get(PATIENCE), 10_000)
    equal(sorted(done), [*range(30), 40, 100, 1600])
    client = Redis.from_url(URLS[2])
    until(lambda: not client.exists("celery", "unacked", "unacked_index"), "all acknowledgements")

"""python-redis-lock: threads on different nodes guard a counter, and block until the lock is released."""

import time
from concurrent.futures import ThreadPoolExecutor

from common import PATIENCE, URLS, equal
from redis import Redis
from redis_lock import Lock

# The tag keeps the lock and its signal list together in a cluster.
NAME = "{stock}"
clients = [Redis.from_url(url) for url in URLS]


def count(client: Redis) -> None:
    for _ in range(20):
        lock = Lock(client, NAME, expire=PATIENCE)
        assert lock.acquire(timeout=PATIENCE)
        client.set("counter", int(client.get("counter") or 0) + 1)
        lock.release()


with ThreadPoolExecutor(6) as pool:
    list(pool.map(count, 2 * clients))
equal(clients[0].get("counter"), b"120")

holder, other = Lock(clients[0], NAME, expire=5, id="holder"), Lock(clients[1], NAME, expire=5)
equal((holder.acquire(), other.acquire(blocking=False), other.get_owner_id()), (True, False, "holder"))
holder.extend(60)
assert clients[2].ttl(f"lock:{NAME}") > 50
with ThreadPoolExecutor(1) as pool:
    waiter = pool.submit(other.acquire, timeout=4)
    time.sleep(0.1)
    equal(waiter.done(), False)
    holder.reset()
    equal(waiter.result(3), True)
other.release()
equal(holder.locked(), False)

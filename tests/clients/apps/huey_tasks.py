"""Huey with results, priorities, a lock, a large result and a schedule in which many tasks are due at once."""

import datetime

from common import URLS, equal
from huey import PriorityRedisHuey, RedisHuey
from huey.exceptions import TaskLockedException

DUE = 2000
huey = RedisHuey("shop", url=URLS[0])
done: list[int] = []


@huey.task()
def report(size: int) -> bytes:
    return b"r" * size


@huey.task()
def remind(number: int) -> None:
    done.append(number)


def work(queue: RedisHuey) -> None:
    """What a consumer's worker does, until the queue is empty."""
    for _ in range(queue.pending_count()):
        queue.execute(queue.dequeue())
    equal(queue.pending_count(), 0)


sizes = [10, 600_000, 20]
results = [report(size) for size in sizes]
revoked = remind(-1)
revoked.revoke()
work(huey)
equal([result.get() for result in results], [b"r" * size for size in sizes])
equal((huey.result_count(), done), (0, []))

now = datetime.datetime.now(datetime.UTC).replace(tzinfo=None)
for number in range(DUE + 1):
    task = remind.s(number)
    task.eta = now + datetime.timedelta(seconds=number - DUE - 60 if number < DUE else 3600)
    huey.add_schedule(task)
equal(huey.scheduled_count(), DUE + 1)
# One script removes and returns all that are due.
for task in huey.read_schedule(now):
    huey.execute(task)
equal((done, huey.scheduled_count()), (list(range(DUE)), 1))

with huey.lock_task("report"):
    try:
        with huey.lock_task("report"):
            raise AssertionError("the lock was taken twice")
    except TaskLockedException:
        pass
equal(huey.lock_task("report").is_locked(), False)

done.clear()
urgent = PriorityRedisHuey("urgent", url=URLS[1])
remind_urgently = urgent.task()(remind.func)
for priority in (1, 9, 5):
    remind_urgently(priority, priority=priority)
work(urgent)
equal(done, [9, 5, 1])

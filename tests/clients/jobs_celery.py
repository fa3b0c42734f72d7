"""Celery with this server as its broker and its result backend. The workers import this file, too."""

import os
import sys
import time

from harness import binary_from_arguments, require
from jobs import PATIENCE, Workers, note, sites

celery, redis = require("celery", "redis")
TASKS = 100


def application(url):
    app = celery.Celery("jobs_celery", broker=url, backend=url)
    app.conf.task_acks_late = True
    app.conf.broker_transport_options = {"visibility_timeout": int(os.environ.get("VISIBLE_AFTER", 3600))}
    return app


@celery.shared_task(bind=True, name="square")
def square(task, number):
    if number % 10 == 0 and task.request.retries < 2:
        note(f"failed {number}")
        raise task.retry(countdown=0)
    note(f"done {number}")
    return number * number


@celery.shared_task(name="fatal")
def fatal():
    """Only the worker that restores it gets through it."""
    note("begun")
    if "VISIBLE_AFTER" not in os.environ:
        time.sleep(3600)
    return "restored"


def try_site(site, workers):
    def start(number, **more):
        command = [sys.executable, "-m", "celery", "-A", "jobs_celery", "worker", "-P", "solo", "-n", f"w{number}"]
        workers.start(command, site.url(number), **more)

    app, client = application(site.url(2)), redis.Redis.from_url(site.patient_url(2))
    start(0)
    start(1)
    workers.wait(lambda: len(app.control.ping(timeout=1, limit=2)) == 2, "both workers")
    results = [app.send_task("square", [number]) for number in range(TASKS)]
    assert [result.get(PATIENCE) for result in results] == [number * number for number in range(TASKS)]
    workers.wait(lambda: client.hlen("unacked") == 0, "all acknowledgements")

    result = app.send_task("fatal")
    workers.wait(lambda: workers.noted()["begun"], "the task in which a worker dies")
    workers.kill_all()
    assert client.hlen("unacked") == 1 and client.llen("celery") == 0
    # A worker that starts restores what has been unacknowledged for so long.
    time.sleep(1.1)
    start(1, VISIBLE_AFTER="1")
    assert result.get(PATIENCE) == "restored"
    failures = [f"failed {number}" for number in range(0, TASKS, 10)]
    lines = [f"done {number}" for number in range(TASKS)] + 2 * failures + 2 * ["begun"]
    workers.expect(lines, lambda: client.exists("celery", "unacked", "unacked_index") == 0)


if __name__ == "__main__":
    for site in sites(binary_from_arguments()):
        with Workers() as workers:
            try_site(site, workers)
        print(f"Celery, {site.name}: each task was done once", flush=True)
else:
    app = application(os.environ["REDIS_URL"])

"""RQ, with retries, dependencies and results. The workers import this file, too."""

import sys

from harness import binary_from_arguments, require
from jobs import PATIENCE, Workers, note, sites

rq, redis = require("rq", "redis")
JOBS = 30


def square(number):
    if rq.get_current_job().retries_left:
        note(f"failed {number}")
        raise RuntimeError("once")
    note(f"done {number}")
    return number * number


def try_site(site, workers):
    # With one queue a worker takes jobs by BLMOVE, with several by BLPOP.
    for number, queues in enumerate([["default"], ["urgent", "default"]]):
        url = site.patient_url(number)
        workers.start([sys.executable, "-m", "rq.cli", "worker", "--url", url, *queues], url)
    client = redis.Redis.from_url(site.patient_url(2))
    workers.wait(lambda: rq.Worker.count(connection=client) == 2, "both workers")
    queue, urgent = rq.Queue(connection=client), rq.Queue("urgent", connection=client)
    retried = range(0, JOBS, 10)
    jobs = [
        queue.enqueue("jobs_rq.square", number, retry=rq.Retry(max=1) if number in retried else None)
        for number in range(JOBS)
    ]
    jobs.append(urgent.enqueue("jobs_rq.square", JOBS, depends_on=jobs[-1]))
    assert jobs[-1].latest_result(timeout=PATIENCE).return_value == JOBS * JOBS
    lines = [f"done {number}" for number in range(JOBS + 1)] + [f"failed {number}" for number in retried]
    workers.expect(lines, lambda: queue.finished_job_registry.count == JOBS)
    assert [job.return_value(refresh=True) for job in jobs] == [number * number for number in range(JOBS + 1)]
    assert len(queue) == len(urgent) == queue.failed_job_registry.count == 0


if __name__ == "__main__":
    for site in sites(binary_from_arguments()):
        with Workers() as workers:
            try_site(site, workers)
        print(f"RQ, {site.name}: each job was done once", flush=True)

"""Sidekiq: two processes of five threads take jobs from two queues, and from the schedule."""

import os
import subprocess

from harness import binary_from_arguments, require, require_program
from jobs import HERE, PATIENCE, Workers, sites

(redis,) = require("redis")
require_program("ruby", "sidekiq")
JOBS = 300
SCRIPT = os.path.join(HERE, "jobs_sidekiq.rb")

for site in sites(binary_from_arguments()):
    with Workers() as workers:
        for number in range(2):
            workers.start(["sidekiq", "-r", SCRIPT, "-c", "5", "-q", "urgent", "-q", "default"], site.url(number))
        client = redis.Redis.from_url(site.patient_url(2))
        workers.wait(lambda: client.scard("processes") == 2, "both workers")
        environment = {**os.environ, "REDIS_URL": site.url(2)}
        subprocess.run(["ruby", "-W0", SCRIPT, str(JOBS)], env=environment, check=True, timeout=PATIENCE)
        keys = ["queue:default", "queue:urgent", "schedule", "retry", "dead"]
        workers.expect([f"done {number}" for number in range(JOBS)], lambda: client.exists(*keys) == 0)
    print(f"Sidekiq, {site.name}: each job was done once", flush=True)

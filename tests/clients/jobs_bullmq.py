"""BullMQ. Its scripts make up keys as they go, so it needs a pinned database on a single node, too."""

import os
import subprocess

from harness import binary_from_arguments, require_packages
from jobs import HERE, PATIENCE, sites

require_packages("bullmq")
for site in sites(binary_from_arguments()):
    urls = [site.url(number, database=1) for number in range(3)]
    subprocess.run(["node", os.path.join(HERE, "jobs_bullmq.js"), *urls], check=True, timeout=3 * PATIENCE)
    print(f"BullMQ, {site.name}: each job was done once", flush=True)

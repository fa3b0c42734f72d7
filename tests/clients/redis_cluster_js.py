"""JavaScript's cluster-aware clients of Redis against three nodes, of which one is killed, and redis-cli."""

import os
import subprocess

from harness import binary_from_arguments, require_packages, require_program
from nodes import cluster

require_program("redis-cli")
require_packages("ioredis", "redis")
script = os.path.join(os.path.dirname(os.path.abspath(__file__)), "redis_cluster.js")
for copies, write, read in ((3, 2, 2), (1, 1, 1)):
    for client in ("ioredis", "node-redis"):
        with cluster(binary_from_arguments(), copies, write, read) as nodes:
            port = str(nodes[0].redis_port)
            checked = subprocess.run(
                ["redis-cli", "--cluster", "check", f"127.0.0.1:{port}"], capture_output=True, text=True
            )
            assert "All 16384 slots covered" in checked.stdout, checked
            told = subprocess.run(["redis-cli", "-c", "-p", port, "SET", "a", "b"], capture_output=True)
            assert told.stdout == b"OK\n", told
            words = [client, str(copies), port, str(nodes[1].process.pid)]
            subprocess.run(["node", script, *words], check=True, timeout=120)

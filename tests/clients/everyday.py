"""Drives a program that does with one client of Redis what its users do, and kills the server under it.

The program gets a port, and `slots` if it is to be aware of the cluster or else `plain`. With the client's default
settings it tries a pipeline, a transaction, expiry, SCAN and a subscription, sets `lasting` to `yes`, prints `kill`
and waits for a line. The node at its port is then killed and started again. It goes on with the same client, which
must connect again by its own means, and prints the value of `lasting`, or `none`.
"""

import os
import subprocess
import sys
import threading
from pathlib import Path

from harness import binary_from_arguments, every_core, free_port, server
from nodes import cluster, is_ready, listens, until

HERE = Path(__file__).resolve().parent
# Where programs are built, and where `.ci/run tools` unpacks what Debian's stable release lacks.
BUILT = HERE.parents[1] / "target/ci"
UNPACKED = BUILT / "debian"


def skip_unless(is_there, what):
    if not is_there:
        print(f"SKIPPED: no {what}; `.ci/run tools` gets it", flush=True)
        sys.exit(77)


def build(*command, **environment):
    BUILT.mkdir(parents=True, exist_ok=True)
    subprocess.run(command, cwd=HERE, env={**os.environ, **environment}, check=True, timeout=900)


def scenes(modes=("plain", "slots")):
    """The nodes, a port of the first, the mode and a description: a node of two cores, then three with three copies."""
    binary = binary_from_arguments()
    for mode in modes:
        redis_port, by_slots = free_port(), mode == "slots"
        flags = ["--redis-port", str(redis_port), *["--redis-cluster"] * by_slots, "--log", "error"]
        with server(binary, 64, min(2, every_core()), "1m", *flags) as running:
            running.redis_port = redis_port
            yield [running], redis_port if by_slots else running.port, mode, f"one node, {mode}"
        with cluster(binary, 3, 2, 2) as nodes:
            yield nodes, nodes[0].redis_port if by_slots else nodes[0].port, mode, f"three nodes, {mode}"


def kill_and_start(nodes):
    nodes[0].process.kill()
    nodes[0].process.wait()
    # The kernel closes the sockets of an io_uring a little later.
    until(lambda: not listens(nodes[0].port) and not listens(nodes[0].redis_port), 20, "closed ports")
    nodes[0].start()
    if len(nodes) > 1:
        until(lambda: all(is_ready(node, len(nodes)) for node in nodes), 60, "a cluster of all nodes again")


def drive(name, *program, modes=("plain", "slots")):
    for nodes, port, mode, scene in scenes(modes):
        client = subprocess.Popen([*program, str(port), mode], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        limit = threading.Timer(180, client.kill)
        limit.start()
        try:
            assert client.stdout.readline() == "kill\n", f"{name}, {scene}: failed before the kill"
            kill_and_start(nodes)
            lasting, _ = client.communicate("go on\n")
        finally:
            limit.cancel()
            client.kill()
        # A node by itself comes back empty.
        assert (client.returncode, lasting) == (0, "yes\n" if len(nodes) > 1 else "none\n"), (name, scene, lasting)
        print(f"{name}, {scene}: all answers right, also after a kill", flush=True)

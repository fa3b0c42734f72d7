#!/usr/bin/env python3
"""CPU time per request of a router and a node together, against nutcracker and memcached.

Each pair runs on CPU 0 and the load on CPU 1. The load is nine gets to one set of 32 bytes, in
the text protocol, over so many keys that none is hot. Rounds alternate between the pairs; the
results are medians, with the lowest and highest round in brackets. Busy polling is off, because
a process that polls would keep its partner from the shared CPU.

    cargo build --release --workspace && benches/router.py target/release

Needs memcached and nutcracker.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from argparse import ArgumentParser, Namespace
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median

# Requests in flight per connection, and the goal for the ratio of CPU times.
GOALS = {1: 0.7, 16: 0.25}
KEYS = 100_000
NUTCRACKER = """pool:
  listen: 127.0.0.1:{port}
  hash: fnv1a_64
  distribution: ketama
  servers:
   - 127.0.0.1:{server}:1
"""


@dataclass
class Pair:
    """A proxy and the server behind it."""

    name: str
    port: int
    pids: list[int]


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [it.getsockname()[1] for it in sockets]


def installed(name: str) -> str:
    return shutil.which(name) or shutil.which(f"/usr/sbin/{name}") or sys.exit(f"{name} is not installed")


def start(stack: ExitStack, program: str | Path, flags: str) -> int:
    """Starts a server that ends with `stack`, and returns its process id."""
    process = stack.enter_context(subprocess.Popen(["taskset", "-c", "0", program, *flags.split()]))
    stack.callback(process.kill)
    return process.pid


def wait_until_storing(port: int) -> None:
    for _ in range(200):
        try:
            with socket.create_connection(("127.0.0.1", port), timeout=10) as connection:
                connection.sendall(b"set ready 0 0 1\r\n1\r\n")
                if connection.recv(100) == b"STORED\r\n":
                    return
        except OSError:
            pass
        time.sleep(0.05)
    sys.exit(f"port {port} stores nothing")


def start_ringlane(stack: ExitStack, binaries: Path) -> Pair:
    port, gossip, node_port, node_gossip = free_ports(4)
    common = "-l 127.0.0.1 -t 1 -m 64 --busy-poll 0 --log error --cluster-listen 127.0.0.1"
    node = start(stack, binaries / "ringlane", f"{common}:{node_gossip} -p {node_port}")
    wait_until_storing(node_port)
    flags = f"{common}:{gossip} -p {port} --role router --join 127.0.0.1:{node_gossip}"
    return Pair("router and node", port, [start(stack, binaries / "ringlane", flags), node])


def start_nutcracker(stack: ExitStack, folder: Path) -> Pair:
    port, stats_port, server_port = free_ports(3)
    user = " -u nobody" if os.geteuid() == 0 else ""
    server = start(stack, installed("memcached"), f"-l 127.0.0.1 -p {server_port} -t 1 -m 64{user}")
    wait_until_storing(server_port)
    (folder / "pool.yml").write_text(NUTCRACKER.format(port=port, server=server_port))
    flags = f"-c {folder}/pool.yml -o {folder}/log -a 127.0.0.1 -s {stats_port}"
    return Pair("nutcracker and memcached", port, [start(stack, installed("nutcracker"), flags), server])


def load(options: Namespace, pair: Pair, action: str, *flags: str) -> None:
    command = [options.binaries / "ringload", action, "-a", f"127.0.0.1:{pair.port}", "--protocol", "text"]
    workload = ["--keys", str(KEYS), "--value-bytes", "32", "--cpus", "1"]
    done = subprocess.run([*command, *workload, *flags], check=False, capture_output=True, text=True)
    if done.returncode != 0:
        sys.exit(f"{pair.name}: {done.stdout}{done.stderr}")


def measure(options: Namespace, pair: Pair, pipeline: int, results: Path) -> tuple[float, float]:
    """Returns the microseconds of CPU per request, and the requests per second."""
    flags = (
        f"--closed -c {options.connections} -p {pipeline} --mix get=9,set=1 --popularity uniform --populate=no"
        f" --seconds {options.seconds} --warmup 0.2 --server-pid {','.join(map(str, pair.pids))} -q"
    )
    load(options, pair, "run", *flags.split(), "--json", str(results))
    summary = json.loads(results.read_text())["runs"][0]
    return summary["server_cpu"]["micros_per_request"], summary["requests_per_second"]


def spread(values: list[float], form: str) -> str:
    return f"{median(values):{form}} [{min(values):{form}}, {max(values):{form}}]"


def main() -> None:
    parser = ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("binaries", type=Path, help="the directory with ringlane and ringload")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--connections", type=int, default=64)
    options = parser.parse_args()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        pairs = [start_ringlane(stack, options.binaries), start_nutcracker(stack, folder)]
        for pair in pairs:
            wait_until_storing(pair.port)
            load(options, pair, "populate")
        for pipeline, goal in GOALS.items():
            runs: dict[str, list[tuple[float, float]]] = {pair.name: [] for pair in pairs}
            for number in range(options.rounds):
                for pair in pairs[:: -1 if number % 2 else 1]:
                    runs[pair.name].append(measure(options, pair, pipeline, folder / "results.json"))
            print(f"pipeline {pipeline}")
            for name, own in runs.items():
                micros, rates = [run[0] for run in own], [run[1] for run in own]
                print(f"  {name}: {spread(micros, '.2f')} µs a request, {spread(rates, ',.0f')} a second")
            ratios = [ours[0] / theirs[0] for ours, theirs in zip(*runs.values(), strict=True)]
            print(f"  CPU ratio: {spread(ratios, '.2f')}, goal at most {goal}")


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""The CPU time of a server for a script of two commands, beside Valkey or Redis.

Each server has one core, on CPU 0; the load comes from CPU 1, in alternating rounds. Figures are medians.

    cargo build --release && benches/scripts.py target/release/ringlane valkey-server [--requests 1000000]

The load is made by `valkey-benchmark` or `redis-benchmark`, from beside the other server.
"""

import argparse
import hashlib
import shutil
import subprocess
from pathlib import Path
from statistics import median

from cluster import Process, end_all, free_port

SCRIPT = "local n = redis.call('incr', KEYS[1]) redis.call('pexpire', KEYS[1], ARGV[1]) return n"
REST = ["1", "key:__rand_int__", "600000"]
COMMANDS = [["EVAL", SCRIPT, *REST], ["EVALSHA", hashlib.sha1(SCRIPT.encode()).hexdigest(), *REST]]


def cpu_nanoseconds(server):
    threads = Path(f"/proc/{server.child.pid}/task").iterdir()
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads)


def measure(benchmark, server, command, depth, requests):
    """Nanoseconds for each request. The benchmark fails at the first error."""
    flags = f"-p {server.port} -n {requests} -c 50 -P {depth} -r 10000 -q".split()
    before = cpu_nanoseconds(server)
    subprocess.run(["taskset", "-c", "1", benchmark, *flags, *command], check=True, capture_output=True)
    return (cpu_nanoseconds(server) - before) / requests


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("ringlane")
    parser.add_argument("other")
    parser.add_argument("--requests", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    other = Path(shutil.which(options.other))
    benchmark = other.with_name(other.name.replace("server", "benchmark"))
    ports = free_port(), free_port()
    flags = f"-l 127.0.0.1 -p {ports[0]} -t 1 --busy-poll 0 --scripts on".split()
    servers = [
        Process("ringlane", [options.ringlane, *flags], ports[0], "0"),
        Process("other", [str(other), "--bind", "127.0.0.1", "--port", str(ports[1]), "--save", ""], ports[1], "0"),
    ]
    print(f"| command | pipeline | ringlane, ns | {other.name}, ns | ratio |\n| --- | --- | --- | --- | --- |")
    for command in COMMANDS:
        for depth, requests in ((16, options.requests), (1, options.requests // 4)):
            rounds = [[measure(benchmark, it, command, depth, requests) for it in servers] for _ in range(options.rounds)]
            ours, theirs = map(median, zip(*rounds))
            print(f"| {command[0]} | {depth} | {ours:.0f} | {theirs:.0f} | {ours / theirs:.2f} |", flush=True)


if __name__ == "__main__":
    try:
        main()
    finally:
        end_all()

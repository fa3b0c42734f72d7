#!/usr/bin/env python3
"""Compares Ringlane, started with no flags but a port, with memcached and Valkey.

    benches/defaults.py target/release/ringlane --memcached memcached --valkey valkey-server

memtier_benchmark generates the load and shares the CPUs with the server. memcached gets one thread
per CPU, as Ringlane does. Every run starts a new server, and the servers alternate in each round.
The output is a Markdown table of Ringlane's figures divided by the peer's: the median of the
rounds, with the smallest and the largest ratio.
"""

import argparse
import json
import os
import shlex
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

KEYS = 100_000
# The flags of memtier_benchmark for each row.
LOADS = {
    "50 connections": "--clients 50",
    "50 connections, 20,000 requests/s": "--clients 50 --rate-limiting 400",
    "16 connections, pipeline 16": "--clients 16 --pipeline 16",
    "1 connection": "--clients 1",
}


@dataclass(frozen=True)
class Result:
    cpu_micros: float
    rate: float
    p99_millis: float


@contextmanager
def started(command: str) -> Iterator[tuple[int, int]]:
    """Runs a server on a free port, and yields its process id and the port."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    words = shlex.split(command.replace("{port}", str(port)))
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            deadline = time.monotonic() + 10
            while not listens(port):
                if server.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"{shlex.join(words)} did not start")
                time.sleep(0.02)
            yield server.pid, port
        finally:
            server.kill()


def listens(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def cpu_seconds(pid: int) -> float:
    """CPU time of all threads of a process."""
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def measure(command: str, memtier: str, protocol: str, load: str, seconds: int) -> Result:
    """Fills a new server with 100-byte values, then sends it nine reads for each write."""
    with started(command) as (pid, port), tempfile.NamedTemporaryFile() as report:
        common = (
            f"{memtier} --server 127.0.0.1 --port {port} --protocol {protocol} --threads 1"
            f" --data-size 100 --key-maximum {KEYS} --distinct-client-seed --hide-histogram"
        )
        fill = f"{common} --clients 1 --pipeline 64 --ratio 1:0 --key-pattern P:P -n allkeys"
        subprocess.run(shlex.split(fill), check=True, capture_output=True)
        before = cpu_seconds(pid)
        run = f"{common} --ratio 1:9 {load} --test-time {seconds} --json-out-file {report.name}"
        subprocess.run(shlex.split(run), check=True, capture_output=True)
        used = cpu_seconds(pid) - before
        totals = json.load(report)["ALL STATS"]["Totals"]
    p99 = totals["Percentile Latencies"]["p99.00"]
    # memtier's own rate is sometimes wrong by orders of magnitude in a short run.
    return Result(used * 1e6 / totals["Count"], totals["Count"] / seconds, p99)


def ratio(rounds: list[tuple[Result, Result]], field: str) -> str:
    ratios = [getattr(ours, field) / getattr(theirs, field) for ours, theirs in rounds]
    return f"{statistics.median(ratios):.2f} [{min(ratios):.2f}, {max(ratios):.2f}]"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("ringlane", help="the server's binary")
    parser.add_argument("--memcached", default="memcached")
    parser.add_argument("--valkey", default="valkey-server")
    parser.add_argument("--memtier", default="memtier_benchmark")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="length of one run")
    options = parser.parse_args()

    ringlane = f"{options.ringlane} -p {{port}}"
    threads = len(os.sched_getaffinity(0))
    memcached = f"{options.memcached} -l 127.0.0.1 -p {{port}} -t {threads} -m 1024 -u nobody"
    valkey = f"{options.valkey} --bind 127.0.0.1 --port {{port}} --save ''"
    peers = [("memcached", memcached, "memcache_text"), ("Valkey", valkey, "redis")]

    print("| load | peer | CPU per request | requests/s | p99 | Ringlane: µs, requests/s |")
    print("|---|---|---|---|---|---|")
    for name, load in LOADS.items():
        for peer, command, protocol in peers:
            rounds = []
            for number in range(options.rounds):
                order = [command, ringlane] if number % 2 else [ringlane, command]
                results = {
                    it: measure(it, options.memtier, protocol, load, options.seconds)
                    for it in order
                }
                rounds.append((results[ringlane], results[command]))
            cells = [ratio(rounds, field) for field in ("cpu_micros", "rate", "p99_millis")]
            cpu = statistics.median(ours.cpu_micros for ours, _ in rounds)
            rate = statistics.median(ours.rate for ours, _ in rounds)
            own = f"{cpu:.1f}, {round(rate, -2):,.0f}"
            print("| " + " | ".join([name, peer, *cells, own]) + " |", flush=True)


if __name__ == "__main__":
    main()

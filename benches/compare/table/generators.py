"""Drives ringload, memtier_benchmark and valkey-benchmark. An error reply is a `Failure`."""

import csv
import json
import math
import socket
import subprocess
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from rows import COMMANDS, Command, GetSet, Layout, LongCommand
from servers import HOST, Failure, Running, ask, encode, listed, placement

KEYS = 100_000
VALUE_BYTES = 100


@dataclass(frozen=True)
class Outcome:
    requests: int
    rate: float
    p99_micros: float


class Generator(Protocol):
    def warm_up(self, seconds: float) -> None:
        """Fills a new server and warms it up."""

    def prepare(self, seconds: float) -> None:
        """Does what must precede each run, outside the measurement."""

    def run(self, seconds: float) -> Outcome:
        """Sends the load, and nothing else."""


def execute(program: str, flags: Sequence[str], cpus: Sequence[int], seconds: float) -> str:
    """Runs a generator that should take about `seconds`, and returns its standard output."""
    name, limit = Path(program).name, 15 + 5 * seconds
    words = ["taskset", "-c", listed(cpus), program, *flags]
    try:
        done = subprocess.run(words, capture_output=True, text=True, timeout=limit, check=False)
    except subprocess.TimeoutExpired:
        raise Failure(f"{name} did not end within {limit:.0f} s") from None
    # memtier_benchmark prints an error reply, counts it as a request, and exits with 0.
    errors = [line for line in done.stderr.splitlines() if "error" in line.lower()]
    if errors or done.returncode != 0:
        raise Failure(f"{name}: {errors[0] if errors else (done.stderr or done.stdout)[-300:]}")
    return done.stdout


@dataclass
class Ringload:
    program: str
    server: Running
    layout: Layout
    load: GetSet
    protocol: str

    def warm_up(self, seconds: float) -> None:
        self.run(seconds, populate="yes")

    def prepare(self, seconds: float) -> None:
        pass

    def run(self, seconds: float, populate: str = "no") -> Outcome:
        _, cpus = placement(self.layout)
        # It pins one thread to each CPU that it is given.
        threads = cpus if self.layout is Layout.ROUTED else cpus[-1:]
        flags = (
            f"run --address {HOST}:{self.server.port} --protocol {self.protocol} --quiet"
            f" --server-pid {listed(self.server.pids)} --cpus {listed(threads)}"
            f" --mix get=9,set=1 --keys {KEYS} --value-bytes {VALUE_BYTES} --verify content"
            f" --connections {self.load.connections} --pipeline {self.load.pipeline}"
            f" --populate={populate} --warmup 0 --seconds {seconds}"
            + (f" --rate {self.load.rate}" if self.load.rate else " --closed")
        )
        with tempfile.NamedTemporaryFile() as report:
            execute(self.program, [*flags.split(), "--json", report.name], cpus, seconds)
            run = json.loads(Path(report.name).read_text())["runs"][0]
        if run["faults"] or not run["requests"]:
            raise Failure(f"ringload: {run['faults'] or 'no replies'}")
        return Outcome(run["requests"], run["requests_per_second"], run["latency"]["p99"])


@dataclass
class Memtier:
    program: str
    server: Running
    layout: Layout
    load: GetSet
    protocol: str

    def warm_up(self, seconds: float) -> None:
        """The fill has to do: memtier_benchmark's shortest timed run takes a second."""
        self.send(["--clients", "1", "--pipeline", "256", "--ratio", "1:0", "--key-pattern", "P:P", "-n", "allkeys"], 1)

    def prepare(self, seconds: float) -> None:
        pass

    def run(self, seconds: float) -> Outcome:
        whole, load = math.ceil(seconds), self.load
        flags = f"--ratio 1:9 --clients {load.connections} --pipeline {load.pipeline}"
        flags += f" --test-time {whole}"
        if load.rate:
            flags += f" --rate-limiting {load.rate // load.connections}"
        with tempfile.NamedTemporaryFile() as report:
            self.send([*flags.split(), "--json-out-file", report.name], whole)
            totals = json.loads(Path(report.name).read_text())["ALL STATS"]["Totals"]
        if not totals["Count"]:
            raise Failure("memtier_benchmark: no replies")
        p99 = totals["Percentile Latencies"]["p99.00"] * 1000
        # Its own rate is sometimes wrong by orders of magnitude in a short run.
        return Outcome(totals["Count"], totals["Count"] / whole, p99)

    def send(self, flags: list[str], seconds: float) -> None:
        protocol = "memcache_text" if self.protocol == "text" else "redis"
        common = (
            f"--server {HOST} --port {self.server.port} --protocol {protocol} --threads 1"
            f" --data-size {VALUE_BYTES} --key-minimum 1 --key-maximum {KEYS}"
            " --distinct-client-seed --hide-histogram"
        )
        execute(self.program, common.split() + flags, placement(self.layout)[1], seconds)


@dataclass
class ValkeyBenchmark:
    program: str
    server: Running
    layout: Layout
    load: Command
    # The latest estimate of requests per second, which turns a duration into a count.
    rate: float = 0

    def warm_up(self, seconds: float) -> None:
        if self.load.fill:
            self.send(self.load.fill, 3 * (self.load.keys or 1), 16, seconds)
        # The first run is the smallest possible, too short for the generator's own clock.
        self.prepare(0)
        start = time.monotonic()
        self.rate = self.run(0).requests / (time.monotonic() - start)
        self.prepare(seconds)
        self.rate = self.run(seconds).rate

    def count(self, seconds: float) -> int:
        batch = 50 * self.load.pipeline
        return batch * max(2, round(self.rate * seconds / batch))

    def prepare(self, seconds: float) -> None:
        """Gives reads something to find."""
        if self.load.words == COMMANDS["GET"]:
            self.store(encode(*COMMANDS["SET"]))
        if self.load.words == COMMANDS["RPOP"]:
            elements = 2000
            push = encode("LPUSH", self.load.words[1], *["xxx"] * elements)
            for _ in range(math.ceil(self.count(seconds) / elements)):
                self.store(push)

    def store(self, request: bytes) -> None:
        reply = ask(self.server.port, request)
        if not reply.startswith(("+", ":")):
            raise Failure(f"filling the server: {reply or 'no reply'}")

    def run(self, seconds: float) -> Outcome:
        count = self.count(seconds)
        output = self.send(self.load.words, count, self.load.pipeline, seconds)
        result = next(csv.DictReader(output.splitlines()))
        # Its clock counts milliseconds, so it reports an infinite rate for a shorter run.
        rate = min(float(result["rps"]), count * 1000)
        return Outcome(count, rate, float(result["p99_latency_ms"]) * 1000)

    def send(self, words: Sequence[str], count: int, pipeline: int, seconds: float) -> str:
        flags = f"-h {HOST} -p {self.server.port} -c 50 -P {pipeline} -n {count} --csv"
        flags += f" -d {self.load.value_bytes}"
        if self.load.keys:
            flags += f" -r {self.load.keys}"
        _, cpus = placement(self.layout)
        return execute(self.program, [*flags.split(), *words], cpus, seconds)


class OneConnection:
    """Sends one long command in each run: it is too long for the arguments of valkey-benchmark."""

    def __init__(self, server: Running, load: LongCommand) -> None:
        keys = [f"key:{number:012}" for number in range(load.keys)]
        self.port = server.port
        self.fill = encode("MSET", *(word for key in keys for word in (key, "xxx")))
        self.command, self.reply = {
            "DEL": (encode("DEL", *keys), f":{load.keys}\r\n".encode()),
            "MGET": (encode("MGET", *keys), encode(*["xxx"] * load.keys)),
            "MSET": (self.fill, b"+OK\r\n"),
        }[load.name]

    def warm_up(self, seconds: float) -> None:
        self.prepare(seconds)
        self.run(seconds)

    def prepare(self, seconds: float) -> None:
        self.call(self.fill, b"+OK\r\n")

    def run(self, seconds: float) -> Outcome:
        start = time.monotonic()
        self.call(self.command, self.reply)
        span = time.monotonic() - start
        return Outcome(1, 1 / span, span * 1e6)

    def call(self, command: bytes, expected: bytes) -> None:
        try:
            with socket.create_connection((HOST, self.port), timeout=15) as client:
                client.sendall(command)
                with client.makefile("rb") as replies:
                    reply = replies.read(len(expected))
        except OSError as error:
            raise Failure(f"the long command: {error}") from None
        if reply != expected:
            raise Failure(f"the long command got {reply[:100]!r}")

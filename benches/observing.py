#!/usr/bin/env python3
"""What looking at a node costs it: a slow watcher beside load, and pages that are fetched ten times a second.

The server runs on CPU 0 and everything else on CPU 1, in alternating rounds; figures are medians.

    cargo build --release --workspace && benches/observing.py target/release/ringlane [watcher|pages] [--quick]

`ringload` is taken from beside the server.
"""

import argparse
import contextlib
import http.client
import json
import os
import subprocess
import tempfile
import threading
import time
from pathlib import Path
from statistics import median

from cluster import Process, end_all, free_port

WATCHERS = {
    "nobody": None,
    "watch": b"watch fetchers mutations deletions evictions connevents\r\n",
    "MONITOR": b"*1\r\n$7\r\nMONITOR\r\n",
}
CONSOLE = ["/stats?topics=general,cores", "/latency", "/health", "/slowlog", "/hotkeys", "/clients", "/config"]
PAGES = {"nothing": [], "/metrics": ["/metrics"], "/stats": ["/stats"], "the console": CONSOLE}


@contextlib.contextmanager
def repeated(step, seconds):
    """Takes a step again and again meanwhile."""
    is_over = threading.Event()

    def run():
        due = time.monotonic()
        while not is_over.wait(max(0, due - time.monotonic())):
            step()
            due += seconds

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
        assert thread.is_alive(), "a step has failed"
    finally:
        is_over.set()
        thread.join()


class Bench:
    def __init__(self, binary, is_quick):
        self.rounds, self.seconds, self.rate = (1, 0.5, 2000) if is_quick else (5, 1, 200_000)
        self.ringload, self.admin, port = binary.with_name("ringload"), free_port(), free_port()
        flags = f"-l 127.0.0.1 -p {port} -t 1 --busy-poll 0 --admin 127.0.0.1:{self.admin}"
        self.server = Process("server", [str(binary), *flags.split()], port, "0")

    def say(self, line):
        with self.server.connect(10) as connection:
            connection.sendall(line + b"\r\n")
            connection.recv(100)

    def load(self, rate):
        flags = f"-a 127.0.0.1:{self.server.port} --keys 10000 --rate {rate} --seconds {self.seconds} --warmup 0.3"
        # One at a time, a core of a small VM does not keep up with the rate.
        flags += " --cpus 1 --pipeline 4 --mix get=9,set=1 --quiet"
        with tempfile.NamedTemporaryFile(suffix=".json") as out:
            done = subprocess.run([self.ringload, "run", *flags.split(), "--json", out.name], capture_output=True)
            assert done.returncode in (0, 3), done.stderr
            run = json.load(out)["runs"][0]
        assert not run["faults"], run["faults"]
        return run

    def figure(self, name, topic):
        return int(self.server.stat(name, b"stats " + topic))

    def watched(self, command):
        """One round beside a watcher that reads 100 kB a second."""
        with contextlib.ExitStack() as stack:
            if command:
                watcher = stack.enter_context(self.server.connect(10))
                watcher.sendall(command)
                assert b"OK" in watcher.recv(5)
                stack.enter_context(repeated(lambda: watcher.recv(10_000), 0.1))
                # Until all buffers on the way to it are full, it is not slow.
                self.load(self.rate)
            self.say(b"stats reset")
            run = self.load(self.rate)
            return (
                run["server_cpu"]["micros_per_request"],
                run["requests_per_second"],
                self.figure("turn:max_us", b"latency"),
                self.figure("log_watcher_skipped", b""),
            )

    def watcher(self):
        rounds = [[self.watched(command) for command in WATCHERS.values()] for _ in range(self.rounds)]
        figures = [[median(it) for it in zip(*runs)] for runs in zip(*rounds)]
        for who, (cpu, rate, turn, skipped) in zip(WATCHERS, figures):
            print(
                f"{who}: {cpu:.2f} µs of CPU a request ({cpu / figures[0][0]:.3f} x) at {rate:,.0f}/s, "
                f"longest turn {turn:,.0f} µs, {skipped:,.0f} lines skipped"
            )

    def fetched(self, paths):
        """One round without load, so that every turn is one for these pages."""
        admin = http.client.HTTPConnection("127.0.0.1", self.admin, timeout=10)

        def fetch():
            for path in paths:
                admin.request("GET", path)
                answer = admin.getresponse()
                assert answer.read() and answer.status == 200, path

        self.say(b"stats reset")
        with repeated(fetch, 0.1):
            time.sleep(self.seconds)
        # Asked at the admin port, for which the core renders nothing.
        admin.request("GET", "/stats?topics=cores")
        cpu = json.load(admin.getresponse())["cores"]["core:0:longest_turn_us"]
        admin.request("GET", "/latency")
        return cpu, json.load(admin.getresponse())["turn"]["max_us"]

    def pages(self):
        self.load(self.rate)
        self.say(b"verbosity 1")
        rounds = [[self.fetched(paths) for paths in PAGES.values()] for _ in range(self.rounds)]
        for what, runs in zip(PAGES, zip(*rounds)):
            cpu, clock = zip(*runs)
            print(
                f"{what} at 10 Hz: longest turn {median(cpu):,.0f} µs of CPU (worst round {max(cpu):,}), "
                f"{median(clock):,.0f} µs by the clock (worst round {max(clock):,})"
            )


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("binary", type=Path)
    parser.add_argument("only", nargs="?", choices=["watcher", "pages"])
    parser.add_argument("--quick", action="store_true", help="one short round at a low rate, for a smoke test")
    options = parser.parse_args()
    os.sched_setaffinity(0, {1})
    for name in [options.only] if options.only else ["watcher", "pages"]:
        try:
            getattr(Bench(options.binary.resolve(), options.quick), name)()
        finally:
            end_all()


main()

#!/usr/bin/env python3
"""The hit ratio of three nodes with one copy of each key: before, during and after a rolling restart.

    cargo build --release && benches/rolling_restart.py target/release/ringlane --items 2000000

It is measured with snapshots and without. Each node is stopped by SIGTERM and started again when it has ended; the next
one follows when all members have settled. A client reads random keys through a node that stays, and stores nothing, so
whatever is lost stays lost. An error counts as a miss. The exit code is 1 if the snapshots keep less than was promised.
"""

import argparse
import random
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from cluster import free_port

BATCH = 100
POINTS_MAX = 5


class Node:
    """A server that can be started again."""

    def __init__(self, command):
        self.port = free_port()
        self.command = [*command, "-l", "127.0.0.1", "-p", str(self.port)]
        self.start()

    def start(self):
        self.process = subprocess.Popen(self.command, stderr=subprocess.DEVNULL)

    def connect(self, timeout=60):
        return socket.create_connection(("127.0.0.1", self.port), timeout).makefile("rwb")

    def has_settled(self, names):
        """Whether all of `names` have what is theirs, as far as it knows."""
        try:
            with self.connect(0.2) as stream:
                stream.write(b"stats cluster\r\nquit\r\n")
                stream.flush()
                lines = [line.decode().split() for line in stream]
        except OSError:
            return False
        view = {words[1]: words[2] for words in lines if len(words) > 2}
        member = lambda name: [view.get(f"member:{name}:{it}") for it in ("state", "settled")]
        is_placed = lambda name: view.get(f"member:{name}:roster") != "none"
        return view.get("epoch", "0") != "0" and all(
            member(name) == ["alive", view["epoch"]] and is_placed(name) for name in names
        )


def count(stream, requests, answer):
    """Sends requests that are answered by a line each; how many by this one."""
    stream.write(b"".join(requests))
    stream.flush()
    return sum(stream.readline() == answer for _ in requests)


def read_until(node, items, is_over):
    """The share of hits in each batch that is read through `node`, with the seconds that it took."""
    batches, limit = [], time.monotonic() + 600
    with node.connect() as stream:
        while not is_over(batches):
            begun = time.monotonic()
            if begun > limit:
                sys.exit("the cluster does not settle")
            requests = [b"mg key:%d\r\n" % random.randrange(items) for _ in range(BATCH)]
            hits = count(stream, requests, b"HD\r\n")
            time.sleep(0.002)
            batches.append((hits / BATCH, time.monotonic() - begun))
    return batches


def percent(batches):
    return 100 * sum(share * took for share, took in batches) / sum(took for _, took in batches)


def measure(options, directory):
    """Hit ratios before, during and after the restart, and its seconds."""
    names, nodes = ["n1", "n2", "n3"], []
    addresses = [f"127.0.0.1:{free_port()}" for _ in names]
    settled = lambda _=None: all(node.has_settled(names) for node in nodes)
    sample = lambda: percent(read_until(nodes[0], options.items, lambda it: len(it) >= 300))
    try:
        for name, address in zip(names, addresses):
            command = [options.server, "-t", "1", "-m", str(options.memory), "--busy-poll", "0"]
            command += ["--node-id", name, "--cluster-listen", address]
            command += ["--join", ",".join(addresses), "--leave-timeout", options.leave_timeout]
            command += ["--snapshot-dir", str(Path(directory, name))] if directory else []
            nodes.append(Node(command))
        while not settled():
            if any(node.process.poll() is not None for node in nodes):
                sys.exit(f"it does not start: {' '.join(command)}")
            time.sleep(0.1)
        value = b"%d\r\n%s\r\n" % (options.value_bytes, b"x" * options.value_bytes)
        with nodes[0].connect() as stream:
            for first in range(0, options.items, BATCH):
                keys = range(first, min(first + BATCH, options.items))
                count(stream, [b"ms key:%d %s" % (key, value) for key in keys], b"HD\r\n")
        before, during, begun = sample(), [], time.monotonic()
        for node, other in zip(nodes, nodes[1:] + nodes[:1]):
            node.process.terminate()
            during += read_until(other, options.items, lambda _: node.process.poll() is not None)
            node.start()
            during += read_until(other, options.items, lambda it: len(it) % 10 == 9 and settled())
        took = time.monotonic() - begun
        return before, percent(during), sample(), took
    finally:
        for node in nodes:
            node.process.kill()
            node.process.wait()


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("server", help="the binary")
    parser.add_argument("--items", type=int, default=2_000_000)
    parser.add_argument("--value-bytes", type=int, default=500)
    parser.add_argument("--memory", type=int, default=1024, help="of each node, in MiB")
    parser.add_argument("--leave-timeout", default="3s")
    parser.add_argument("--directory", help="where the snapshots go")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.directory) as directory:
        rows = {"with snapshots": measure(options, directory), "without": measure(options, None)}
    print("| hit ratio | before | during | after | the restart took |\n|---|---|---|---|---|")
    for name, (*ratios, took) in rows.items():
        print(f"| {name} | {' | '.join(f'{ratio:.1f} %' for ratio in ratios)} | {took:.1f} s |")
    before, _, after, _ = rows["with snapshots"]
    sys.exit(before - after > POINTS_MAX)


if __name__ == "__main__":
    main()

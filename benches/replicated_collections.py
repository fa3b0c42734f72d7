#!/usr/bin/env python3
"""Large collections on nodes with three copies and quorums of two: what a write costs, and how one moves.

    cargo build --release && benches/replicated_collections.py target/release/ringlane

First the CPU of all three nodes, and the time, for an LPUSH on a short list and on one of --megabytes. Then, for each of
--types, a node is killed and started empty while a client goes on writing to a collection of --elements: how long the
copy takes, the longest turn of its senders and of its receiver, and the same for as long without a copy.
"""

import argparse
import sys
import time
from contextlib import contextmanager
from types import SimpleNamespace

from cluster import QUORUM, free_port
from crowds import command, cpu_seconds
from rolling_restart import Node

NAMES = ["n1", "n2", "n3"]
BATCH = 200
ADDING = {
    "list": lambda number: ("RPUSH", [b"%010d" % number]),
    "set": lambda number: ("SADD", [b"m%015d" % number]),
    "hash": lambda number: ("HSET", [b"%08d" % number, b"v%015d" % number]),
    "zset": lambda number: ("ZADD", [b"%d" % number, b"m%015d" % number]),
}


class Client:
    """Asks what is answered by a number, or else by an error."""

    def __init__(self, node):
        self.stream = node.connect()

    def ask(self, *words):
        self.stream.write(command(*words))
        self.stream.flush()
        line = self.stream.readline()
        return int(line[1:]) if line.startswith(b":") else line


def settle(nodes, meanwhile=lambda: time.sleep(0.05)):
    limit = time.monotonic() + 900
    while not all(node.has_settled(NAMES) for node in nodes):
        if time.monotonic() > limit or any(node.process.poll() is not None for node in nodes):
            sys.exit("the cluster does not settle")
        meanwhile()


def figures(node, topic):
    with node.connect() as stream:
        stream.write(topic + b"\r\nquit\r\n")
        stream.flush()
        return {words[1].decode(): words[2] for words in map(bytes.split, stream) if len(words) > 2}


def watch_turns(node):
    """Waits until the node listens, and has it measure its turns from now on."""
    for _ in range(5000):
        try:
            return figures(node, b"verbosity 1\r\nstats reset")
        except OSError:
            time.sleep(0.001)


def longest_turn(node):
    return max(int(it) for name, it in figures(node, b"stats cores").items() if "longest_turn_us" in name)


def fill(client, key, count, adding):
    for first in range(0, count, BATCH):
        added = [adding(number) for number in range(first, min(first + BATCH, count))]
        answer = client.ask(added[0][0], key, *(word for _, words in added for word in words))
        if not isinstance(answer, int):
            sys.exit(f"{key} is not filled: {answer}")


def push(options, nodes, client):
    element = b"x" * 100
    for key, count in [("short", 100), ("long", options.megabytes * 10_000)]:
        fill(client, key, count, lambda _: ("RPUSH", [element]))
    for key in ["short", "long"] * 2:
        cpu = lambda: sum(cpu_seconds(SimpleNamespace(child=node.process)) for node in nodes)
        before, begun, length = cpu(), time.monotonic(), client.ask("LLEN", key)
        for number in range(options.pushes):
            assert client.ask("LPUSH", key, element) == length + number + 1
        each = lambda seconds: f"{seconds / options.pushes * 1e6:.0f} us"
        print(f"LPUSH on {length} elements of 100 B: CPU {each(cpu() - before)}, time {each(time.monotonic() - begun)}")
    client.ask("DEL", "short"), client.ask("DEL", "long")


def move(options, nodes, client, kind):
    fill(client, kind, options.elements, ADDING[kind])
    writes = []

    def write():
        for _ in range(50):
            begun, (verb, words) = time.monotonic(), ADDING[kind](options.elements + len(writes))
            writes.append((isinstance(client.ask(verb, kind, *words), int), time.monotonic() - begun))

    nodes[2].process.kill()
    nodes[2].process.wait()
    time.sleep(0.5)
    nodes[2].start()
    list(map(watch_turns, nodes))
    begun = time.monotonic()
    settle(nodes, write)
    took, turns = time.monotonic() - begun, list(map(longest_turn, nodes))
    received = figures(nodes[2], b"stats cluster")
    print(
        f"{kind} of {options.elements}: settled after {took:.1f} s, {int(received['caught_up_bytes']) >> 20} MiB in",
        f"{int(received['collections_copied'])} copies; longest turn of senders {max(turns[:2])} us, receiver {turns[2]} us;",
        f"{len(writes)} writes, {sum(not ok for ok, _ in writes)} errors, slowest {max(it for _, it in writes):.3f} s",
    )
    list(map(watch_turns, nodes))
    while time.monotonic() < begun + 2 * took:
        write()
    print(f"  without a copy: longest turn {max(map(longest_turn, nodes))} us")
    client.ask("DEL", kind)


@contextmanager
def three_nodes(options, *further_flags):
    """A settled cluster of `options.server`, with one core a node, on `options.cpus` if these are named."""
    addresses, nodes = [f"127.0.0.1:{free_port()}" for _ in NAMES], []
    try:
        for at, (name, address) in enumerate(zip(NAMES, addresses)):
            flags = ["-t", "1", *further_flags, "--busy-poll", "0", "--node-id", name, *QUORUM]
            flags += ["--cluster-listen", address, "--join", ",".join(addresses)]
            flags += ["--cpus", options.cpus.split(",")[at]] if options.cpus else []
            nodes.append(Node([options.server, *flags]))
        settle(nodes)
        yield nodes
    finally:
        for node in nodes:
            node.process.kill()
            node.process.wait()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("server")
    parser.add_argument("--megabytes", type=int, default=100)
    parser.add_argument("--pushes", type=int, default=20_000)
    parser.add_argument("--elements", type=int, default=10_000_000)
    parser.add_argument("--types", default="list,zset", help=f"of {','.join(ADDING)}")
    parser.add_argument("--memory", default="1536", help="MiB of each node")
    parser.add_argument("--cpus", help="one for each node, such as 0,1,2: turns are too long if they share one")
    options = parser.parse_args()
    with three_nodes(options, "-m", options.memory) as nodes:
        client = Client(nodes[0])
        push(options, nodes, client)
        for kind in options.types.split(","):
            move(options, nodes, client, kind)


if __name__ == "__main__":
    main()

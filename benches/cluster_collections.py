#!/usr/bin/env python3
"""Long answers, searches and removals in a cluster: how long they take, and the longest turn of any node.

    cargo build --release && benches/cluster_collections.py target/release/ringlane [--elements 10000000]

Three copies with quorums of two on four nodes, so that one node has no copy; commands are sent there. Nodes that
share a CPU interrupt each other's turns: name four CPUs with --cpus, or read the turns as an upper bound.
"""

import argparse
import time

from cluster import QUORUM, free_port
from containers import adding, fill, member, read_all, scored
from snapshot import ask, longest_turn, start


def form(servers):
    """Starts four nodes, and returns their ports once they have a cluster."""
    cpus, ports = OPTIONS.cpus.split(","), [free_port() for _ in range(4)]
    addresses = [f"127.0.0.1:{free_port()}" for _ in ports]
    for number, (port, address) in enumerate(zip(ports, addresses)):
        command = [OPTIONS.server, "-p", str(port), "--cpus", cpus[number % len(cpus)], "-m", str(OPTIONS.memory)]
        command += ["--busy-poll", "0", "--node-id", f"n{number}", "--cluster-listen", address, *QUORUM]
        servers.append(start([*command, "--join", ",".join(addresses)], port)[0])
    while not all(ask(port, "EXISTS", "big") == ":0" for port in ports):
        time.sleep(0.2)
    time.sleep(5)
    return ports


def measure(ports):
    count = OPTIONS.elements
    last = member(count - 1)[0].decode()
    lists = ["LRANGE big 0 -1", f"LPOS big {last}", f"LINSERT big BEFORE {last} new", "LREM big 0 new", "LTRIM big -9 -1"]
    rankings = ["ZRANGE big 0 -1 WITHSCORES", "ZREMRANGEBYRANK big 9 -1"]
    print(f"| with {count:,} elements | seconds | longest turn, µs |\n| --- | --- | --- |")
    for name, element, commands in [(b"RPUSH", member, lists), (b"ZADD", scored, rankings)]:
        fill(ports[0], adding(name, b"big", count, element))
        asked = min(ports, key=lambda port: ask(port, "DBSIZE"))
        for words in map(str.split, commands):
            for port in ports:
                longest_turn(port)
            begun = time.monotonic()
            if words[0] in ("LRANGE", "ZRANGE"):
                read_all(asked, *words)
            else:
                assert (answer := ask(asked, *words))[0] in ":+", answer
            seconds = time.monotonic() - begun
            # The other replicas may not be through yet.
            time.sleep(1 + seconds / 4)
            print(f"| {words[0]} | {seconds:.3f} | {max(map(longest_turn, ports))} |", flush=True)
        ask(asked, "DEL", "big")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server")
    parser.add_argument("--elements", type=int, default=10_000_000)
    parser.add_argument("--memory", type=int, default=1024, help="MiB of each node")
    parser.add_argument("--cpus", default="0,1")
    OPTIONS, running = parser.parse_args(), []
    try:
        measure(form(running))
    finally:
        for server in running:
            server.kill()
            server.wait()

#!/usr/bin/env python3
"""Lists, sets, hashes and sorted sets: CPU per command and memory beside a peer, the longest turn, and timeouts.

    cargo build --release && benches/containers.py target/release/ringlane --peer valkey-server \\
        --benchmark valkey-benchmark [--only cpu,memory,turns,timeouts] [--scale 0.1]

One core against one thread, on one CPU, and the load on another. CPU is that of the whole process, kernel included,
in alternating rounds: medians, with the least and greatest ratio. Memory is what its resident bytes have grown by.
--scale multiplies all numbers of requests, keys and elements.
"""

import argparse
import os
import random
import socket
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from cluster import free_port
from snapshot import ask, longest_turn, start

MEMBERS = 100_000
ROUNDS = 7
ANY = "__rand_int__"
# Each command finds what the one before has left. The benchmark writes numbers with twelve digits.
COMMANDS = [
    # What any command costs: mostly the kernel.
    "GET missing",
    "LPUSH list 0123456789",
    "RPOP list",
    f"SADD set mem:{ANY}",
    f"HSET hash fld:{ANY} 0123456789abcdef",
    f"HGET hash fld:{ANY}",
    f"ZADD ranking {ANY} mem:{ANY}",
    f"ZINCRBY ranking 1000 mem:{ANY}",
    f"ZRANK ranking mem:{ANY}",
    "ZRANGE ranking 500 509",
]
WHOLE = ["LRANGE list100 0 99", "HGETALL hash50", "SMEMBERS set100"]


def scaled(count):
    return max(1, int(count * OPTIONS.scale))


@contextmanager
def running(is_peer, *flags):
    port = free_port()
    own = [OPTIONS.server, "-p", str(port), "--cpus", OPTIONS.cpu, "-m", "4096", "--log", "warn", *flags]
    peer = ["taskset", "-c", OPTIONS.cpu, OPTIONS.peer, "--port", str(port), "--save", ""]
    server, _ = start(peer if is_peer else own, port)
    try:
        yield port, server.pid
    finally:
        server.kill()
        server.wait()


def encoded(words):
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def fill(port, commands):
    """Sends commands that are answered with a number, about 16 KiB at a time so that no buffer grows."""
    with socket.create_connection(("127.0.0.1", port), timeout=300) as connection:
        answers, batch, count = connection.makefile("rb"), bytearray(), 0
        for words in commands:
            batch, count = batch + encoded(words), count + 1
            if len(batch) > 16 << 10:
                connection.sendall(batch)
                assert all(answers.readline().startswith(b":") for _ in range(count))
                batch, count = bytearray(), 0
        connection.sendall(batch)
        assert all(answers.readline().startswith(b":") for _ in range(count))


def adding(name, key, count, element):
    for first in range(0, count, 100):
        yield [name, key, *(word for n in range(first, min(first + 100, count)) for word in element(n))]


def member(number):
    return [b"m:%014d" % number]


def scored(number):
    return [b"%d" % (number * 2654435761 % (1 << 32)), *member(number)]


def field(number):
    return [b"f:%06d" % number, b"v:%014d" % number]


def cpu_seconds(pid):
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def cpu_per_command(server, command, depth, count):
    port, pid = server
    flags = f"-p {port} -q -c 50 -P {depth} -n {count} -r {scaled(MEMBERS)} {command}"
    before = cpu_seconds(pid)
    subprocess.run(["taskset", "-c", OPTIONS.load_cpu, OPTIONS.benchmark, *flags.split()], check=True, capture_output=True)
    return (cpu_seconds(pid) - before) / count * 1e9


def cpu():
    print("\n| ns of CPU per command | ringlane | peer | ratio |\n| --- | --- | --- | --- |")
    with running(False) as own, running(True) as peer:
        for port, _ in own, peer:
            fill(port, adding(b"RPUSH", b"list100", 100, lambda n: [b"%010d" % n]))
            fill(port, [*adding(b"HSET", b"hash50", 50, field), *adding(b"SADD", b"set100", 100, member)])
        for commands, depth, count in [(COMMANDS, 16, 300_000), (COMMANDS, 1, 30_000), (WHOLE, 16, 50_000)]:
            for command in commands:
                rounds = [[cpu_per_command(it, command, depth, scaled(count)) for it in (own, peer)] for _ in range(ROUNDS)]
                figures = " | ".join(f"{median(it):,.0f}" for it in zip(*rounds))
                ratios = [ours / theirs for ours, theirs in rounds]
                spread = f"{median(ratios):.2f} [{min(ratios):.2f}, {max(ratios):.2f}]"
                print(f"| {command.split()[0]}, pipeline {depth} | {figures} | {spread} |", flush=True)


def resident_bytes(pid):
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def bytes_per_thing(is_peer):
    million, lists = scaled(1_000_000), scaled(100_000)
    fields = [word for number in range(5) for word in field(number)]
    elements = [b"e:%08d" % number for number in range(100)]
    rows = [
        ("a hash of 5 fields of 8 + 16 B", million, ([b"HSET", b"h:%08d" % n, *fields] for n in range(million))),
        ("a list of 100 elements of 10 B", lists, ([b"RPUSH", b"l:%08d" % n, *elements] for n in range(lists))),
        ("a member of 16 B of one set", million, adding(b"SADD", b"set", million, member)),
        ("a member of 16 B of one sorted set", million, adding(b"ZADD", b"ranking", million, scored)),
    ]
    figures = {}
    for name, count, commands in rows:
        with running(is_peer) as (port, pid):
            time.sleep(0.5)
            before = resident_bytes(pid)
            fill(port, commands)
            time.sleep(0.5)
            figures[name] = (resident_bytes(pid) - before) / count
    return figures


def compare(title, measure):
    own, peer = measure(False), measure(True) if OPTIONS.peer else {}
    print(f"\n| {title} | ringlane | peer | ratio |\n| --- | --- | --- | --- |")
    for name, figure in own.items():
        other = f"{peer[name]:.1f} | {figure / peer[name]:.2f}" if peer else " | "
        print(f"| {name} | {figure:.1f} | {other} |")


def read_all(port, *words):
    with socket.create_connection(("127.0.0.1", port), timeout=300) as connection:
        connection.sendall(encoded([word.encode() for word in words]) + encoded([b"QUIT"]))
        assert connection.recv(1) == b"*"
        while connection.recv(1 << 20):
            pass


def evict(port):
    ask(port, "CONFIG", "SET", "max-entries", "1")
    while ask(port, "EXISTS", "big") == ":1":
        for _ in range(100):
            ask(port, "SET", "small", "x")
            ask(port, "GET", "small")
    ask(port, "CONFIG", "SET", "max-entries", "none")


def turns():
    count = scaled(10_000_000)
    kinds = [
        ("list", b"RPUSH", member, ("LRANGE", "big", "0", "-1")),
        ("sorted set", b"ZADD", scored, ("ZRANGE", "big", "0", "-1", "WITHSCORES")),
    ]
    print(f"\n| longest turn with {count:,} elements | µs |\n| --- | --- |")
    for kind, name, element, read in kinds:
        with tempfile.TemporaryDirectory() as directory, running(False, "--snapshot-dir", directory) as (port, _):
            def again():
                assert ask(port, "COPY", "big", "kept", "REPLACE") == ":1"

            def restore():
                if ask(port, "EXISTS", "big") == ":0":
                    assert ask(port, "COPY", "kept", "big") == ":1"

            fill(port, adding(name, b"big", count, element))
            for what, do in [
                ("sent", lambda: read_all(port, *read)),
                ("snapshotted", lambda: ask(port, "SAVE")),
                ("copied", again),
                ("deleted", lambda: ask(port, "DEL", "big")),
                ("expired", lambda: ask(port, "PEXPIRE", "big", "1")),
                ("evicted", lambda: (ask(port, "DEL", "kept"), evict(port))),
                ("flushed", lambda: ask(port, "FLUSHALL")),
            ]:
                if what == "flushed":
                    fill(port, adding(name, b"big", count, element))
                restore()
                longest_turn(port)
                do()
                # Its memory is freed in the turns that follow.
                time.sleep(1)
                print(f"| {kind} {what} | {longest_turn(port)} |", flush=True)


def lateness(is_peer):
    """By how many µs a client that waits in vain is answered after its timeout; a round trip is included."""
    figures = {}
    with running(is_peer) as (port, _), socket.create_connection(("127.0.0.1", port)) as connection:
        for command in ["BLPOP none {seconds}", "BLMOVE none other LEFT LEFT {seconds}", "XREAD BLOCK {millis} STREAMS none $"]:
            late = []
            for number in range(scaled(300)):
                millis = 1 + number % 20
                request = encoded(command.format(seconds=millis / 1000, millis=millis).encode().split())
                # Waits begin anywhere within a millisecond.
                time.sleep(random.random() / 1000)
                begun = time.perf_counter_ns()
                connection.sendall(request)
                assert connection.recv(64).endswith(b"-1\r\n")
                late.append((time.perf_counter_ns() - begun) / 1000 - millis * 1000)
            late.sort()
            for name, share in [("least", 0), ("median", 0.5), ("99 %", 0.99)]:
                figures[f"{command.split()[0]}, {name}"] = late[int(share * len(late))]
    return figures


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server")
    parser.add_argument("--peer")
    parser.add_argument("--benchmark", default="redis-benchmark")
    parser.add_argument("--only", default="cpu,memory,turns,timeouts")
    parser.add_argument("--scale", type=float, default=1)
    parser.add_argument("--cpu", default="0")
    parser.add_argument("--load-cpu", default="1")
    OPTIONS = parser.parse_args()
    if "cpu" in OPTIONS.only and OPTIONS.peer:
        cpu()
    if "memory" in OPTIONS.only:
        compare("bytes", bytes_per_thing)
    if "turns" in OPTIONS.only:
        turns()
    if "timeouts" in OPTIONS.only:
        compare("µs behind the timeout", lateness)

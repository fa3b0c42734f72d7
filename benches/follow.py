#!/usr/bin/env python3
"""How fast `ringlane warm --follow` loads and follows a Valkey, against a real replica of that Valkey.

    benches/follow.py --binary target/release/ringlane --valkey DIRECTORY

DIRECTORY has valkey-server and valkey-benchmark. The rounds alternate between the two, and each starts an empty one.
A cell is the median of the rounds, with the smallest and the largest.

The first load lasts from the request until a later write is visible. The data is strings of 100 bytes, and one hash,
list, set and sorted set of ten elements for every fifty strings. Then valkey-benchmark writes at full speed, and the
lag is the time from its end until a later write is visible. A lag that is a small part of the writing time means that
the follower keeps up. Further arguments go to the node.
"""

import argparse
import contextlib
import socket
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from replicated_log import free_ports

PATIENCE_SECONDS = 60
FIRST_LOAD = "first load, s"
# The tests of valkey-benchmark, the depth of its pipelines, and the requests of each test for each loaded string.
LOADS = [("set", 1, 0.15), ("set", 16, 1.0), ("incr,lpush,lpop,sadd,hset,zadd", 16, 0.15)]
COLLECTIONS = """
for key = 1, ARGV[1] do
    for element = 1, 10 do
        local text = 'element:' .. key * element
        redis.call('hset', 'hash:' .. key, text, key)
        redis.call('rpush', 'list:' .. key, text)
        redis.call('sadd', 'set:' .. key, text)
        redis.call('zadd', 'zset:' .. key, element, text)
    end
end
"""


class Server:
    """A process and a connection to it, which end when `stack` closes. The last word is the flag for the port."""

    def __init__(self, words: list[str], stack: contextlib.ExitStack) -> None:
        [self.port] = free_ports(1)
        spawn([*words, str(self.port)], stack)
        limit = time.monotonic() + PATIENCE_SECONDS
        while True:
            with contextlib.suppress(ConnectionRefusedError):
                link = stack.enter_context(socket.create_connection(("127.0.0.1", self.port), PATIENCE_SECONDS))
                break
            if time.monotonic() > limit:
                raise SystemExit(f"{words[0]} does not listen")
            time.sleep(0.02)
        self.file = stack.enter_context(link.makefile("rwb"))

    def call(self, *words: object) -> str:
        """The reply, which must be one line or one string."""
        parts = [f"${len(str(word))}\r\n{word}\r\n" for word in words]
        self.file.write(f"*{len(words)}\r\n{''.join(parts)}".encode())
        self.file.flush()
        line = self.file.readline().decode().strip()
        return self.file.read(int(line[1:]) + 2).decode().strip() if line[0] == "$" and line != "$-1" else line


def spawn(words: list[str], stack: contextlib.ExitStack) -> None:
    process = stack.enter_context(subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
    stack.callback(process.kill)


def start_valkey(directory: Path, stack: contextlib.ExitStack) -> Server:
    flags = f"--bind 127.0.0.1 --dir {stack.enter_context(tempfile.TemporaryDirectory())} --enable-debug-command yes"
    flags += " --repl-diskless-sync-delay 0"
    return Server([str(directory / "valkey-server"), "--save", "", *flags.split(), "--port"], stack)


def await_write(primary: Server, follower: Server) -> None:
    """Waits until the follower has every write so far."""
    mark, limit = str(time.monotonic_ns()), time.monotonic() + PATIENCE_SECONDS
    primary.call("SET", "mark", mark)
    while follower.call("GET", "mark") != mark:
        if time.monotonic() > limit:
            raise SystemExit(f"the follower has not caught up within {PATIENCE_SECONDS} s")
        time.sleep(0.002)


def measure(options: argparse.Namespace, node_flags: list[str] | None) -> dict[str, float]:
    """One round of a node with these flags, or of a real replica."""
    with contextlib.ExitStack() as stack:
        primary = start_valkey(options.valkey, stack)
        primary.call("DEBUG", "POPULATE", options.keys, "string", 100)
        primary.call("EVAL", COLLECTIONS, 0, options.keys // 50)
        if node_flags is None:
            follower, begun = start_valkey(options.valkey, stack), time.monotonic()
            follower.call("REPLICAOF", "127.0.0.1", primary.port)
        else:
            flags = ["-l", "127.0.0.1", "-m", str(512 + options.keys // 1000), "--eviction", "none", *node_flags]
            follower, begun = Server([options.binary, *flags, "-p"], stack), time.monotonic()
            addresses = f"--address 127.0.0.1:{follower.port} --peer 127.0.0.1:{primary.port}"
            spawn([options.binary, "warm", "--follow", *addresses.split()], stack)
        # A write before the fork would be visible before the load has ended.
        while "total_forks:0" in primary.call("INFO", "stats"):
            if time.monotonic() > begun + PATIENCE_SECONDS:
                raise SystemExit("the follower does not connect")
            time.sleep(0.002)
        await_write(primary, follower)
        figures = {FIRST_LOAD: time.monotonic() - begun}
        for tests, depth, share in LOADS:
            requests, begun = int(options.keys * share), time.monotonic()
            load = f"-h 127.0.0.1 -p {primary.port} -t {tests} -P {depth} -n {requests} -r 100000 -q"
            words = [str(options.valkey / "valkey-benchmark"), *load.split()]
            subprocess.run(words, check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE_SECONDS)
            ended = time.monotonic()
            await_write(primary, follower)
            figures[f"{tests} -P {depth}: lag, s"] = time.monotonic() - ended
            figures[f"{tests} -P {depth}: writing, s"] = ended - begun
            figures[f"{tests} -P {depth}: million writes/s"] = requests * len(tests.split(",")) / (ended - begun) / 1e6
        if primary.call("DBSIZE") != follower.call("DBSIZE"):
            raise SystemExit("the follower has another number of keys")
        return figures


def cell(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} [{min(values):.2f}, {max(values):.2f}]"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", required=True)
    parser.add_argument("--valkey", required=True, type=Path, metavar="DIRECTORY")
    parser.add_argument("--keys", type=int, default=1_000_000, help="the number of strings")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=130, help="no round begins after this time")
    options, node_flags = parser.parse_known_args()
    limit = time.monotonic() + options.seconds
    replica: dict[str, list[float]] = defaultdict(list)
    ringlane: dict[str, list[float]] = defaultdict(list)
    for number in range(options.rounds):
        sides = [(replica, None), (ringlane, node_flags)]
        for figures, flags in reversed(sides) if number % 2 else sides:
            for name, value in measure(options, flags).items():
                figures[name].append(value)
        if time.monotonic() > limit:
            break
    print(f"| {len(replica[FIRST_LOAD])} rounds | Valkey's replica | Ringlane |\n| --- | --- | --- |")
    for name, values in replica.items():
        print(f"| {name} | {cell(values)} | {cell(ringlane[name])} |")
    ratios = [own / other for own, other in zip(ringlane[FIRST_LOAD], replica[FIRST_LOAD], strict=True)]
    print(f"| first load, ratio | 1 | {cell(ratios)} |")


if __name__ == "__main__":
    main()

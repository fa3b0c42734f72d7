#!/usr/bin/env python3
"""Compares the resident memory of each type of value in Ringlane and in Valkey.

    benches/compare/table/memory.py --ringlane target/release/ringlane [--only hash,set]

Each cell starts both servers with their defaults, stores equal keys of about 32 MB,
waits for idle memory to be returned, and divides the growth of each process by the keys. Elements
are random letters, and arrive 100 at a time. A hash has fields of 8 bytes, a sorted set has the
scores 0, 1, 2 and so on, and a stream entry has one field of 5 bytes and an id from the clock.
valkey-server comes from the PATH.
"""

import argparse
import random
import socket
import statistics
import string
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import islice, takewhile
from pathlib import Path

from rows import Layout
from servers import CPUS, HOST, Failure, Kind, Server, started

VALKEY = Server("valkey", Kind.VALKEY, f"valkey-server --bind {HOST} --port {{port}} --save ''")
COUNTS = (1, 10, 100, 1_000, 100_000)
SIZES = (8, 16, 100)
BATCH = 100
KEYS_MAX = 500_000
SETTLE_SECONDS = 4
MEGABYTES = 32
ITEMS = 500_000

# The words of the element with this index and text.
Words = Callable[[int, str], list[str]]


@dataclass(frozen=True)
class Type:
    command: str
    words: Words
    batch: int = BATCH
    counts: tuple[int, ...] = COUNTS
    sizes: tuple[int, ...] = SIZES
    # About what a key takes without its elements, in the server that needs more.
    empty_bytes: int = 40


def five_fields(index: int, text: str) -> list[str]:
    values = (text[:4], str(index % 1000), str(7 * index % 100), text[4:], "ok")
    pairs = zip(("user", "item", "count", "region", "state"), values, strict=True)
    return ["*", *(word for pair in pairs for word in pair)]


TYPES = {
    "string": Type("SET", lambda _, text: [text], counts=(1,)),
    "list": Type("RPUSH", lambda _, text: [text]),
    "set": Type("SADD", lambda _, text: [text]),
    "set of integers": Type("SADD", lambda index, _: [str(index)], sizes=(8,)),
    "hash": Type("HSET", lambda index, text: [f"f{index:07}", text]),
    "sorted set": Type("ZADD", lambda index, text: [str(index), text]),
    "stream": Type("XADD", lambda _, text: ["*", "field", text], batch=1, empty_bytes=4000),
    "stream of five fields": Type("XADD", five_fields, batch=1, sizes=(8,), empty_bytes=4000),
}


@dataclass(frozen=True)
class Cell:
    type_name: str
    count: int
    size: int


def bulk(words: list[str]) -> bytes:
    return "".join(f"${len(word)}\r\n{word}\r\n" for word in words).encode()


def commands(cell: Cell, keys: int) -> Iterator[bytes]:
    kind, letters = TYPES[cell.type_name], random.Random(cell.size)
    texts = ("".join(letters.choices(string.ascii_letters, k=cell.size)) for _ in range(cell.count))
    elements = [kind.words(index, text) for index, text in enumerate(texts)]
    batches = []
    for first in range(0, cell.count, kind.batch):
        words = [word for element in elements[first : first + kind.batch] for word in element]
        batches.append((b"*%d\r\n" % (2 + len(words)) + bulk([kind.command]), bulk(words)))
    for number in range(keys):
        key = b"$12\r\nkey:%08d\r\n" % number
        yield from (head + key + tail for head, tail in batches)


def resident_bytes(pid: int) -> int:
    """Leaves out the pages of files, which the kernel may drop during a measurement."""
    status = Path(f"/proc/{pid}/status").read_text()
    return 1024 * sum(int(status.split(name)[1].split()[0]) for name in ("RssAnon:", "RssShmem:"))


def check_keys(port: int, keys: int) -> None:
    with socket.create_connection((HOST, port), timeout=60) as client:
        client.sendall(b"*1\r\n" + bulk(["DBSIZE"]))
        reply = client.makefile("rb").readline()
    if reply != b":%d\r\n" % keys:
        raise Failure(f"stored {keys} keys, but DBSIZE replied {reply!r}")


def store(port: int, requests: Iterator[bytes]) -> None:
    with socket.create_connection((HOST, port), timeout=60) as client:
        while part := list(islice(requests, 200)):
            client.sendall(b"".join(part) + b"*1\r\n$4\r\nPING\r\n")
            replies = b"\n"
            while not replies.endswith(b"+PONG\r\n"):
                received = client.recv(1 << 16)
                replies += received
                if not received or b"\n-" in replies:
                    raise Failure(f"a write failed: {replies[-200:]!r}")


def bytes_per_key(server: Server, cell: Cell, megabytes: int) -> float:
    key_bytes = cell.count * (cell.size + 8) + TYPES[cell.type_name].empty_bytes
    keys = min(KEYS_MAX, max(2, (megabytes << 20) // key_bytes))
    with started(server, Layout.SHARED, len(CPUS)) as running:
        # The first requests make the server touch its buffers and its code.
        store(running.port, islice(commands(cell, 1), 100))
        store(running.port, iter([b"*1\r\n" + bulk(["FLUSHALL"])]))
        time.sleep(SETTLE_SECONDS)
        before = resident_bytes(running.pids[0])
        store(running.port, commands(cell, keys))
        time.sleep(SETTLE_SECONDS)
        after = resident_bytes(running.pids[0])
        check_keys(running.port, keys)
        return (after - before) / keys


def bytes_per_item(server: Server) -> float:
    """For keys of 20 bytes and values of 32 with a TTL, in memcached's protocol."""
    with started(server, Layout.SHARED, len(CPUS)) as running:
        time.sleep(SETTLE_SECONDS)
        before = resident_bytes(running.pids[0])
        with socket.create_connection((HOST, running.port), timeout=60) as client:
            client.sendall(b"".join(b"set %020d 0 3600 32 noreply\r\n%032d\r\n" % (it, it) for it in range(ITEMS)))
            client.sendall(b"stats\r\n")
            stats = takewhile(lambda line: line != b"END\r\n", client.makefile("rb"))
            if b"STAT curr_items %d\r\n" % ITEMS not in list(stats):
                raise Failure(f"{server.name} has not stored all items")
        time.sleep(SETTLE_SECONDS)
        return (resident_bytes(running.pids[0]) - before) / ITEMS


def measure(ours: Server, types: list[str], megabytes: int = MEGABYTES) -> Iterator[tuple[Cell, float, float]]:
    """Each cell of these types, with our bytes per key and Valkey's."""
    cells = [Cell(name, count, size) for name in types for count in TYPES[name].counts for size in TYPES[name].sizes]

    def both(cell: Cell) -> tuple[Cell, float, float]:
        return cell, bytes_per_key(ours, cell, megabytes), bytes_per_key(VALKEY, cell, megabytes)

    # The cells mostly wait.
    with ThreadPoolExecutor(max_workers=12) as pool:
        yield from pool.map(both, cells)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ringlane", required=True, help="the command, with any flags")
    parser.add_argument("--only", default=",".join(TYPES), help="the types, separated by commas")
    parser.add_argument("--megabytes", type=int, default=MEGABYTES, help="the data of a cell")
    options = parser.parse_args()
    ours = Server("ringlane", Kind.RINGLANE, options.ringlane)
    print("| Type | Elements | Bytes each | Ringlane, bytes per key | Valkey | Ratio |")
    print("| --- " * 6 + "|")
    ratios = []
    for cell, own, peer in measure(ours, options.only.split(","), options.megabytes):
        ratios.append(own / peer)
        shown = f"{cell.count:,} | {cell.size} | {own:,.0f} | {peer:,.0f} | {own / peer:.2f}"
        print(f"| {cell.type_name} | {shown} |", flush=True)
    above = sum(ratio > 1 for ratio in ratios)
    print(f"\nGeometric mean: {statistics.geometric_mean(ratios):.2f}. Cells above 1: {above}.")


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""The time from a commit in PostgreSQL until GET returns the new row, while pgbench updates the same table.

    cargo build --release && benches/follow_postgres.py target/release

Each probe caches a random row, updates it, and reads it until the new value appears. Its time begins when PostgreSQL
has acknowledged the commit. The exit code is 1 if the latency or the rate misses its target, or if the node has dropped
the prefix, which would have made changes visible without invalidating their keys.
"""

import argparse
import json
import random
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

from backing import Bench, free_port, run, wait_for

P99_MILLIS_MAX = 20
# pgbench's schedule is random, so its rate varies around the requested one.
RATE_SHARE_MIN = 0.97
PROBE_SECONDS_MAX = 10
UPDATE = """\\set id random(1, {last})
UPDATE items SET n = n + 1 WHERE id BETWEEN :id AND :id + {more};
"""


class Followed(Bench):
    """PostgreSQL, one node and one sidecar that follows the table `items`."""

    def __init__(self, given: argparse.Namespace, stack: ExitStack) -> None:
        self.prepare(given, stack)
        self.url, self.port = self.start_postgresql("-c", "wal_level=logical"), free_port()
        self.psql = [str(self.programs / "psql"), "-XAtq", "-v", "ON_ERROR_STOP=1", self.url]
        table = "CREATE TABLE items (id int PRIMARY KEY, n bigint, name text)"
        rows = f"INSERT INTO items SELECT id, 0, md5(id::text) FROM generate_series(1, {given.rows}) AS id"
        run(*self.psql, "-c", table, "-c", rows, "-c", "VACUUM ANALYZE items")
        node = ["-l", "127.0.0.1", "-p", self.port, "-t", 1, "-m", 256, "--log", "warn", "--follow", "items:"]
        self.admin = free_port()
        self.start([given.binaries / "ringlane", *node, "--admin", f"127.0.0.1:{self.admin}"])
        wait_for("the node", lambda: self.ask("version") != "")
        sidecar = ["--cache", f"127.0.0.1:{self.port}", "--database", self.url, "--follow", "items:=items"]
        self.start([given.binaries / "ringlane-store", *sidecar, "--log", "warn"])
        self.connection = stack.enter_context(socket.create_connection(("127.0.0.1", self.port), 30))
        self.replies = self.connection.makefile("rb")
        self.writer = stack.enter_context(
            subprocess.Popen(self.psql, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        )
        wait_for("an invalidation", lambda: self.update(1) > 0 and self.metric("invalidations_total") > 0)
        # That can overtake the drop with which a stream begins. A confirmation cannot, and only one lowers the lag.
        wait_for("a confirmation", self.is_lag_falling)

    def lines(self, request: str) -> list[bytes]:
        """The reply in memcached's protocol, without its last line."""
        self.connection.sendall(f"{request}\r\n".encode())
        lines: list[bytes] = []
        while (line := self.replies.readline()) != b"END\r\n":
            if not line or b"ERROR" in line:
                sys.exit(f"{request}: {line!r}")
            lines.append(line)
        return lines

    def metric(self, name: str) -> float:
        with closing(HTTPConnection("127.0.0.1", self.admin, timeout=30)) as admin:
            admin.request("GET", "/metrics")
            page = admin.getresponse().read().decode()
        return float(page.split(f"\nringlane_followed_{name} ")[1].split()[0])

    def is_lag_falling(self) -> bool:
        before = self.metric("lag_seconds")
        time.sleep(0.05)
        return self.metric("lag_seconds") < before

    def read(self, row: int) -> int:
        return int(json.loads(self.lines(f"get items:{row}")[1])["n"])

    def update(self, row: int) -> int:
        assert self.writer.stdin and self.writer.stdout
        self.writer.stdin.write(f"UPDATE items SET n = n + 1 WHERE id = {row} RETURNING n;\n")
        return int(self.writer.stdout.readline())

    def probe(self, row: int) -> float:
        """Milliseconds."""
        self.read(row)
        committed = self.update(row)
        began = time.monotonic()
        while self.read(row) < committed:
            if time.monotonic() > began + PROBE_SECONDS_MAX:
                sys.exit(f"row {row} has stayed stale for {PROBE_SECONDS_MAX} s")
            time.sleep(0.0002)
        return 1000 * (time.monotonic() - began)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=Path, help="the directory of ringlane and ringlane-store")
    parser.add_argument("--seconds", type=int, default=20)
    parser.add_argument("--rate", type=int, default=5000, help="updated rows per second")
    parser.add_argument("--rows-per-commit", type=int, default=1)
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--connections", type=int, default=8, help="of pgbench")
    parser.add_argument("--directory", help="where PostgreSQL keeps its data; default: the temporary directory")
    given = parser.parse_args()
    with ExitStack() as stack:
        bench, more = Followed(given, stack), given.rows_per_commit - 1
        script, printed = bench.work / "update.sql", stack.enter_context(tempfile.TemporaryFile("w+"))
        script.write_text(UPDATE.format(last=given.rows - more, more=more))
        load = ["-n", "-M", "prepared", "-f", script, "-c", given.connections, "-T", given.seconds]
        command = [bench.programs / "pgbench", *load, "--rate", given.rate / given.rows_per_commit, bench.url]
        drops = bench.metric("drops_total")
        millis = []
        rows = random.Random(0)
        with subprocess.Popen([str(word) for word in command], stdout=printed) as pgbench:
            while pgbench.poll() is None:
                millis.append(bench.probe(rows.randint(1, given.rows)))
                time.sleep(0.005)
        drops = bench.metric("drops_total") - drops
        printed.seek(0)
        rate = float(printed.read().split("tps = ")[1].split()[0]) * given.rows_per_commit
    millis.sort()
    p50, p99 = (millis[int(share * len(millis))] for share in (0.5, 0.99))
    print(f"{rate:,.0f} updates per second (target: {given.rate:,}), {len(millis):,} probes, {drops:.0f} drops")
    print(f"visible after: p50 {p50:.1f} ms, p99 {p99:.1f} ms (target: {P99_MILLIS_MAX}), max {millis[-1]:.1f} ms")
    return 0 if p99 <= P99_MILLIS_MAX and rate >= RATE_SHARE_MIN * given.rate and drops == 0 else 1


if __name__ == "__main__":
    sys.exit(main())

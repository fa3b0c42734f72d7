#!/usr/bin/env python3
"""Write-behind and write-through against single upserts by pgbench, on a private PostgreSQL with its defaults.

    cargo build --release && benches/backing.py target/release

Write-behind: ringload sets keys at Zipf 0.99, and its time runs until the backlog is drained.
pgbench has as many connections and prepared statements. It offers no Zipf below 1.001, so the better of that and
uniform keys counts. Write-through: the median latency of one connection each, with uniform keys.
To show where the time goes, it also prints each program's CPU time for a write-behind, and the rate of the same
load on keys that are not backed, which no sidecar can exceed.
The exit code is 1 if a target is missed.
"""

import argparse
import json
import os
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

RATE_RATIO_MIN = 10
ADDED_MICROS_MAX = 1000
VALUE_BYTES = 100
# The sidecar's statement for one row, with keys as long as ringload's.
UPSERT = f"""\\set id {{distribution}}
INSERT INTO direct AS stored (key, value, version)
VALUES (lpad(:id, 16, '0'), '{"v" * VALUE_BYTES}', (date_part('epoch', clock_timestamp()) * 1e6)::bigint)
ON CONFLICT (key) DO UPDATE SET value = excluded.value, version = excluded.version
WHERE stored.version < excluded.version;
"""


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def run(*command: object, **options: Any) -> str:
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=300, **options)
    if done.returncode != 0:
        sys.exit(f"{' '.join(words)}:\n{done.stdout}{done.stderr}")
    return str(done.stdout)


def wait_for(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not holds():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(0.005)


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process and its children, both running and ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    except (FileNotFoundError, ProcessLookupError):
        return 0
    own = sum(int(ticks) for ticks in fields[11:15]) / os.sysconf("SC_CLK_TCK")
    return own + sum(cpu_seconds(int(child)) for child in children)


def postgresql_programs() -> Path:
    on_path = [Path(found).resolve() for found in [shutil.which("initdb")] if found]
    for initdb in [*on_path, *sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), reverse=True)]:
        return initdb.parent
    sys.exit("PostgreSQL is not installed")


class Bench:
    """PostgreSQL, one node and one sidecar."""

    def __init__(self, given: argparse.Namespace, stack: ExitStack) -> None:
        self.prepare(given, stack)
        # The seconds from the end of each write-behind load until no item was dirty.
        self.drains: list[float] = []
        # The microseconds of CPU time for each write of these loads, by program.
        self.costs: dict[str, list[float]] = {}
        self.url, self.port = self.start_postgresql(), free_port()
        backed = ["--backed", "b:=behind", "--backed", "t:=through"]
        node = ["-l", "127.0.0.1", "-p", self.port, "-t", 1, "-m", 1024, "--log", "warn"]
        self.start([given.binaries / "ringlane", *node, *backed])
        config = self.work / "store.toml"
        tables = {"b:": "behind", "t:": "through", "unused:": "direct"}
        header = f'cache = "127.0.0.1:{self.port}"\ndatabase = "{self.url}"\ninterval = "{given.interval}"\n'
        config.write_text(header + "".join(f'[prefixes."{key}"]\ntable = "{it}"\n' for key, it in tables.items()))
        sidecar = [given.binaries / "ringlane-store", "--config", config, "--log", "error"]
        run(*sidecar, "--create-tables")
        self.start(sidecar)
        wait_for("the sidecar", lambda: self.ask("set t:ready 0 0 1\r\n1") == "STORED")

    def prepare(self, given: argparse.Namespace, stack: ExitStack) -> None:
        self.given, self.stack, self.programs = given, stack, postgresql_programs()
        self.work = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=given.directory)))
        self.pids: dict[str, int] = {}

    def start(self, command: list[Any], stop: int = signal.SIGTERM, **options: Any) -> None:
        process = subprocess.Popen([str(word) for word in command], **options)
        self.pids[command[0].name] = process.pid
        self.stack.callback(process.wait)
        self.stack.callback(process.send_signal, stop)

    def start_postgresql(self, *flags: str) -> str:
        # PostgreSQL refuses to run as root.
        account: dict[str, Any] = {"cwd": "/"}
        if os.geteuid() == 0:
            account["user"] = "postgres"
            shutil.chown(self.work, "postgres")
        data, port = self.work / "data", free_port()
        run(self.programs / "initdb", "-D", data, "--auth=trust", "-U", "postgres", "-E", "UTF8", **account)
        server = [self.programs / "postgres", "-D", data, "-h", "127.0.0.1", "-p", port, "-k", "", *flags]
        self.start(server, signal.SIGINT, stderr=subprocess.DEVNULL, **account)
        url = f"postgresql://postgres@127.0.0.1:{port}/postgres"
        probe = [str(self.programs / "pg_isready"), "-q", "-d", url]
        wait_for("PostgreSQL", lambda: subprocess.run(probe, check=False).returncode == 0)
        return url

    def ask(self, line: str) -> str:
        """The first line of a reply in memcached's protocol; empty if the node does not listen."""
        try:
            with socket.create_connection(("127.0.0.1", self.port), 30) as connection:
                connection.sendall(f"{line}\r\n".encode())
                return connection.makefile().readline().strip()
        except ConnectionRefusedError:
            return ""

    def pgbench(self, distribution: str, connections: int, *flags: str) -> float:
        """Transactions per second."""
        script = self.work / "upsert.sql"
        script.write_text(UPSERT.format(distribution=distribution))
        load = ["-n", "-M", "prepared", "-f", script, "-c", connections, "-T", self.given.seconds]
        printed = run(self.programs / "pgbench", *load, *flags, self.url, cwd=self.work)
        return float(printed.split("tps = ")[1].split()[0])

    def ringload(self, prefix: str, popularity: str, connections: int, seconds: int, *flags: str) -> dict[str, Any]:
        out = self.work / "load.json"
        run(
            *[self.given.binaries / "ringload", "run", "-a", f"127.0.0.1:{self.port}", "--closed", "--mix", "set=1"],
            *["--keys", self.given.keys, "--key-prefix", prefix, "--popularity", popularity, "--populate=no"],
            *["--value-bytes", VALUE_BYTES, "-c", connections, "--seconds", seconds, "--warmup", 0],
            *["--quiet", "--json", out, *flags],
        )
        result: dict[str, Any] = json.loads(out.read_text())["runs"][0]
        if result["faults"]:
            sys.exit(f"some writes have failed: {result['faults']}")
        return result

    def upsert_rate(self) -> float:
        keys = self.given.keys
        distributions = [f"random(1, {keys})", f"random_zipfian(1, {keys}, 1.001)"]
        return max(self.pgbench(distribution, self.given.connections) for distribution in distributions)

    def skewed_load(self, prefix: str) -> dict[str, Any]:
        given = self.given
        return self.ringload(prefix, "zipf:0.99", given.connections, 2 * given.seconds, f"--pipeline={given.pipeline}")

    def cpu_times(self) -> dict[str, float]:
        ended = os.times()
        times = {"ringload": ended.children_user + ended.children_system}
        return times | {name: cpu_seconds(pid) for name, pid in self.pids.items()}

    def behind_rate(self) -> float:
        before = self.cpu_times()
        result = self.skewed_load("b:")
        ended = time.monotonic()
        # A node refuses to flush while any item is dirty.
        wait_for("the backlog to be drained", lambda: self.ask("flush_all") == "OK")
        self.drains.append(time.monotonic() - ended)
        for name, seconds in self.cpu_times().items():
            self.costs.setdefault(name, []).append(1e6 * (seconds - before[name]) / result["requests"])
        return float(result["requests"] / (result["seconds"] + self.drains[-1]))

    def plain_rate(self) -> float:
        result = self.skewed_load("p:")
        return float(result["requests"] / result["seconds"])

    def upsert_median(self) -> float:
        self.pgbench(f"random(1, {self.given.keys})", 1, "--log")
        (log,) = self.work.glob("pgbench_log.*")
        micros = [int(line.split()[2]) for line in log.read_text().splitlines()]
        log.unlink()
        return float(statistics.median(micros))

    def through_median(self) -> float:
        return float(self.ringload("t:", "uniform", 1, self.given.seconds)["latency"]["p50"])


def compare(rounds: int, ours: Callable[[], float], theirs: Callable[[], float]) -> list[tuple[float, float]]:
    """Pairs of measurements, with a different one first in each round."""
    pairs = []
    for number in range(rounds):
        if number % 2:
            first = theirs()
            pairs.append((ours(), first))
        else:
            pairs.append((ours(), theirs()))
    return pairs


def report(name: str, values: list[float]) -> float:
    median = statistics.median(values)
    print(f"{name:44}{median:12,.1f}   ({min(values):,.1f} to {max(values):,.1f})", flush=True)
    return median


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", type=Path, help="the directory of ringlane, ringload and ringlane-store")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=1, help="of each measurement; write-behind gets twice as many")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--connections", type=int, default=16, help="for the rates")
    parser.add_argument("--pipeline", type=int, default=1, help="requests in flight per write-behind connection")
    parser.add_argument("--interval", default="100ms", help="of the sidecar; a longer one merges more writes of a key")
    parser.add_argument("--directory", help="where PostgreSQL keeps its data; default: the temporary directory")
    given = parser.parse_args()
    with ExitStack() as stack:
        bench = Bench(given, stack)
        medians = compare(given.rounds, bench.through_median, bench.upsert_median)
        report("write-through, median in µs", [ours for ours, _ in medians])
        report("pgbench, median in µs", [theirs for _, theirs in medians])
        added = report(f"difference (target: below {ADDED_MICROS_MAX})", [ours - theirs for ours, theirs in medians])
        rates = compare(given.rounds, bench.behind_rate, bench.upsert_rate)
        report("write-behind, writes per second", [ours for ours, _ in rates])
        report("  of its time, the final drain in ms", [1000 * seconds for seconds in bench.drains])
        for name, costs in bench.costs.items():
            report(f"  CPU of {name}, µs per write", costs)
        report("keys that are not backed, writes per second", [bench.plain_rate() for _ in rates])
        report("pgbench, upserts per second", [theirs for _, theirs in rates])
        ratio = report(f"ratio (target: {RATE_RATIO_MIN})", [ours / theirs for ours, theirs in rates])
    return 0 if ratio >= RATE_RATIO_MIN and added < ADDED_MICROS_MAX else 1


if __name__ == "__main__":
    sys.exit(main())

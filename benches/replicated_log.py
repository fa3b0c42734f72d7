#!/usr/bin/env python3
"""CPU per request of three nodes at 3-2-2, against a Valkey with two asynchronous replicas.

    benches/replicated_log.py --binary target/release/ringlane --valkey DIRECTORY

DIRECTORY has valkey-server, valkey-cli and valkey-benchmark. The rounds alternate between Valkey's primary,
the leader of a cluster with all databases pinned, and a follower. Requests go to database 1.
The CPU is that of all three processes. Further arguments go to each node.

With --jobs, the requests add BullMQ jobs instead. That needs node, with the package bullmq in NODE_PATH.

With --spread, no database is pinned, so the cluster runs several groups.

--previous names a binary of 0.2.0, and adds columns for its coordinators. Without --spread, they pin database 1.
"""

import argparse
import contextlib
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

VALUE = "x" * 32
COMMANDS = [
    f"SET s:__rand_int__ {VALUE}",
    "GET s:__rand_int__",
    "INCR n:__rand_int__",
    f"LPUSH l:__rand_int__ {VALUE}",
    f"HSET h:__rand_int__ field {VALUE}",
]
ADD_JOB = "Queue.add"


@dataclass
class System:
    """Three processes, and the port that gets the requests."""

    port: int
    pids: list[int]

    def cpu_seconds(self) -> float:
        files = (path for pid in self.pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))
        return sum(int(path.read_text().split()[0]) for path in files) / 1e9


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def wait_until(holds: Callable[[], bool]) -> None:
    limit = time.monotonic() + 60
    while not holds():
        if time.monotonic() > limit:
            raise SystemExit("the servers do not become ready")
        time.sleep(0.2)


@dataclass
class Bench:
    """Starts the systems, and ends them when `stack` closes."""

    valkey: Path
    stack: contextlib.ExitStack

    def spawn(self, words: list[str]) -> int:
        process = subprocess.Popen(words, stdout=subprocess.DEVNULL)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process.pid

    def call(self, port: int, command: str) -> str:
        words = [str(self.valkey / "valkey-cli"), "-p", str(port), *command.split()]
        return subprocess.run(words, capture_output=True, text=True, check=False).stdout.strip()

    def start_valkey(self) -> System:
        ports, pids = free_ports(3), []
        for port in ports:
            directory = self.stack.enter_context(tempfile.TemporaryDirectory())
            flags = f"--bind 127.0.0.1 --port {port} --dir {directory} --repl-diskless-sync-delay 0"
            flags += "" if port == ports[0] else f" --replicaof 127.0.0.1 {ports[0]}"
            pids.append(self.spawn([str(self.valkey / "valkey-server"), "--save", "", *flags.split()]))
        wait_until(lambda: self.call(ports[0], "INFO replication").count("state=online") == 2)
        return System(ports[0], pids)

    def start_ringlane(self, binary: str, pinned: str | None, more: list[str]) -> list[System]:
        """One cluster, as the clients of its first node see it, and as those of its second."""
        ports, pids = free_ports(9), []
        for node in range(3):
            flags = (
                f"-l 127.0.0.1 -p {ports[node]} --admin 127.0.0.1:{ports[3 + node]} --node-id n{node} -m 1024"
                f" --cluster-listen 127.0.0.1:{ports[6 + node]} --join 127.0.0.1:{ports[6]} --log error"
                " --replicas 3 --write-quorum 2 --read-quorum 2"
            )
            flags += f" --pinned-databases {pinned}" if pinned else ""
            pids.append(self.spawn([binary, *flags.split(), *more]))
        # Groups follow the ring when its members have been the same for 10 s.
        time.sleep(5 if pinned else 15)
        if pinned:
            promote = [binary, "cluster", "promote", "n0", "--yes", "--admin", f"127.0.0.1:{ports[3]}"]
            subprocess.run(promote, check=True, stdout=subprocess.DEVNULL)
        wait_until(lambda: self.call(ports[0], "SET ready 1") == "OK")
        return [System(port, pids) for port in ports[:2]]

    def micros_per_request(self, system: System, command: str, depth: int) -> float:
        if command == ADD_JOB:
            count = 20_000
            words = ["node", str(Path(__file__).with_name("add_jobs.js")), str(system.port), str(count)]
        else:
            count = 50_000 if depth == 1 else 300_000
            flags = f"-p {system.port} --dbnum 1 -c 50 -P {depth} -n {count} -r 100000 -q {command}"
            words = [str(self.valkey / "valkey-benchmark"), *flags.split()]
        before = system.cpu_seconds()
        subprocess.run(words, check=True, capture_output=True, timeout=120)
        return (system.cpu_seconds() - before) / count * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--binary", required=True)
    parser.add_argument("--previous")
    parser.add_argument("--valkey", required=True, type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", action="store_true")
    parser.add_argument("--spread", action="store_true")
    options, flags = parser.parse_known_args()
    with contextlib.ExitStack() as stack:
        bench = Bench(options.valkey, stack)
        names = ["Groups"] if options.spread else ["Leader", "Follower"]
        log = bench.start_ringlane(options.binary, None if options.spread else "all", flags)
        systems = [bench.start_valkey(), *log[: len(names)]]
        if options.previous:
            systems += bench.start_ringlane(options.previous, None if options.spread else "1", flags)[: len(names)]
            names += ["Coordinators"] if options.spread else ["First replica", "Other replica"]
        print("| Command | Pipeline | Valkey, µs |", *(f"{name}, x Valkey |" for name in names))
        for depth in (5,) if options.jobs else (1, 16):
            for command in [ADD_JOB] if options.jobs else COMMANDS:
                rounds = [[bench.micros_per_request(it, command, depth) for it in systems] for _ in range(options.rounds)]
                cells = [f"`{command.split()[0]}`", str(depth), f"{statistics.median(it[0] for it in rounds):.1f}"]
                for ratios in ([it[at] / it[0] for it in rounds] for at in range(1, len(systems))):
                    cells.append(f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
                print("|", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()

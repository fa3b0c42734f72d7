"""Sends random writes to Redis and Valkey while `ringlane warm --follow` copies them, and then compares all keys.

    python3 tests/clients/following_test.py target/release/ringlane
    python3 tests/clients/following_test.py target/release/ringlane --seed 7 --seconds 3600 --keep-going

Twelve cases combine three sources, a primary or its replica, and one node or three. In each, `warm` is paused and its
connections are cut. It must exit with 0 and leave equal data. If the source has a type that Ringlane lacks, it must
exit with 1 and name every key that differs. A seed fixes the commands, but not their timing.
"""

import argparse
import contextlib
import functools
import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from random import Random, randrange
from urllib.parse import unquote_to_bytes

from differential import servers
from differential.families import TEXTS
from differential.resp import OK, Connection
from following import contents
from following.relay import Relay
from following.workload import Workload, write_commands
from nodes import cluster, start, until

INSTALLED = Path(__file__).resolve().parents[2] / "target/ci"
SOURCES = ["Valkey 9", "Redis 7", "Redis 8"]
# The quorums and the flags of each kind of cluster.
CLUSTERS = {
    "a leader": ((3, 2, 2), ["--pinned-databases", "all"]),
    "groups": ((3, 2, 2), []),
    "one copy": ((1, 1, 1), []),
}
CASE_COUNT = 12
STEPS, STEP_BATCHES = 40, 50
PATIENCE_SECONDS = 120
# The longest of the short TTLs, and a margin.
EXPIRATION_SECONDS = 1.1
# `warm` prints this much of a key.
NAME_BYTES_MAX = 250
NOT_SENT = {
    "pfdebug",  # It exists for the tests of Redis itself.
    "cluster|flushslot",  # These two need a Redis Cluster.
    "trimslots",
}
# What the twelve cases must have exercised.
EVENTS = ["exit code 0", "named differences", "resumptions", "copies", "expirations", "batches during a load"]
EVENTS += ["plain", "multi", "lua", "string", "list", "set", "hash", "zset", "stream", "library"]


@dataclass(frozen=True)
class Case:
    number: int
    source: str
    is_from_replica: bool
    target: str
    has_unsupported_types: bool

    @staticmethod
    def numbered(number: int) -> "Case":
        target = list(CLUSTERS)[(number + number // 3) % 3] if number // 6 % 2 else "one node"
        source = SOURCES[number % 3]
        return Case(number, source, number // 3 % 2 == 1, target, source == "Redis 8" and number % 5 == 0)

    def __str__(self) -> str:
        role = "replica" if self.is_from_replica else "primary"
        return f"case {self.number}, from a {role} of {self.source} into {self.target}"


def find_sources() -> dict[str, str]:
    """The program of each source. Without one of them, the script exits with 77, which means skipped."""
    found = {}
    candidates = [servers.find_valkey(), shutil.which("redis-server"), str(INSTALLED / "redis/bin/redis-server")]
    for program in filter(shutil.which, filter(None, candidates)):
        version = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
        found[re.sub(r"(?s) server v=(\d+).*", r" \1", version)] = program
    if missing := [source for source in SOURCES if source not in found]:
        print(f"SKIPPED: no {', '.join(missing)}; `.ci/run tools` installs them", flush=True)
        sys.exit(77)
    return found


def info(server: Connection, section: str) -> dict[str, str]:
    return dict(re.findall(r"(?m)^([^#:\r\n]+):(.*)\r$", server.call("INFO", section).decode()))


class Run:
    """The nodes, which serve one case after another, and the counts of what has happened."""

    def __init__(self, binary: str, families: list[str], stack: contextlib.ExitStack) -> None:
        self.binary, self.families, self.stack, self.programs = binary, families, stack, find_sources()
        self.ports: dict[str, list[int]] = {}
        self.events: Counter[str] = Counter()
        # By source, the write commands that it has, and the commands that have succeeded.
        self.known: dict[str, set[str]] = {}
        self.executed: dict[str, set[str]] = defaultdict(set)

    def empty_nodes(self, target: str) -> list[int]:
        if target not in self.ports:
            if target in CLUSTERS:
                quorums, flags = CLUSTERS[target]
                started = cluster(self.binary, *quorums, more=["--max-item-size", "16MiB", *flags], memory_mib=512)
            else:
                started = servers.subject(self.binary, 1, is_valkey=False)
            self.ports[target] = [node.port for node in self.stack.enter_context(started)]
        with contextlib.closing(Connection(self.ports[target][0])) as node:
            until(lambda: node.call("FLUSHALL") == node.call("FUNCTION", "FLUSH") == OK, PATIENCE_SECONDS, "a flush")
            self.known["Ringlane"] = write_commands(node)
        return self.ports[target]

    def unexercised(self) -> list[str]:
        executed = {**self.executed, "Ringlane": set().union(*self.executed.values())}
        missing = [event for event in EVENTS if not self.events[event]]
        for server, names in self.known.items():
            missing += [f"{name} of {server}" for name in sorted(names - executed[server] - NOT_SENT)]
        return missing


class Trial:
    """The servers and the `warm` of one case, which end when `stack` closes."""

    def __init__(self, run: Run, case: Case, seed: str, stack: contextlib.ExitStack) -> None:
        self.run, self.case, self.stack, self.random = run, case, stack, Random(f"{seed}/faults")
        self.ports = run.empty_nodes(case.target)
        self.primary = self.start_source()
        self.replica = self.start_source("--replicaof", "127.0.0.1", str(self.primary.port))
        self.peer, self.twin = (self.replica, self.primary) if case.is_from_replica else (self.primary, self.replica)
        # A source with many keys deletes an expired one late.
        assert self.primary.call("DEBUG", "SET-ACTIVE-EXPIRE", self.random.randrange(2)) == OK
        has_swaps = case.target in ("one node", "a leader")
        self.workload = Workload(seed, run.families, self.primary, self.start_source().port, has_swaps)
        self.relay = stack.enter_context(contextlib.closing(Relay(self.peer.port)))
        self.log = Path(stack.enter_context(tempfile.TemporaryDirectory()), "log")

    def start_source(self, *more: str) -> Connection:
        flags = ["--dir", self.stack.enter_context(tempfile.TemporaryDirectory()), "--bind", "127.0.0.1", "--save", ""]
        flags += ["--logfile", os.devnull, "--hz", "500", "--repl-backlog-size", "256mb"]
        flags += ["--enable-debug-command", "yes"]
        flags += ["--repl-diskless-sync", self.random.choice(["yes", "no"]), "--repl-diskless-sync-delay", "0"]
        server = self.stack.enter_context(servers.running(self.run.programs[self.case.source], *flags, *more, "--port"))
        return self.stack.enter_context(contextlib.closing(Connection(server.port)))

    def await_replica(self) -> None:
        goal = int(info(self.primary, "replication")["master_repl_offset"])

        def has_caught_up() -> bool:
            state = info(self.replica, "replication")
            return state["master_link_status"] == "up" and int(state["master_repl_offset"]) >= goal

        until(has_caught_up, PATIENCE_SECONDS, "the replica catches up")

    def said(self) -> str:
        return self.log.read_text(errors="replace")

    def follow(self) -> int:
        """Writes before, during and after the load. Returns the exit code of `warm`."""
        workload, random = self.workload, self.random
        workload.write(8 * STEP_BATCHES)
        self.await_replica()
        flags = ["--address", f"127.0.0.1:{self.ports[0]}", "--peer", f"127.0.0.1:{self.relay.port}"]
        flags += random.choice([[], ["--rate", "300"]])
        with self.log.open("w") as log:
            warm = start(self.stack, [self.run.binary, "warm", "--follow", *flags], stdout=log, stderr=log)

        def has_loaded() -> bool:
            return "following from" in self.said() or warm.poll() is not None

        for step in range(STEPS):
            if step == STEPS // 4:
                until(has_loaded, PATIENCE_SECONDS, "the load")
                workload.flush(self.case.number // len(SOURCES))
            elif step > STEPS // 4:
                if step % 12 == 0:
                    self.relay.cut_after(random.randrange(3000))
                warm.send_signal(signal.SIGSTOP if random.random() < 0.3 else signal.SIGCONT)
            workload.write(STEP_BATCHES)
            self.run.events["batches during a load"] += 0 if has_loaded() else STEP_BATCHES
            time.sleep(random.choice([0, 0, 0.01, 0.05]))
        if self.case.has_unsupported_types:
            workload.write_unsupported()
        expired = time.monotonic() + EXPIRATION_SECONDS
        warm.send_signal(signal.SIGCONT)
        self.await_replica()
        warm.send_signal(signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            warm.wait(PATIENCE_SECONDS)
        assert warm.returncode is not None, f"{self.case}: warm does not end\n{self.said()}"
        time.sleep(max(0, expired - time.monotonic()))
        return int(warm.returncode)

    def failures(self) -> list[str]:
        exit_code, said, events = self.follow(), self.said(), self.run.events
        self.count(said)
        events[f"exit code {exit_code}"] += 1
        if exit_code != int(self.case.has_unsupported_types):
            return [f"exit code {exit_code}\n{said}"]
        named = re.findall(r"(?m)^left out key (\S*) of database (\d+):", said) if exit_code else []
        excused = {(int(database), unquote_to_bytes(key)) for key, database in named}
        has_field_ttls = "hexpire" in self.run.known[self.case.source]
        ports = self.peer.port, self.twin.port, self.ports[-1]
        peer, twin, node = (contents.read(port, has_field_ttls) for port in ports)
        events.update(aspects["type"].decode() for aspects in node.values())
        failures = []
        for name in sorted(peer.keys() | node.keys()):
            sides = [side.get(name, {}) for side in (peer, twin, node)]
            aspects = contents.differing(*sides)
            if self.case.source == "Redis 7":
                # It does not replicate this counter, so each follower retains the one that it has loaded.
                aspects = [aspect for aspect in aspects if not aspect.startswith("entries read")]
            if aspects and (name[0], name[1][:NAME_BYTES_MAX]) in excused:
                events["named differences"] += 1
            elif aspects:
                values = [f"{side.get(aspects[0])!r:.300}" for side in sides]
                text = "  peer {}\n  twin {}\n  node {}\n".format(*values)
                failures.append(f"{name} differs in {', '.join(aspects)}\n{text}{self.workload.story(name[1])}")
        return failures

    def count(self, said: str) -> None:
        run, source = self.run, self.case.source
        run.known[source] = write_commands(self.primary)
        for name, text in info(self.primary, "commandstats").items():
            counts = dict(pair.split("=") for pair in text.split(","))
            if int(counts["calls"]) > int(counts["failed_calls"]):
                run.executed[source].add(name.removeprefix("cmdstat_").lower())
        run.events.update(self.workload.modes)
        run.events["resumptions"] += int(info(self.peer, "stats")["sync_partial_ok"])
        run.events["expirations"] += int(info(self.primary, "stats")["expired_keys"])
        run.events["copies"] += sum(map(int, re.findall(r"copied again: (\d+) stored", said)[:1]))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    setting = os.environ.get
    parser.add_argument("binary", help="the Ringlane binary")
    parser.add_argument("--seed", default=setting("RINGLANE_SEED", "1"), help="a number, or `random`")
    parser.add_argument("--seconds", type=float, default=setting("RINGLANE_CHECK_SECONDS", "0"), help="go on this long")
    parser.add_argument("--case", type=int, help="run only the case with this number")
    parser.add_argument("--only", nargs="+", choices=TEXTS, default=list(TEXTS), help="draw from these families")
    parser.add_argument("--keep-going", action="store_true", help="print the differences of every case")
    return parser.parse_args()


def run_cases(run: Run, options: argparse.Namespace, seed: str, is_clustered: bool) -> None:
    """Runs the cases with one node, or those with three."""
    limit = time.monotonic() + options.seconds
    for case in map(Case.numbered, itertools.count() if options.case is None else [options.case]):
        is_over = options.case is None and case.number >= CASE_COUNT and time.monotonic() >= limit
        if is_over or (run.events["failures"] and not options.keep_going):
            return
        if (case.target in CLUSTERS) == is_clustered:
            try:
                with contextlib.ExitStack() as stack:
                    failures = Trial(run, case, f"{seed}/{case.number}", stack).failures()
            except (Exception, SystemExit):  # noqa: BLE001 (reported below)
                failures = [traceback.format_exc()]
            for failure in failures:
                print(f"FAILED with seed {seed} in {case}: {failure}", flush=True)
                run.events["failures"] += 1


def main() -> int:
    options, started = parse_options(), time.monotonic()
    seed = str(randrange(1, 1 << 32)) if options.seed == "random" else options.seed
    print(f"RINGLANE_SEED={seed}", flush=True)
    with contextlib.ExitStack() as nodes, ThreadPoolExecutor() as threads:
        run = Run(options.binary, options.only, nodes)
        # A case mostly waits, so two run at once.
        list(threads.map(functools.partial(run_cases, run, options, seed), [False, True]))
    counts = ", ".join(f"{event}: {count}" for event, count in sorted(run.events.items()))
    print(f"{time.monotonic() - started:.0f} s; {counts}")
    if run.events["failures"]:
        return 1
    missing = run.unexercised() if options.case is None and options.only == list(TEXTS) else []
    if missing:
        print(f"FAILED: never exercised: {', '.join(missing)}")
    return 1 if missing else 0


if __name__ == "__main__":
    sys.exit(main())

#!/usr/bin/env python3
"""Compares Ringlane, as a user starts it, with memcached, Valkey and other servers.

    benches/compare/table/main.py --ringlane target/release/ringlane --cores 2 --only 9:1

memcached, valkey-server and valkey-benchmark come from the PATH. Every run starts a new server, and
the servers alternate in each round. Ringlane speaks the protocol of the peer beside it. With as many
cores as CPUs it has no flag but its port. The exit code is 1 if a cell failed; a missed target is
no failure.
"""

import argparse
import json
import shlex
import shutil
import signal
import sys
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from generators import Generator, Memtier, OneConnection, Ringload, ValkeyBenchmark
from measure import find_tracer, sample, system_calls
from report import HEADER, Cell, Comparison
from rows import (
    ONE_CORE_AGAINST_BASELINE,
    ROWS,
    Command,
    Layout,
    LongCommand,
    Row,
    Target,
)
from servers import CPUS, HOST, Failure, Kind, Running, Server, ask, encode, started

TRACED_SECONDS = 0.2
USUAL_PEERS = [
    Server(
        "memcached", Kind.OTHER, f"memcached -l {HOST} -p {{port}} -t {{threads}} -m 1024 -u nobody"
    ),
    Server("valkey", Kind.VALKEY, f"valkey-server --bind {HOST} --port {{port}} --save ''"),
]


@dataclass(frozen=True)
class Entrant:
    server: Server
    cores: int
    protocol: str


@cache
def note(text: str) -> None:
    """Says something once."""
    print(text, file=sys.stderr)


@cache
def protocol_of(peer: Server) -> str:
    with started(peer, Layout.SHARED, 1) as running:
        if ask(running.port, encode("PING")) == "+PONG":
            return "redis"
        if ask(running.port, b"get absent\r\n") == "END":
            return "text"
    raise Failure(f"{peer.name} speaks neither RESP nor memcached's text protocol")


@cache
def knows(peer: Server, words: tuple[str, ...]) -> bool:
    """Any error but an unknown command is left to fail the cell."""
    with started(peer, Layout.SHARED, 1) as running:
        known = "unknown command" not in ask(running.port, encode(*words)).lower()
    if not known:
        note(f"SKIPPED: {peer.name} has no {words[0]}")
    return known


def takes_part(peer: Server, row: Row) -> bool:
    needs_valkey = row.layout.is_cluster or row.layout is Layout.SYNCED
    if row.layout is Layout.ROUTED or (needs_valkey and peer.kind is Kind.OTHER):
        return False
    if isinstance(row.load, LongCommand):
        return protocol_of(peer) == "redis"
    if isinstance(row.load, Command):
        return protocol_of(peer) == "redis" and knows(peer, row.load.words)
    return True


def opponents(options: argparse.Namespace, row: Row, cores: int) -> dict[Entrant, Target]:
    target = row.crowded_target if row.crowded_target and cores > len(CPUS) else row.target
    found = {
        Entrant(peer, cores, protocol_of(peer)): (
            target if row.target_peer in (None, peer.name) else Target()
        )
        for peer in options.peers
        if takes_part(peer, row)
    }
    # Against itself, Ringlane speaks a protocol in which it is measured anyway.
    protocol = min((it.protocol for it in found), default="redis")
    if row.own_target and cores > 1:
        one_core = Server("own one core", Kind.RINGLANE, options.ringlane)
        found[Entrant(one_core, 1, protocol)] = row.own_target
    if options.baseline:
        baseline = Server("baseline", Kind.RINGLANE, options.baseline)
        if row.layout is Layout.ROUTED:
            found[Entrant(baseline, cores, "binary")] = target
        else:
            target = ONE_CORE_AGAINST_BASELINE if cores == 1 else Target()
            found[Entrant(baseline, cores, protocol)] = target
    return found


def program_for(options: argparse.Namespace, row: Row) -> str:
    if isinstance(row.load, Command):
        return "valkey-benchmark"
    if isinstance(row.load, LongCommand):
        return sys.executable
    return str(
        options.memtier if options.memtier and row.layout is not Layout.ROUTED else options.ringload
    )


def generator_for(
    options: argparse.Namespace, row: Row, server: Running, protocol: str
) -> Generator:
    program = program_for(options, row)
    if isinstance(row.load, Command):
        return ValkeyBenchmark(program, server, row.layout, row.load)
    if isinstance(row.load, LongCommand):
        return OneConnection(server, row.load)
    kind = Memtier if program == options.memtier else Ringload
    return kind(program, server, row.layout, row.load, protocol)


def run_once(options: argparse.Namespace, row: Row, entrant: Entrant, cell: Cell) -> None:
    try:
        with started(entrant.server, row.layout, entrant.cores) as server:
            generator = generator_for(options, row, server, entrant.protocol)
            generator.warm_up(options.warmup)
            cell.samples.append(sample(generator, server.pids, options.seconds))
            if options.tracer and cell.system_calls is None:
                cell.system_calls = system_calls(
                    options.tracer, generator, server.pids, TRACED_SECONDS
                )
    except Failure as failure:
        cell.failure = str(failure)


def compare(options: argparse.Namespace, row: Row, cores: int) -> list[Comparison]:
    ringlane = Server("ringlane", Kind.RINGLANE, options.ringlane)
    others = opponents(options, row, cores)
    alone = "binary" if row.layout is Layout.ROUTED else "redis"
    cells: dict[Entrant, Cell] = {}
    for protocol in sorted({it.protocol for it in others} or {alone}):
        cells[Entrant(ringlane, cores, protocol)] = Cell()
        cells |= {it: Cell() for it in others if it.protocol == protocol}
    for number in range(options.rounds):
        for entrant in reversed(cells) if number % 2 else cells:
            if not cells[entrant].failure:
                run_once(options, row, entrant, cells[entrant])

    def ours(protocol: str) -> Cell:
        return cells[Entrant(ringlane, cores, protocol)]

    return [
        Comparison(
            row.name, cores, it.protocol, it.server.name, target, ours(it.protocol), cells[it]
        )
        for it, target in others.items()
    ] or [Comparison(row.name, cores, alone, "none", Target(), ours(alone), None)]


def positive(text: str) -> float:
    if not 0 < float(text) <= 3600:
        raise ValueError(text)
    return float(text)


def count(text: str) -> int:
    return int(positive(str(int(text))))


def counts(text: str) -> list[int]:
    return [count(it) for it in text.split(",")]


def named_peer(text: str) -> Server:
    name, _, command = text.partition("=")
    if "{port}" not in command:
        raise argparse.ArgumentTypeError("expected NAME='COMMAND {port}'")
    return Server(name, Kind.VALKEY if name == "valkey" else Kind.OTHER, command)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="rows:\n  " + "\n  ".join(row.name for row in ROWS),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add(
        "--ringlane",
        required=True,
        metavar="PATH",
        help="the server; flags may follow in the same word",
    )
    add("--baseline", metavar="PATH", help="another Ringlane as a peer, likewise")
    add(
        "--peer",
        action="append",
        default=[],
        type=named_peer,
        metavar="NAME='COMMAND {port} {threads}'",
    )
    add(
        "--against",
        action="append",
        metavar="NAME",
        help="only these peers, besides the baseline; none for none",
    )
    add("--ringload", metavar="PATH", help="default: beside the server")
    add("--memtier", metavar="PATH", help="generates the 9:1 rows instead, for whole seconds")
    add(
        "--only",
        action="append",
        metavar="TEXT",
        help="rows whose name has this; a final $ marks its end",
    )
    add("--cores", type=counts, metavar="LIST", help="default: one per CPU, then 1,2,4,8")
    add("--rounds", type=count, default=3, help="default: 3")
    add("--seconds", type=positive, default=1.0, help="length of a run (default: 1)")
    add("--warmup", type=positive, default=0.1, help="seconds before each run (default: 0.1)")
    add("--syscalls", choices=["auto", "strace", "off"], default="auto", help="auto prefers perf")
    add("--out", type=Path, metavar="DIR", help="write table.json and table.md there")
    options = parser.parse_args()

    for command in filter(
        None, (options.ringlane, options.baseline, options.memtier, options.ringload)
    ):
        if not shutil.which(shlex.split(command)[0]):
            parser.error(f"{command} is not a program")
    options.ringload = options.ringload or Path(shlex.split(options.ringlane)[0]).with_name(
        "ringload"
    )
    options.cores = sorted(
        set(options.cores or [len(CPUS), 1, 2, 4, 8]), key=lambda n: (n != len(CPUS), n)
    )
    options.tracer = (
        find_tracer() if options.syscalls == "auto" else {"strace": "strace"}.get(options.syscalls)
    )
    if options.syscalls != "off" and not (options.tracer and shutil.which(options.tracer)):
        note("SKIPPED: system calls, which need perf or strace")
        options.tracer = None
    return options


def chosen_peers(options: argparse.Namespace) -> list[Server]:
    peers = {peer.name: peer for peer in [*USUAL_PEERS, *options.peer]}
    if unknown := set(options.against or []) - {*peers, "none"}:
        raise Failure(f"no peer is named {', '.join(sorted(unknown))}")
    chosen = []
    for peer in peers.values():
        if options.against and peer.name not in options.against:
            continue
        if peer in USUAL_PEERS and not shutil.which(peer.command.split()[0]):
            note(f"SKIPPED: {peer.name} is not on the PATH")
        else:
            chosen.append(peer)
    return chosen


def chosen_rows(options: argparse.Namespace) -> list[Row]:
    chosen = []
    for row in ROWS:
        if not any(text in row.name + "$" for text in options.only or [""]):
            continue
        if shutil.which(program := program_for(options, row)):
            chosen.append(row)
        else:
            note(f"SKIPPED: the rows that need {program}, which was not found")
    if not chosen:
        raise Failure("no row to run; --help lists them")
    return chosen


def save(options: argparse.Namespace, results: list[Comparison]) -> None:
    options.out.mkdir(parents=True, exist_ok=True)
    run = {"command": sys.argv, "cpus": CPUS, "tracer": options.tracer}
    document = run | {"comparisons": [it.as_json() for it in results]}
    (options.out / "table.json").write_text(json.dumps(document, indent=1) + "\n")
    lines = [HEADER, *(it.as_markdown() for it in results)]
    (options.out / "table.md").write_text("\n".join(lines) + "\n")


def main() -> int:
    # Unwinding ends the servers.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    options = parse_options()
    options.peers, rows = chosen_peers(options), chosen_rows(options)
    results: list[Comparison] = []
    print(HEADER, flush=True)
    for cores in options.cores:
        for row in rows:
            for comparison in compare(options, row, cores):
                print(comparison.as_markdown(), flush=True)
                results.append(comparison)
            if options.out:
                save(options, results)
    return int(any(it.failure() for it in results))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as error:
        sys.exit(str(error))

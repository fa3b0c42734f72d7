#!/usr/bin/env python3
"""Measures all published figures in one run, and writes them into the manual.

    benches/compare/run --publish

It takes about 20 minutes, during which the machine should do nothing else. It needs memcached,
valkey-server and valkey-benchmark on the PATH, and matplotlib. It rewrites the marked tables of
README.md and docs/performance.md, and the plots in docs/images.
"""

import argparse
import platform
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import failover
import memory
import pages
import plots
from generators import Generator, OneConnection, Ringload, ValkeyBenchmark
from main import USUAL_PEERS
from measure import sample
from results import CLUSTERS, KINDS, Results
from rows import ROWS, Command, GetSet, LongCommand, Row
from servers import CPUS, Failure, Kind, Running, Server, started

ROOT = Path(__file__).resolve().parents[3]
SAVED = ROOT / "target/compare/results.json"
ROUNDS = 3
SECONDS = 0.5
WARMUP_SECONDS = 0.1
MEMCACHED, VALKEY = USUAL_PEERS


def output(*words: str) -> str:
    return subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=True).stdout.strip()


def version(program: str) -> str:
    return str(re.findall(r"\d+\.\d+\.\d+", output(program, "--version"))[0])


def describe_run() -> Results:
    for program in ("memcached", "valkey-server", "valkey-benchmark"):
        if not shutil.which(program):
            raise Failure(f"{program} is not on the PATH")
    if output("git", "status", "--porcelain", "--", ":!*.md", ":!docs"):
        raise Failure("commit your changes first: the figures name their commit")
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return Results(
        commit=output("git", "rev-parse", "--short=8", "HEAD"),
        machine=f"{len(CPUS)} CPUs ({' '.join(models[0].split()) if models else platform.machine()})",
        kernel=".".join(platform.release().split(".")[:2]),
        valkey=version("valkey-server"),
        memcached=version("memcached"),
    )


def entrants(binary: str, row: Row) -> dict[str, Server]:
    """Those whose name ends with "text" speak memcached's protocol."""
    default = Server("ringlane", Kind.RINGLANE, binary)
    pinned = Server("ringlane", Kind.RINGLANE, f"{binary} --consolidate off")
    servers = {"default": default, "valkey": VALKEY, "pinned": pinned}
    if isinstance(row.load, GetSet):
        servers |= {"default text": default, "memcached text": MEMCACHED, "pinned text": pinned}
    return servers


def generator(ringload: str, row: Row, name: str, server: Running) -> Generator:
    if isinstance(row.load, Command):
        return ValkeyBenchmark("valkey-benchmark", server, row.layout, row.load)
    if isinstance(row.load, LongCommand):
        return OneConnection(server, row.load)
    protocol = "text" if name.endswith("text") else "redis"
    return Ringload(ringload, server, row.layout, row.load, protocol)


def measure_cpu(binary: Path, rows: list[Row], results: Results) -> None:
    """Starts each server anew in each round, and sends it all `rows`, which have one layout."""
    servers = entrants(shlex.quote(str(binary)), rows[0])
    for number in range(ROUNDS):
        for name in reversed(servers) if number % 2 else servers:
            with started(servers[name], rows[0].layout, len(CPUS)) as running:
                for row in rows:
                    load = generator(str(binary.with_name("ringload")), row, name, running)
                    load.warm_up(WARMUP_SECONDS)
                    micros = sample(load, running.pids, SECONDS).cpu
                    results.cpu.setdefault(row.name, {}).setdefault(name, []).append(micros)


def measure_all(binary: Path) -> Results:
    results = describe_run()
    ringlane = Server("ringlane", Kind.RINGLANE, shlex.quote(str(binary)))
    by_name = {row.name: row for row in ROWS}
    for kind, names in KINDS.items():
        print(kind, flush=True)
        rows = [by_name[name] for name in names]
        # A cluster takes long to form.
        for batch in [rows] if kind in CLUSTERS else [[row] for row in rows]:
            measure_cpu(binary, batch, results)
    print("Memory", flush=True)
    for cell, own, peer in memory.measure(ringlane, list(memory.TYPES)):
        results.memory.setdefault(cell.type_name, []).append(own / peer)
    for server in (ringlane, MEMCACHED):
        results.item_bytes[server.name] = memory.bytes_per_item(server)
    print("Failover", flush=True)
    for kind, layout in CLUSTERS.items():
        results.failovers[kind] = {
            event: [failover.trial(ringlane, layout, event) for _ in range(ROUNDS)]
            for event in failover.EVENTS
        }
    return results


def main() -> None:
    # Unwinding ends the servers.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--ringlane", required=True, type=Path, help="ringload is beside it")
    parser.add_argument("--again", action="store_true", help="use the results of the last run")
    options = parser.parse_args()
    if not options.again:
        measure_all(options.ringlane).save(SAVED)
    results = Results.load(SAVED)
    plots.draw_cpu(results, ROOT / "docs/images/cpu.svg")
    plots.draw_failover(results, ROOT / "docs/images/failover.svg")
    for page in ("README.md", "docs/performance.md"):
        pages.rewrite(ROOT / page, results)
    print(f"All rows are in {SAVED}")


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError) as error:
        sys.exit(str(error))

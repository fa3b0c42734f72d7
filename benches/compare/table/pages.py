"""Writes results into the marked places of a Markdown page."""

import re
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from statistics import geometric_mean, median

from results import CLUSTERS, KINDS, MIXES, Results

WORST_ROWS = 10
THREADS = ("default", "pinned")
MARKED = re.compile(r"(<!-- published (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
LABELS = {row: label for rows in KINDS.values() for row, label in rows.items()}
ONE_NODE = [row for kind, rows in KINDS.items() if kind not in CLUSTERS for row in rows]


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [header, ["---"] * len(header), *rows])


def spread(values: Sequence[float], digits: int = 2) -> str:
    return f"{median(values):.{digits}f} [{min(values):.{digits}f}, {max(values):.{digits}f}]"


def label(row: str) -> str:
    return re.sub(r"\b[A-Z]{3,}\b(?<!TTL)", r"`\g<0>`", LABELS[row])


def worst_first(results: Results, rows: Iterable[str]) -> list[str]:
    return sorted(rows, key=lambda row: -max(results.ratio(row, it) for it in THREADS))


def against_valkey(results: Results, rows: Iterable[str]) -> str:
    return table(
        ["CPU against Valkey", "Default", "Pinned"],
        ([label(row), *(spread(results.ratios(row, it)) for it in THREADS)] for row in rows),
    )


def run(results: Results) -> str:
    return (
        f"All figures are from one run of commit {results.commit}, on {results.machine} with Linux {results.kernel},\n"
        f"against Valkey {results.valkey} and memcached {results.memcached}."
    )


def mixes(results: Results) -> str:
    pairs = {
        "Valkey": ("default", "valkey"),
        "Valkey, pinned": ("pinned", "valkey"),
        "memcached": ("default text", "memcached text"),
        "memcached, pinned": ("pinned text", "memcached text"),
    }
    return table(
        ["CPU against", *pairs],
        ([label(row), *(spread(results.ratios(row, *it)) for it in pairs.values())] for row in MIXES),
    )


def worst(results: Results) -> str:
    return against_valkey(results, worst_first(results, ONE_NODE)[:WORST_ROWS])


def clusters(results: Results) -> str:
    return against_valkey(results, (row for kind in CLUSTERS for row in KINDS[kind] if "GET" not in row))


def memory(results: Results) -> str:
    cells = [ratio for ratios in results.memory.values() for ratio in ratios]
    ours, theirs = (results.item_bytes[name] for name in ("ringlane", "memcached"))
    return (
        f"Over {len(cells)} combinations of type and size, a key takes **{geometric_mean(cells):.2f}** of Valkey's memory"
        f" in the geometric mean,\nand {max(cells):.2f} in the worst case. An item of 20 + 32 bytes with a TTL takes"
        f" {ours:.0f} bytes, against {theirs:.0f} in memcached."
    )


def failovers(results: Results) -> str:
    return table(
        ["Set-up", "Node", "Longest gap, s", "Failed requests", "Lost writes"],
        (
            [
                kind.split(",")[0],
                event.capitalize(),
                spread([it.gap for it in trials]),
                spread([it.failures for it in trials], 0),
                str(sum(it.lost_writes for it in trials)),
            ]
            for kind, events in results.failovers.items()
            for event, trials in events.items()
        ),
    )


def headline(results: Results) -> str:
    def cpu(text: str, row: str) -> list[str]:
        memcached = f"{results.ratio(row, 'default text', 'memcached text'):.2f}" if row in MIXES else ""
        return [text, *(f"{results.ratio(row, it):.2f}" for it in THREADS), memcached]

    cells = [ratio for ratios in results.memory.values() for ratio in ratios]
    item = results.item_bytes["ringlane"] / results.item_bytes["memcached"]
    losses = [worst_first(results, rows)[0] for rows in (ONE_NODE, KINDS["Sharded store"])]
    return table(
        ["", f"Valkey {results.valkey}", "The same, pinned", f"memcached {results.memcached}"],
        [
            cpu("CPU for nine reads for each write, pipelined", "9:1, 16 connections, pipeline 16"),
            cpu("The same over 50 connections without a pipeline", "9:1, 50 connections"),
            ["Memory per key: the mean of all types, and a small item", f"{geometric_mean(cells):.2f}", "", f"{item:.2f}"],
            cpu("CPU for pipelined `SET` in a store without disks, against two asynchronous replicas", "store SET -P 16"),
            cpu(f"CPU in the worst case on one node: {label(losses[0])}", losses[0]),
            cpu(f"CPU in the worst case in a cluster: {label(losses[1])}", losses[1]),
        ],
    )


PARTS: dict[str, Callable[[Results], str]] = {
    it.__name__: it for it in (run, mixes, worst, clusters, memory, failovers, headline)
}


def rewrite(page: Path, results: Results) -> None:
    page.write_text(MARKED.sub(lambda it: f"{it[1]}\n{PARTS[it[2]](results)}\n\n{it[3]}", page.read_text()))

"""Draws the plots of docs/performance.md."""

from pathlib import Path
from statistics import geometric_mean

import matplotlib
from failover import SECONDS_AFTER, SECONDS_BEFORE
from matplotlib.figure import Figure
from results import KINDS, MIXES, Results

COLOURS = {"default": "#0b6fb8", "pinned": "#d9730d"}
BIN_SECONDS = 0.05


def save(figure: Figure, path: Path) -> None:
    # Equal results give equal files, in which text stays text.
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "ringlane"}):
        figure.savefig(path, metadata={"Date": None, "Creator": None})


def draw_cpu(results: Results, path: Path) -> None:
    """A dot for each row, and a bar from 1 to the geometric mean of each kind."""
    lines = [("Nine reads for each write, against memcached", list(MIXES), " text", "memcached text")]
    lines += [(kind, list(rows), "", "valkey") for kind, rows in KINDS.items()]
    figure = Figure(figsize=(9, 6.5), layout="constrained")
    axes = figure.subplots()
    for (ours, colour), shift in zip(COLOURS.items(), (-0.19, 0.19), strict=True):
        for number, (_, rows, suffix, peer) in enumerate(lines):
            ratios = [results.ratio(row, ours + suffix, peer) for row in rows]
            name = ours.capitalize() if number == 0 else None
            axes.barh(number + shift, geometric_mean(ratios) - 1, 0.36, 1, color=colour, alpha=0.3)
            axes.plot(ratios, [number + shift] * len(rows), "o", color=colour, markersize=4, label=name)
    axes.set_xscale("log")
    ticks = [0.125, 0.25, 0.5, 1, 2, 4, 8]
    axes.set_xticks(ticks, [f"{it:g}" for it in ticks])
    axes.minorticks_off()
    axes.axvline(1, color="black", linewidth=1)
    axes.set_yticks(range(len(lines)), [line[0] for line in lines])
    axes.invert_yaxis()
    axes.grid(axis="x", alpha=0.3)
    axes.set_xlabel("CPU per request divided by the peer's: Valkey, unless stated (left of 1 is better)")
    axes.legend(loc="upper right")
    save(figure, path)


def draw_failover(results: Results, path: Path) -> None:
    """The trial with the median gap, for each event in a store."""
    events = results.failovers["Store, at the leader"]
    figure = Figure(figsize=(9, 4.5), layout="constrained")
    edges = [n * BIN_SECONDS - SECONDS_BEFORE for n in range(round((SECONDS_BEFORE + SECONDS_AFTER) / BIN_SECONDS) + 1)]
    for axes, (event, trials) in zip(figure.subplots(len(events), sharex=True, sharey=True), events.items(), strict=True):
        times = sorted(trials, key=lambda it: it.gap)[len(trials) // 2].successes
        axes.hist(times, edges, weights=[1 / BIN_SECONDS] * len(times), histtype="stepfilled", color=COLOURS["default"])
        axes.axvline(0, color="black", linewidth=1)
        axes.set_xlim(-SECONDS_BEFORE, SECONDS_AFTER)
        axes.set_title(f"The leader is {event}", loc="left", fontsize="medium")
    figure.supxlabel("Seconds since the signal", fontsize="medium")
    figure.supylabel("Acknowledged writes per second", fontsize="medium")
    save(figure, path)

"""Turns samples into lines of a Markdown table, and into JSON."""

from dataclasses import asdict, dataclass, field
from statistics import median

from measure import Sample
from rows import Target

HEADER = """\
Ratios are Ringlane's figure divided by the peer's: the median of the rounds [smallest, largest].
Pairs are Ringlane's median / the peer's. CPU, sleeps and system calls are per request.

| row | cores | peer | CPU | rate | p99 | CPU, µs | requests/s | p99, µs | sleeps | system calls \
| target |
|---|---|---|---|---|---|---|---|---|---|---|---|"""


@dataclass
class Cell:
    """One server under one load, with a sample for each round."""

    samples: list[Sample] = field(default_factory=list)
    system_calls: float | None = None
    failure: str | None = None

    def values(self, figure: str) -> list[float]:
        return [getattr(sample, figure) for sample in self.samples]


@dataclass(frozen=True)
class Comparison:
    row: str
    cores: int
    protocol: str
    peer: str
    target: Target
    ours: Cell
    theirs: Cell | None

    def failure(self) -> str | None:
        if self.ours.failure:
            return f"Ringlane: {self.ours.failure}"
        return (
            f"{self.peer}: {self.theirs.failure}" if self.theirs and self.theirs.failure else None
        )

    def ratios(self) -> dict[str, list[float]]:
        if self.failure() or not self.theirs:
            return {}
        return {
            figure: [
                ours / theirs
                for ours, theirs in zip(self.ours.values(figure), self.theirs.values(figure))
            ]
            for figure in ("cpu", "rate", "p99")
        }

    def reached(self) -> dict[str, bool]:
        return {
            figure: median(ratios) >= bound if figure == "rate" else median(ratios) <= bound
            for figure, ratios in self.ratios().items()
            if (bound := getattr(self.target, figure)) is not None
        }

    def as_json(self) -> dict[str, object]:
        return asdict(self) | {"ratios": self.ratios(), "reached": self.reached()}

    def as_markdown(self) -> str:
        columns = [self.row, str(self.cores), f"{self.peer} ({self.protocol})"]
        if failure := self.failure():
            columns += [""] * 8 + ["**FAILED** " + " ".join(failure.replace("|", " ").split())]
        else:
            columns += [*self.ratio_columns(), *self.pair_columns(), self.verdict()]
        return "| " + " | ".join(columns) + " |"

    def ratio_columns(self) -> list[str]:
        ratios = self.ratios().values()
        return [f"{median(it):.2f} [{min(it):.2f}, {max(it):.2f}]" for it in ratios] or [""] * 3

    def pair_columns(self) -> list[str]:
        cells = [self.ours, self.theirs] if self.theirs else [self.ours]
        formats = {"cpu": ".2f", "rate": ",.0f", "p99": ",.0f", "sleeps": ".3f"}
        pairs = [
            [format(median(cell.values(figure)), spec) for cell in cells]
            for figure, spec in formats.items()
        ]
        pairs.append([f"{it.system_calls:.3f}" for it in cells if it.system_calls is not None])
        return [" / ".join(pair) for pair in pairs]

    def verdict(self) -> str:
        return "; ".join(
            f"{figure} {'≥' if figure == 'rate' else '≤'} {getattr(self.target, figure):.2f} "
            + ("reached" if reached else "**missed**")
            for figure, reached in self.reached().items()
        )

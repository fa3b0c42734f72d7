"""The rows that are published, and the results of one run of them."""

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median
from typing import Self

from failover import Trial
from rows import COMMANDS, Layout

CLUSTERS = {"Store, at the leader": Layout.STORE, "Sharded store": Layout.SHARDED_STORE}
MIXES = {
    "9:1, 16 connections, pipeline 16": "16 connections, pipeline 16",
    "9:1, 50 connections": "50 connections, no pipeline",
    "9:1, one connection": "1 connection, no pipeline",
}


def piped(prefix: str, names: str) -> dict[str, str]:
    return {f"{prefix} {name} -P 16": name for name in names.split(", ")}


def family(names: str) -> dict[str, str]:
    return {f"family {name}": name for name in names.split(", ")}


def replicated(prefix: str) -> dict[str, str]:
    return {
        f"{prefix} {name} -P {depth}": f"{name} in a {prefix}{suffix}"
        for name in ("SET", "GET", "LPUSH")
        for depth, suffix in ((16, ""), (1, ", no pipeline"))
    }


# Each kind of command, with the names and labels of its rows.
KINDS = {
    "Nine reads for each write": MIXES,
    "Strings and keys": piped("command", "SET, GET, INCR")
    | piped("default", "MGET of 10, MSET of 10, DEL of 5")
    | family("APPEND, EXPIRE, COPY, SETBIT, SCAN, PUBLISH"),
    "Lists": piped("command", "LPUSH, RPOP") | family("LRANGE, LMOVE, SORT"),
    "Hashes and sets": piped("command", "HSET, SADD") | family("HGETALL, PFADD, PFCOUNT"),
    "Sorted sets": family("ZADD, ZRANGE, GEOSEARCH"),
    "Unions and intersections": family("SUNIONSTORE, ZUNIONSTORE, SINTER"),
    "Streams": piped("command", "XADD") | family("XREADGROUP, XACK"),
    "Transactions and scripts": piped("default", "MULTI of 5, MULTI with a TTL, EVAL two keys, EVAL four keys"),
    "Single commands, no pipeline": {f"command {name} -P 1": f"{name}, no pipeline" for name in COMMANDS},
    "Large values, no pipeline": {
        row: row for name in ("SET", "GET") for row in (f"{name} of 16 KB", f"{name} of 256 KB")
    },
    "100,000 keys in one command": {
        f"{name} of 100,000 keys": f"{name} of 100,000 keys" for name in ("DEL", "MGET", "MSET")
    },
    "Store, at the leader": replicated("store"),
    "Sharded store": replicated("sharded store"),
}


@dataclass
class Results:
    commit: str
    machine: str
    kernel: str
    valkey: str
    memcached: str
    # Microseconds per request in each round, by row and server.
    cpu: dict[str, dict[str, list[float]]] = field(default_factory=dict)
    # Bytes per key divided by Valkey's, for each cell of a type.
    memory: dict[str, list[float]] = field(default_factory=dict)
    item_bytes: dict[str, float] = field(default_factory=dict)
    # By set-up and event.
    failovers: dict[str, dict[str, list[Trial]]] = field(default_factory=dict)

    def ratios(self, row: str, ours: str, peer: str = "valkey") -> list[float]:
        """Our CPU divided by the peer's, in each round."""
        return [a / b for a, b in zip(self.cpu[row][ours], self.cpu[row][peer], strict=True)]

    def ratio(self, row: str, ours: str, peer: str = "valkey") -> float:
        return median(self.ratios(row, ours, peer))

    def save(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(asdict(self)) + "\n")

    @classmethod
    def load(cls, path: Path) -> Self:
        saved = json.loads(path.read_text())
        for events in saved["failovers"].values():
            for event, trials in events.items():
                events[event] = [Trial(**trial) for trial in trials]
        return cls(**saved)

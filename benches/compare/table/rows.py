"""The rows of the table: loads, where they run, and their targets."""

from dataclasses import dataclass
from enum import Enum, auto


class Layout(Enum):
    SHARED = auto()  # One server. It shares all CPUs with the generator.
    ONE_CPU = auto()  # All of its threads are on the first CPU, and the generator on the last.
    CLUSTER = auto()  # Three processes with a copy each. They share all CPUs with the generator.
    ROUTED = auto()  # A port for each core. Server and generator have half of the CPUs each.


@dataclass(frozen=True)
class GetSet:
    """Nine reads for each write of 100 bytes. Without a rate, the loop is closed."""

    connections: int = 50
    pipeline: int = 1
    rate: int | None = None


@dataclass(frozen=True)
class Command:
    """One command from 50 connections. With `keys`, each __rand_int__ takes that many values."""

    words: tuple[str, ...]
    pipeline: int
    keys: int | None = None


@dataclass(frozen=True)
class Target:
    """Bounds on Ringlane's figures divided by a peer's: most CPU, least rate, most p99."""

    cpu: float | None = None
    rate: float | None = None
    p99: float | None = None


@dataclass(frozen=True)
class Row:
    name: str
    load: GetSet | Command
    target: Target
    layout: Layout = Layout.SHARED
    # The only peer to which the target applies.
    target_peer: str | None = None
    # Replaces the target when there are more cores than CPUs.
    crowded_target: Target | None = None


AGAINST_OWN_ONE_CORE = Target(cpu=1.15)
ONE_CORE_AGAINST_BASELINE = Target(cpu=1.02)

# What `valkey-benchmark -t NAME` sends. Without -r, each uses one key.
COMMANDS = {
    "SET": ("SET", "key:__rand_int__", "xxx"),
    "GET": ("GET", "key:__rand_int__"),
    "INCR": ("INCR", "counter:__rand_int__"),
    "LPUSH": ("LPUSH", "mylist", "xxx"),
    "RPOP": ("RPOP", "mylist"),
    "SADD": ("SADD", "myset", "element:__rand_int__"),
    "HSET": ("HSET", "myhash", "element:__rand_int__", "xxx"),
    "XADD": ("XADD", "mystream", "*", "myfield", "xxx"),
}
LIMITER = (
    "EVAL",
    "local n = redis.call('incr', KEYS[1]) "
    "if n == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end return n",
    *("1", "limit:__rand_int__", "600000"),
)
TRANSFER = (
    "EVAL",
    "redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])",
    *("2", "from:__rand_int__", "to:__rand_int__"),
)


def command_rows(
    name: str,
    words: tuple[str, ...],
    cpu: tuple[float, float],
    keys: int | None = None,
    layout: Layout = Layout.SHARED,
) -> list[Row]:
    """A command without and with pipelining, and the target for each against Valkey."""
    return [
        Row(f"{name} -P {depth}", Command(words, depth, keys), Target(most), layout, "valkey")
        for depth, most in zip((1, 16), cpu, strict=True)
    ]


ROWS = [
    Row("9:1, 50 connections", GetSet(), Target(0.85, 1.0, 1.0), crowded_target=Target(0.90)),
    Row("9:1, 20,000 requests/s", GetSet(rate=20_000), Target(0.85)),
    Row("9:1, 16 connections, pipeline 16", GetSet(16, 16), Target(0.65)),
    Row("9:1, one connection", GetSet(1), Target(rate=1.1), target_peer="memcached"),
    Row("9:1, one CPU", GetSet(), Target(0.90), Layout.ONE_CPU),
    *(
        row
        for name, words in COMMANDS.items()
        for row in command_rows(f"command {name}", words, (0.85, 0.70))
    ),
    *command_rows("EVAL one key", LIMITER, (0.90, 0.90), keys=10_000),
    *command_rows("EVAL two keys", TRANSFER, (1.2, 1.2), keys=10_000),
    *(
        row
        for name in ("INCR", "LPUSH", "HSET")
        for row in command_rows(
            f"cluster {name}", COMMANDS[name], (1.2, 1.2), layout=Layout.CLUSTER
        )
    ),
    Row("routed, saturated", GetSet(64, 64), Target(cpu=1.0, rate=1.0), Layout.ROUTED),
]

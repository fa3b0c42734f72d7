"""Decides whether two replies are the same, apart from what Redis leaves undefined."""

from collections.abc import Callable
from dataclasses import dataclass

from .resp import Command, Connection, Reply, Tagged, is_a, name_of
from .words import DEADLINES_MS, MAX, MIN

UNORDERED = {"SMEMBERS", "SINTER", "SUNION", "SDIFF", "HKEYS", "HVALS", "KEYS"}
GEO_SEARCHES = {"GEOSEARCH", "GEORADIUS", "GEORADIUS_RO", "GEORADIUSBYMEMBER", "GEORADIUSBYMEMBER_RO"}
# The commands that return times, with their unit in milliseconds.
TIME_UNITS = {"TTL": 1000, "HTTL": 1000, "EXPIRETIME": 1000, "HEXPIRETIME": 1000}
TIME_UNITS |= {"PTTL": 1, "HPTTL": 1, "PEXPIRETIME": 1, "HPEXPIRETIME": 1}
TIME_FIELDS = (b"idle", b"inactive", b"seen-time", b"active-time")


@dataclass
class Exchange:
    """One command with both replies, and the connections that they came from."""

    words: Command
    expected: Reply
    actual: Reply
    valkey: Connection
    subject: Connection
    in_script: bool
    # The two servers' clocks cannot have seen the same command further apart than this.
    slack_ms: float
    # Valkey's reply to the same command on a spare server, after the given commands have run for each key.
    elsewhere: Callable[[list[str]], Reply]

    @property
    def name(self) -> str:
        return name_of(self.words)

    def has(self, *options: bytes) -> bool:
        return any(word.upper() in options for word in self.words[2:])


@dataclass(eq=False)
class Time:
    """A reading of a clock. Negative numbers are codes, and must be equal."""

    value: int
    slack: float

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Time):
            return False
        slack = min(self.slack, other.slack) if min(self.value, other.value) >= 0 else 0
        return abs(self.value - other.value) <= slack

    def __repr__(self) -> str:
        return str(self.value)


def pairs(flat: list[Reply]) -> list[Reply]:
    return [flat[index : index + 2] for index in range(0, len(flat), 2)]


def rebuild(reply: Reply, change: Callable[[Reply], Reply]) -> Reply:
    """Applies a change to every part of a reply, the inner parts first."""
    if isinstance(reply, list):
        reply = [rebuild(part, change) for part in reply]
    elif isinstance(reply, Tagged) and isinstance(reply.value, list):
        reply = Tagged(reply.kind, [rebuild(part, change) for part in reply.value])
    return change(reply)


def change_fields(reply: Reply, names: tuple[bytes, ...], change: Callable[[Reply], Reply]) -> Reply:
    """Changes the value after each of the names, in a map or a flat array at any depth."""

    def in_list(part: Reply) -> Reply:
        if not isinstance(part, list):
            return part
        return [change(value) if index % 2 and part[index - 1] in names else value for index, value in enumerate(part)]

    return rebuild(reply, in_list)


def with_times(reply: Reply, exchange: Exchange) -> Reply:
    name = exchange.name
    unit = TIME_UNITS.get(name, 1)

    def time(part: Reply) -> Reply:
        if not isinstance(part, int):
            return part
        is_given = "EXPIRETIME" in name and any(abs(part * unit - deadline) <= 1000 for deadline in DEADLINES_MS)
        # Lua rounds a large number to 53 bits.
        return Time(part, 0 if is_given else exchange.slack_ms / unit + 1 + exchange.in_script * part / 2**52)

    def pending(part: Reply) -> Reply:
        """A pending entry starts with its id, and ends with a time and a number of deliveries."""
        shape = [type(item) for item in part] if isinstance(part, list) and len(part) < 5 else []
        is_pending = shape in ([bytes, bytes, int, int], [bytes, int, int])
        return [*part[:-2], time(part[-2]), part[-1]] if is_pending else part

    if name in TIME_UNITS:
        return rebuild(reply, time)
    if name == "XPENDING" or name.startswith("XINFO"):
        return change_fields(rebuild(reply, pending), TIME_FIELDS, time)
    return reply


def normal(reply: Reply, exchange: Exchange) -> Reply:
    name = exchange.name

    def part(reply: Reply) -> Reply:
        if is_a("set", reply) or is_a("map", reply):
            return Tagged(reply.kind, sorted(reply.value, key=repr))
        # Valkey keeps the sign of a zero score in only one of its encodings.
        if name.startswith(("Z", "BZ")) and reply in (b"-0", Tagged("double", b"-0")):
            return b"0" if reply == b"-0" else Tagged("double", b"0")
        # Valkey sometimes writes 17 digits where 16 stand for the same double.
        if is_a("double", reply) and exchange.in_script and len(reply.value) > 16:
            return Tagged("double", repr(float(reply.value)).encode())
        # C leaves the conversion of 2^63 from a Lua number to an integer to the platform.
        return MAX if exchange.in_script and reply == MIN else reply

    if isinstance(reply, list):
        # In Valkey, `*` matches the empty name and `**` does not.
        if name.endswith(("SCAN", "KEYS")) and b"**" in exchange.words:
            reply = [entry for entry in reply if (entry[0] if isinstance(entry, list) else entry) != b""]
        if name in UNORDERED or (name in GEO_SEARCHES and not exchange.has(b"ASC", b"DESC")):
            reply = sorted(reply, key=repr)
        elif name == "HGETALL":
            reply = sorted(pairs(reply), key=repr)
    return with_times(rebuild(reply, part), exchange)

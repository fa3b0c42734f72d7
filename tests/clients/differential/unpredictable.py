"""Commands with more than one right reply.

A rule checks the properties of the subject's reply and gives both servers the same state again. A rule needs the state
just after its command, so that command is the last one of its transaction or script.
"""

import itertools
import math
import time
from collections.abc import Callable

from .compare import GEO_SEARCHES, Exchange, pairs
from .resp import Command, Connection, Reply, Tagged, is_a, name_of

LONGEST_SCAN = 50_000


def elements(reply: Reply) -> list[Reply]:
    if is_a("set", reply):
        return list(reply.value)
    return reply if isinstance(reply, list) else [reply]


def shape(reply: Reply) -> Reply:
    """The types and lengths of a reply, without its strings."""
    if isinstance(reply, list):
        return [shape(part) for part in reply]
    if is_a("set", reply) or is_a("double", reply):
        return reply.kind, shape(reply.value)
    return bytes if isinstance(reply, bytes) else reply


def pop(exchange: Exchange) -> None:
    """Valkey takes its members back, and gives up those of the subject instead."""
    key, ours, theirs = exchange.words[1], elements(exchange.expected), elements(exchange.actual)
    if shape(exchange.expected) != shape(exchange.actual):
        return
    if set(ours) != set(theirs):
        exchange.valkey.call("SADD", key, *ours)
        if exchange.valkey.call("SREM", key, *theirs) != len(theirs):
            return
    exchange.actual = exchange.expected


def sample(exchange: Exchange) -> None:
    """Each element exists and has its value. Only a negative count allows repeats."""
    if shape(exchange.expected) != shape(exchange.actual) or exchange.actual in (None, []):
        return
    words, found = exchange.words, elements(exchange.actual)
    if len(words) < 4:
        found = [[member] for member in found]
    elif not isinstance(found[0], list):
        found = pairs(found)
    members = [entry[0] for entry in found]
    lookup = {"SRANDMEMBER": "SMISMEMBER", "HRANDFIELD": "HMGET", "ZRANDMEMBER": "ZMSCORE"}[exchange.name]
    values = exchange.valkey.call(lookup, words[1], *members)

    def is_right(entry: list[Reply], value: Reply) -> bool:
        # A script formats a double in its own way.
        if isinstance(value, Tagged) and len(entry) == 2:
            return float(entry[1].value) == float(value.value)
        return value not in (None, 0) and entry[1:] in ([], [value])

    may_repeat = len(words) > 2 and words[2].startswith(b"-")
    if all(map(is_right, found, values)) and (may_repeat or len(set(members)) == len(members)):
        exchange.actual = exchange.expected


def random_key(exchange: Exchange) -> None:
    if isinstance(exchange.actual, bytes) and exchange.valkey.call("EXISTS", exchange.actual) == 1:
        exchange.actual = exchange.expected


def scan(exchange: Exchange) -> None:
    """Both scans run to their ends, and their results are compared as sets."""
    words = exchange.words
    at = 1 if exchange.name == "SCAN" else 2
    has_values = exchange.name in ("HSCAN", "ZSCAN") and not exchange.has(b"NOVALUES", b"NOSCORES")

    def entry(name: bytes, value: bytes) -> Reply:
        # Valkey's digits of a score depend on the encoding of the sorted set.
        return name, repr(float(value) + 0.0).encode() if exchange.name == "ZSCAN" else value

    def finish(reply: Reply, connection: Connection) -> Reply:
        found: set[Reply] = set()
        for _ in range(LONGEST_SCAN):
            if not isinstance(reply, list):
                return reply
            cursor, page = reply
            found.update(map(entry, page[::2], page[1::2]) if has_values else page)
            if cursor == b"0":
                return [list(item) if has_values else item for item in sorted(found)]
            if int(cursor) > 2**53:
                return Tagged("failure", b"a double cannot hold the cursor")
            reply = connection.call(*words[:at], cursor, *words[at + 1 :])
        return Tagged("failure", b"the scan does not end")

    exchange.expected = finish(exchange.expected, exchange.valkey)
    exchange.actual = finish(exchange.actual, exchange.subject)


def add_float(exchange: Exchange) -> None:
    """The digits beyond those of a double depend on the platform's `long double`. Valkey takes the subject's."""
    words, expected, actual = exchange.words, exchange.expected, exchange.actual
    if not (isinstance(expected, bytes) and isinstance(actual, bytes)) or max(len(expected), len(actual)) <= 16:
        return
    if expected != actual and math.isclose(float(expected), float(actual), rel_tol=1e-15, abs_tol=1e-15):
        if exchange.name == "INCRBYFLOAT":
            exchange.valkey.call("SET", words[1], actual, "KEEPTTL")
        else:
            exchange.valkey.call("HSETEX", words[1], "KEEPTTL", "FIELDS", 1, words[2], actual)
        exchange.actual = expected


def any_selection(exchange: Exchange) -> None:
    """`COUNT n ANY` returns any n matches, and a `BY` pattern without `*` the members of a set in any order."""
    if exchange.name in GEO_SEARCHES:
        applies = exchange.has(b"ANY")
    else:
        words = exchange.words
        is_unsorted = any(option.upper() == b"BY" and b"*" not in value for option, value in itertools.pairwise(words[2:]))
        applies = is_unsorted and exchange.valkey.call("TYPE", words[1]).value == b"set"
    expected, actual = exchange.expected, exchange.actual
    if applies and isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        exchange.actual = expected


RULES: dict[str, Callable[[Exchange], None]] = {
    "SPOP": pop,
    "RANDOMKEY": random_key,
    **dict.fromkeys(["SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER"], sample),
    **dict.fromkeys(["SCAN", "SSCAN", "HSCAN", "ZSCAN"], scan),
    **dict.fromkeys(["INCRBYFLOAT", "HINCRBYFLOAT"], add_float),
    **dict.fromkeys(["SORT", "SORT_RO", *GEO_SEARCHES], any_selection),
}


def ends_batch(words: Command) -> bool:
    """Whether a rule here or in intended.py needs the state just after the command."""
    return name_of(words) in RULES or name_of(words) in ("DUMP", "XINFO GROUPS", "XINFO STREAM") or b"~" in words


def with_subjects_id(words: Command, actual: Reply) -> Command:
    """Gives Valkey the id that the subject made for `XADD *`, if that id is the current time."""
    if name_of(words) != "XADD" or b"*" not in words[2:] or not isinstance(actual, bytes):
        return words
    if abs(int(actual.partition(b"-")[0]) - time.time() * 1000) > 60_000:
        return words
    at = words.index(b"*", 2)
    return (*words[:at], actual, *words[at + 1 :])

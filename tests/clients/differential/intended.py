"""The intended differences from Valkey, each with its reason. A defect does not belong here."""

import itertools
import re
from collections.abc import Callable, Sequence

from .compare import Exchange, change_fields, pairs, rebuild
from .resp import OK, Command, Reply, Tagged, is_a, name_of
from .words import DEADLINES_MS

# Keys of each type, with and without the places and groups of words.py, as commands with the key left out.
FIXTURES = [["SET 1"], ["RPUSH 1"], ["SADD 1"], ["HSET a 1"], ["ZADD 1 a"], [f"ZADD 1 p{n}" for n in range(10)]]
FIXTURES += [["XADD 1-1 a 1"], ["XADD 1-1 a 1", "XGROUP CREATE g1 0", "XGROUP CREATE g2 0"]]
INVALID_ARGUMENT = re.compile(
    rb"ERR (syntax|wrong number|unknown subcommand|Unknown command called|value is (not|out of)|[iI]nvalid|Unsupported"
    rb"|.*(numfields|numFields|FIELDS)|member .* does not exist|could not decode|.* can't be|DB index is out|timeout is"
    rb"|need numeric|COUNT must be|unsupported unit|.* cannot be negative|If you want both)",
    re.DOTALL,
)


def encodings(exchange: Exchange) -> None:
    """OBJECT ENCODING: Ringlane packs collections up to other sizes, and has its own layout of strings."""
    if exchange.name == "OBJECT ENCODING" and isinstance(exchange.expected, bytes) and isinstance(exchange.actual, bytes):
        exchange.actual = exchange.expected


def payloads(exchange: Exchange) -> None:
    """DUMP: the payload has Ringlane's own format. Each server must restore its own payload instead."""
    if exchange.name == "DUMP" and isinstance(exchange.expected, bytes) and isinstance(exchange.actual, bytes):
        assert exchange.valkey.call("RESTORE", exchange.words[1], 0, exchange.expected, "REPLACE") == OK
        exchange.expected = OK
        exchange.actual = exchange.subject.call("RESTORE", exchange.words[1], 0, exchange.actual, "REPLACE")


def radix_trees(exchange: Exchange) -> None:
    """XINFO STREAM: Ringlane's streams are not radix trees, so these two numbers have other values."""
    if exchange.name == "XINFO STREAM":
        names = (b"radix-tree-keys", b"radix-tree-nodes")
        exchange.expected = change_fields(exchange.expected, names, lambda value: type(value).__name__)
        exchange.actual = change_fields(exchange.actual, names, lambda value: type(value).__name__)


def approximate_trimming(exchange: Exchange) -> None:
    """XADD and XTRIM with `~`: Valkey removes only whole nodes of its tree. An exact trim levels both servers."""
    words = exchange.words
    if b"~" in words[3:-1] and isinstance(exchange.expected, (int, bytes)) and exchange.name in ("XADD", "XTRIM"):
        at = words.index(b"~")
        exact = ("XTRIM", words[1], words[at - 1], words[at + 1])
        rests = exchange.valkey.call(*exact), exchange.subject.call(*exact)
        if all(isinstance(number, int) for number in (exchange.expected, exchange.actual, *rests)):
            exchange.expected += rests[0]
            exchange.actual += rests[1]


def two_faults(exchange: Exchange) -> None:
    """A command with invalid arguments and a second fault, such as a wrong or missing key: either may be reported.

    Valkey must give both replies for the same command, depending on the key, or refuse it whatever the key holds.
    """
    expected, actual = exchange.expected, exchange.actual
    if not is_a("error", actual) or actual == expected:
        return
    is_about_key = actual.value.startswith((b"WRONGTYPE", b"NOGROUP"))
    if is_about_key and is_a("error", expected) and INVALID_ARGUMENT.match(expected.value):
        exchange.actual = expected
    elif is_about_key and is_a("error", expected) and expected.value.startswith((b"WRONGTYPE", b"NOGROUP")):
        # Each of several streams may have its own fault.
        keys = exchange.valkey.call("COMMAND", "GETKEYS", *exchange.words) if exchange.name == "XREADGROUP" else []
        if len(set(keys)) > 1:
            exchange.actual = expected
    elif is_about_key or INVALID_ARGUMENT.match(actual.value):
        replies = [exchange.elsewhere(fixture) for fixture in [*FIXTURES, []]]
        is_always_refused = is_a("error", expected) and all(reply == expected for reply in replies)
        if is_always_refused or (not is_about_key and actual in replies and expected in replies):
            exchange.actual = expected


def wording(exchange: Exchange) -> None:
    """Errors about invalid arguments: the code is the same, but the text may be Redis' or name another fault."""
    if is_a("error", exchange.expected) and is_a("error", exchange.actual):
        texts = exchange.expected.value, exchange.actual.value
        is_slot_first = texts[1].startswith(b"CROSSSLOT") and INVALID_ARGUMENT.match(texts[0])
        if is_slot_first or all(map(INVALID_ARGUMENT.match, texts)) or all(text.startswith(b"NOGROUP") for text in texts):
            exchange.actual = exchange.expected


def long_comparisons(exchange: Exchange) -> None:
    """LCS: each server has its own limit on the lengths."""
    replies = exchange.expected, exchange.actual
    if exchange.name == "LCS" and any(is_a("error", reply) and b" for LCS" in reply.value for reply in replies):
        exchange.actual = exchange.expected


def rounded_deadlines(exchange: Exchange) -> None:
    """HEXPIRETIME: Redis 7.4 rounds up, and Valkey to the nearest second."""
    expected, actual = exchange.expected, exchange.actual
    if exchange.name == "HEXPIRETIME" and isinstance(expected, list) and isinstance(actual, list):
        rounded_up = {(deadline + 500) // 1000: (deadline + 999) // 1000 for deadline in DEADLINES_MS}
        if len(expected) == len(actual):
            exchange.expected = [up if rounded_up.get(near) == up else near for near, up in zip(expected, actual)]


def known_lag(exchange: Exchange) -> None:
    """XINFO: a group before all entries and deletions lags by the stream's length in Redis 7.4.

    Valkey may say nil, or count the entries that were trimmed before the group read them.
    """
    if exchange.name not in ("XINFO GROUPS", "XINFO STREAM") or is_a("error", exchange.expected):
        return

    def fields(reply: Reply) -> dict[bytes, Reply]:
        entries = reply.value if is_a("map", reply) else pairs(reply) if isinstance(reply, list) else []
        return {entry[0]: entry[1] for entry in entries if len(entry) == 2 and isinstance(entry[0], bytes)}

    def numbers(entry_id: bytes) -> list[int]:
        return [int(number) for number in entry_id.split(b"-")]

    def with_lag(part: Reply) -> Reply:
        group = fields(part)
        if not {b"name", b"last-delivered-id"} <= group.keys():
            return part
        stream = fields(exchange.valkey.call("XINFO", "STREAM", exchange.words[2]))
        behind = max(numbers(group[b"last-delivered-id"]), numbers(stream[b"max-deleted-entry-id"]))
        if stream[b"length"] == 0:
            is_passed = numbers(group[b"last-delivered-id"]) < numbers(stream[b"last-generated-id"])
        else:
            is_passed = behind < numbers(stream[b"recorded-first-entry-id"])
        if not is_passed:
            return part
        group[b"lag"] = stream[b"length"]
        entries = [list(entry) for entry in group.items()]
        return Tagged("map", entries) if is_a("map", part) else [word for entry in entries for word in entry]

    exchange.expected = rebuild(exchange.expected, with_lag)


def padded_weights(exchange: Exchange) -> None:
    """SORT: Redis 7.4 accepts white space before a number. Valkey does not, so both servers drop a stored result."""
    words, is_refused = exchange.words, is_a("error", exchange.expected) and not is_a("error", exchange.actual)
    if exchange.name.startswith("SORT") and is_refused and b"converted into double" in exchange.expected.value:
        values = {option.upper(): value for option, value in itertools.pairwise(words[2:])}
        weights = exchange.valkey.call("SORT_RO", words[1], "BY", "nosort", "GET", values.get(b"BY", b"#"))
        if any(re.match(rb"\s+\d", weight or b"") for weight in weights):
            exchange.expected = exchange.actual
            if b"STORE" in values:
                exchange.valkey.call("DEL", values[b"STORE"])
                exchange.subject.call("DEL", values[b"STORE"])


def is_not_compared(words: Command, mode: str) -> bool:
    """Commands that Valkey accepts by accident, or that Ringlane executes as Redis 7.4 does."""
    name, capitals = name_of(words), [word.upper() for word in words]
    if re.fullmatch("HP?(EXPIRE.*|TTL)|HPERSIST|H[GS]ETEX", name):
        # Valkey ignores the keyword, and accepts deadlines beyond the year 10889.
        return b"FIELDS" not in capitals or any(re.fullmatch(rb"[0-9]{16,}|9007199254740", word) for word in words)
    return (
        (name == "WATCH" and mode == "multi")
        or (name in ("INCRBYFLOAT", "HINCRBYFLOAT") and bool(re.search(rb"e[0-9]{3}|0x", words[-1])))
        # Valkey ignores the keyword, words after the consumer, and the upper half of the index.
        or (name == "HGETDEL" and b"FIELDS" not in capitals)
        or (name == "XPENDING" and len(words) > 7 and capitals[3] != b"IDLE")
        or (name == "LSET" and len(words) > 2 and bool(re.fullmatch(rb"-?[0-9]{10,}", words[2])))
        or (name == "ZRANGE" and b"LIMIT" in capitals and not {b"BYSCORE", b"BYLEX"} & set(capitals))
        # The last digit of a stored distance depends on the C library.
        or (name.startswith("GEO") and b"STOREDIST" in capitals)
        # Valkey returns nothing for `+` if the last entry was deleted.
        or (name == "XREAD" and b"+" in words)
        # Valkey takes the greatest ID for `>`.
        or (name == "XREADGROUP" and b"18446744073709551615-18446744073709551615" in words)
        # A value that exceeds a limit rolls back its transaction or script.
        or (name == "SETRANGE" and mode != "plain" and len(words) > 2 and len(words[2]) > 8)
    )


def product_name(exchange: Exchange) -> None:
    """Errors: Ringlane does not call its commands Valkey commands."""
    if is_a("error", exchange.expected) and exchange.actual != exchange.expected:
        exchange.expected = Tagged("error", exchange.expected.value.replace(b"This Valkey command", b"This command"))


def after_swap(commands: Sequence[Command], call: Callable[[str], object]) -> None:
    """SWAPDB: Ringlane counts it as a change of a watched key even if that is missing in both databases."""
    if any(name_of(words) == "SWAPDB" for words in commands):
        call("UNWATCH")


def without_cached_count(words: Command) -> Command:
    """PFCOUNT: Ringlane does not write the count into the value. Valkey does not either if it gets two keys."""
    return (*words, words[1]) if name_of(words) == "PFCOUNT" and len(words) == 2 else words


RULES = [encodings, payloads, radix_trees, approximate_trimming, product_name, wording, two_faults, long_comparisons]
RULES += [rounded_deadlines, known_lag, padded_weights]

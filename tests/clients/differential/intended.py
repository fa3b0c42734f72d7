"""The intended differences from Valkey, each with its reason. A defect does not belong here."""

import re

from .compare import Exchange, change_fields
from .resp import OK, Command, Tagged, is_a, name_of

# Keys of each type, with and without the places and groups of words.py, as commands with the key left out.
FIXTURES = [["SET 1"], ["RPUSH 1"], ["SADD 1"], ["HSET a 1"], ["ZADD 1 a"], [f"ZADD 1 p{n}" for n in range(10)]]
FIXTURES += [["XADD 1-1 a 1"], ["XADD 1-1 a 1", "XGROUP CREATE g1 0", "XGROUP CREATE g2 0"]]
INVALID_ARGUMENT = re.compile(
    rb"ERR (syntax|wrong number|unknown subcommand|Unknown command called|value is (not|out of)|[iI]nvalid|Unsupported"
    rb"|.*(numfields|numFields|FIELDS)|member .* does not exist|could not decode|.* can't be|DB index is out|timeout is"
    rb"|need numeric|COUNT must be|unsupported unit)",
    re.DOTALL,
)


def encodings(exchange: Exchange) -> None:
    """OBJECT ENCODING: Ringlane packs collections up to other sizes, and has its own layout of strings."""
    if exchange.name == "OBJECT ENCODING" and isinstance(exchange.expected, bytes):
        if isinstance(exchange.actual, bytes):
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
    """A command with invalid arguments and a wrong or missing key: either fault may be reported.

    Valkey must give both replies for the same command, depending on the key.
    """
    if is_a("error", exchange.actual) and exchange.actual != exchange.expected:
        if INVALID_ARGUMENT.match(exchange.actual.value):
            replies = [exchange.elsewhere(fixture) for fixture in [*FIXTURES, []]]
            if exchange.actual in replies and exchange.expected in replies:
                exchange.actual = exchange.expected
        elif is_a("error", exchange.expected) and INVALID_ARGUMENT.match(exchange.expected.value):
            if exchange.actual.value.startswith((b"WRONGTYPE", b"NOGROUP")):
                exchange.actual = exchange.expected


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


def is_not_compared(words: Command, mode: str) -> bool:
    """Commands that Valkey accepts by accident, or that Ringlane executes as Redis 7.4 does."""
    name, capitals = name_of(words), [word.upper() for word in words]
    if re.fullmatch("HP?(EXPIRE.*|TTL)|HPERSIST|H[GS]ETEX", name):
        # Valkey ignores the keyword, and accepts deadlines beyond the year 10889.
        return b"FIELDS" not in capitals or any(re.fullmatch(rb"[0-9]{16,}|9007199254740", word) for word in words)
    return (
        (name == "WATCH" and mode == "multi")
        or (name in ("INCRBYFLOAT", "HINCRBYFLOAT") and bool(re.search(rb"e[0-9]{3}|0x", words[-1])))
        or (name == "LSET" and b"-9223372036854775808" in words)
        or (name == "ZRANGE" and b"LIMIT" in capitals and not {b"BYSCORE", b"BYLEX"} & set(capitals))
        # The last digit of a stored distance depends on the C library.
        or (name.startswith("GEO") and b"STOREDIST" in capitals)
        # Valkey returns nothing for `+` if the last entry was deleted.
        or (name == "XREAD" and b"+" in words)
        # A value that exceeds a limit rolls back its transaction or script.
        or (name == "SETRANGE" and mode != "plain" and len(words) > 2 and len(words[2]) > 8)
    )


def product_name(exchange: Exchange) -> None:
    """Errors: Ringlane does not call its commands Valkey commands."""
    if is_a("error", exchange.expected) and exchange.actual != exchange.expected:
        exchange.expected = Tagged("error", exchange.expected.value.replace(b"This Valkey command", b"This command"))


def without_cached_count(words: Command) -> Command:
    """PFCOUNT: Ringlane does not write the count into the value. Valkey does not either if it gets two keys."""
    return (*words, words[1]) if name_of(words) == "PFCOUNT" and len(words) == 2 else words


RULES = [encodings, payloads, radix_trees, approximate_trimming, product_name, wording, two_faults, long_comparisons]

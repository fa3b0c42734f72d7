"""The intended differences from Valkey, each with its reason. A defect does not belong here."""

from .compare import Exchange, change_fields
from .resp import OK, Command, Tagged, is_a, name_of

# Keys of each type, with and without the places and groups of words.py, as commands with the key left out.
FIXTURES = [["SET 1"], ["RPUSH 1"], ["SADD 1"], ["HSET a 1"], ["ZADD 1 a"], [f"ZADD 1 p{n}" for n in range(10)]]
FIXTURES += [["XADD 1-1 a 1"], ["XADD 1-1 a 1", "XGROUP CREATE g1 0", "XGROUP CREATE g2 0"]]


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


def arguments_first(exchange: Exchange) -> None:
    """Invalid arguments: Ringlane checks them before the key, and Valkey sometimes after it.

    The error must be one that Valkey gives for the same command, and no type of key may make the command valid.
    """
    if is_a("error", exchange.actual) and exchange.actual != exchange.expected:
        errors = [exchange.elsewhere(fixture) for fixture in FIXTURES]
        replies = [*errors, exchange.elsewhere([])]
        if all(is_a("error", error) for error in errors) and exchange.actual in replies:
            if exchange.actual.value.startswith(b"ERR") and exchange.expected in replies:
                exchange.actual = exchange.expected


def product_name(exchange: Exchange) -> None:
    """Errors: Ringlane does not call its commands Valkey commands."""
    if is_a("error", exchange.expected) and exchange.actual != exchange.expected:
        exchange.expected = Tagged("error", exchange.expected.value.replace(b"This Valkey command", b"This command"))


def without_cached_count(words: Command) -> Command:
    """PFCOUNT: Ringlane does not write the count into the value. Valkey does not either if it gets two keys."""
    return (*words, words[1]) if name_of(words) == "PFCOUNT" and len(words) == 2 else words


RULES = [encodings, payloads, radix_trees, approximate_trimming, arguments_first, product_name]

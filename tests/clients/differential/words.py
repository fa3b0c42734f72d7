"""The kinds of arguments, each with usual values and odd ones.

No value makes a reply depend on timing: a TTL has either passed or outlasts a round, and a timeout is short.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random

MAX, MIN = 2**63 - 1, -(2**63)
DAY_MS = 86_400_000
TODAY_MS = int(time.time()) // 86_400 * DAY_MS
# Every absolute expiry time of the test. Replies must reproduce these exactly.
DEADLINES_MS = [TODAY_MS + 3 * DAY_MS + 123, TODAY_MS + 40 * DAY_MS + 789, 4_102_444_800_500, 253_402_300_799_999]
DEADLINES_MS += [2**53 - 1, MAX]
HUGE = "h" * 600_000

Values = Sequence[object] | Callable[[Random], object]


@dataclass(frozen=True)
class Kind:
    usual: Values
    odd: Sequence[object]
    is_key: bool = False


def draw(values: Values, random: Random) -> str:
    return str(values(random) if callable(values) else random.choice(values))


def mix(*choices: tuple[float, Values]) -> Values:
    """Values from several sources, each with its weight."""
    weights, sources = zip(*choices)
    return lambda random: draw(random.choices(sources, weights)[0], random)


def between(low: int, high: int, form: str = "{}") -> Values:
    return lambda random: form.format(random.randint(low, high))


def near(*centres: float) -> Values:
    return lambda random: f"{random.choice(centres) + random.uniform(-0.05, 0.05):.6f}"


def keys(*names: str) -> Kind:
    return Kind(names, [*ANY_KEY, "", "", "k" * 300, "\xff\r\n\0 key"], is_key=True)


def entry_id(random: Random) -> str:
    return f"{random.randint(0, 12)}-{random.choice([0, 0, 0, 1])}"


ANY_KEY = ["s1", "s2", "l1", "l2", "set1", "set2", "h1", "h2", "z1", "z2", "x1", "x2", "hll1", "none"]
NO_INTEGER = ["", "x", "1.5", " 1", "+1", "01", "-0", "1e3", MAX + 1, MIN - 1]
INTEGER = [*NO_INTEGER, 0, -1, MAX, MIN, -MAX, 2**31, 2**32, -(2**31) - 1]
FLOAT = ["", "x", "nan", "inf", "-inf", "+inf", "infinity", "1e400", "-1e400", "1e-400", "1e308", "-0", " 1", "1 "]
FLOAT += ["0x10", ".5", "5.", "+1", "1e", "5e-324", str(MAX)]
TEXT = ["", "\xff\r\n\0", "007", "-0", "1.0", "1 ", MAX, MIN, MAX + 1, "w" * 65, "w" * 1100, "w" * 9000, HUGE]
ID = ["", "x", "-", "+", "$", ">", "*", "0", "0-0", "1-", "-1", "1-x", "1-*", "1-1-1", "(1-1", 2**64]
ID += [f"{2**64 - 1}-{2**64 - 1}", f"5-{2**64 - 1}", 2**64 - 1]
MEMBER = mix((6, "abcde"), (3, between(-2, 6)), (2, between(0, 300, "m{}")), (0.3, TEXT[:-1]), (0.02, [HUGE]))
QUARTERS = mix((3, between(-3, 8)), (1, lambda random: random.randint(-40, 40) / 4))

# Members of large collections. One command keeps to one style, so that each packed encoding is reached.
BULK_STYLES = [between(0, 5000), between(-(2**40), 2**40), between(0, 5000, "m{}"), between(0, 5000, "{:w>100}")]

KINDS = {
    "key": keys(*ANY_KEY),
    "string": keys("s1", "s1", "s2"),
    "list": keys("l1", "l1", "l2"),
    "set": keys("set1", "set1", "set2"),
    "hash": keys("h1", "h1", "h2"),
    "zset": keys("z1", "z1", "z2"),
    "scored": keys("z1", "z1", "z2", "z2", "set1"),
    "stream": keys("x1", "x1", "x1", "x1", "x2"),
    "hll": keys("hll1", "hll2"),
    "sortable": keys("l1", "set1", "z1"),
    # Ranges of names are only defined if all scores are equal, and the order by distance if all places differ.
    # These keys therefore get no writes from other families, and their wrong type is always a string.
    "lexset": Kind(["lex"], ["text", "none:lex"], is_key=True),
    "geoset": Kind(["geo"], ["text"], is_key=True),
    "text": Kind(["text"], ["text"], is_key=True),
    "weight": Kind(mix((1, between(-2, 6, "w:{}")), (1, ["w:a", "w:b"])), ["w:"], is_key=True),
    "record": Kind(mix((1, between(-2, 6, "r:{}")), (1, ["r:a", "r:b"])), ["r:"], is_key=True),
    "lookup": Kind(["w:*", "r:*->a"], ["r:*", "w:*->a", "r:*->", "*", "none:*"], is_key=True),
    "member": Kind(MEMBER, TEXT),
    "value": Kind(mix((4, MEMBER), (2, QUARTERS), (2, ["hello world", "ohmytext", "mynewtext", "\0\xf0\xff"])), TEXT),
    "number": Kind(between(-5, 20), INTEGER),
    "wide": Kind(mix((2, between(-300, 300)), (1, between(MIN, MAX))), INTEGER),
    "float": Kind(mix((8, QUARTERS), (1, ["0.1", "1e3", "-2.7", "1e17", "1.5e-7"])), FLOAT),
    "score": Kind(mix((12, QUARTERS), (1, ["0.1", "1e17", "1e21", "1.5e-7", "inf", "-inf"])), FLOAT),
    # Sums of these are exact, whichever order a server adds them in.
    "factor": Kind([0, 1, 1, 2, -1, 0.5], ["", "x", "nan", "inf", "-inf", "1e400"]),
    "bound": Kind(mix((3, QUARTERS), (2, between(-3, 8, "({}")), (3, ["-inf", "+inf"])), [*FLOAT, "(", "(nan", "[1"]),
    "name": Kind(["-", "-", "+", "+", "[a", "(a", "[c", "(d", "[m2", "(3", "["], ["", "a", "(", "-a", "++"]),
    "index": Kind(mix((6, between(-6, 6)), (3, [0, -1]), (1, between(-3000, 3000))), INTEGER),
    # Valkey's reply to a negative offset depends on the encoding of the sorted set.
    "skipped": Kind(mix((8, between(0, 4)), (1, between(0, 3000))), [*NO_INTEGER, MAX, 2**32]),
    "count": Kind(mix((8, between(1, 5)), (1, [0, 70, 200, 5000])), INTEGER),
    # A large negative count asks for a reply of that length.
    "sample": Kind(mix((8, between(-5, 6)), (1, [-300, 300, 20_000])), [*NO_INTEGER, MAX, MIN, 2**32]),
    "length": Kind([], [*NO_INTEGER, 0, -1, 1, 2, 9, MAX]),
    "offset": Kind(mix((9, between(0, 40)), (1, between(0, 20_000))), [*NO_INTEGER, -1, 2**32, MAX, 1_100_000]),
    "bitoffset": Kind(mix((9, between(0, 99)), (1, between(0, 99_999))), [*NO_INTEGER, -1, 2**32, MAX, 10**7, "#1"]),
    "slot": Kind(mix((2, between(0, 99)), (1, between(0, 9, "#{}"))), [*NO_INTEGER, -1, 2**32, "#", "#-1", "#9" * 9]),
    "bit": Kind("01", [*NO_INTEGER, 2, -1]),
    "width": Kind(["u1", "u4", "u8", "i8", "i5", "i16", "u31", "u63", "i64"], ["", "u64", "i65", "i0", "x8", "U8"]),
    "seconds": Kind(lambda random: int(10 ** random.uniform(4, 10)), [*NO_INTEGER, 0, -1, MAX, MIN, MAX // 1000]),
    "millis": Kind(lambda random: int(10 ** random.uniform(7, 13)), [*NO_INTEGER, 0, -1, MAX, MIN]),
    "second": Kind([deadline // 1000 for deadline in DEADLINES_MS[:-1]], [*NO_INTEGER, 0, 1, -1, MAX, MIN]),
    "millisecond": Kind(DEADLINES_MS[:-1], [*NO_INTEGER, 0, 1, -1, MAX, MIN]),
    "timeout": Kind(["0.001", "0.002"], ["", "x", "nan", "-1", "inf", "1e400", MAX]),
    "block": Kind([1, 2], [*NO_INTEGER, -1, MAX]),
    "idle": Kind([0, 0, 0, 3_600_000], [*NO_INTEGER, -1, MAX]),
    "database": Kind([1, 1, 0], [*NO_INTEGER, -1, 16, 2**31]),
    "cursor": Kind([0], ["x", "1.5", 2**64]),
    "pattern": Kind(["*", "*1", "?", "m1*", "[a-c]", "[^a]*", "*[sl]?", "*e*"], ["", "[", "\\", "\\a", "[c-a]", "**"]),
    "type": Kind(["string", "list", "set", "hash", "zset", "stream"], ["", "x", "STRING"]),
    "id": Kind(mix((6, entry_id), (1, between(0, 12))), ID),
    # The generator replaces @ with a number that grows during the round.
    "newid": Kind(mix((8, ["@-0", "@-*", "@", "@-1"]), (1, entry_id), (0.3, ["*"])), ID),
    "start": Kind(mix((4, "-"), (2, entry_id), (1, between(0, 12)), (1, between(0, 12, "({}-0"))), [*ID, "(-"]),
    "end": Kind(mix((4, "+"), (2, entry_id), (1, between(0, 12)), (1, between(0, 12, "({}-0"))), [*ID, "(+"]),
    "group": Kind(["g1"] * 5 + ["g2"], ["", "g" * 300]),
    "consumer": Kind(["c1", "c2"], ["", "c" * 300]),
    "place": Kind(between(0, 9, "p{}"), ["", "p" * 1100]),
    "longitude": Kind(near(13.4, 13.4, 14, 179.9, -179.9), ["", "x", "nan", "inf", "1e400", 181, -180.001]),
    "latitude": Kind(near(38.1, 38.1, 0, 84.9), ["", "x", "nan", "inf", "1e400", 86, -85.06]),
    "distance": Kind([1, 5, 100, 3000, 9000.5, 100_000], ["", "x", "nan", "inf", "1e400", -1, 0]),
    "unit": Kind(["km", "km", "m", "mi", "ft"], ["", "x", "KM"]),
}

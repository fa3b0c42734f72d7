"""The rows of the table: loads, where they run, and their targets."""

from dataclasses import dataclass
from enum import Enum, auto


class Layout(Enum):
    SHARED = auto()  # One server. It shares all CPUs with the generator.
    PINNED = auto()  # The same, but each core of Ringlane keeps a thread of its own.
    SYNCED = auto()  # Like SHARED, with a log that is synced before each reply.
    ONE_CPU = auto()  # All of its threads are on the first CPU, and the generator on the last.
    STORE = auto()  # Three processes with a copy each, led by the first. They share all CPUs with the generator.
    SHARDED_STORE = auto()  # The same, but each process of Ringlane leads a part of the keys.
    ROUTED = auto()  # A port for each core. Server and generator have half of the CPUs each.

    @property
    def is_cluster(self) -> bool:
        return self in (Layout.STORE, Layout.SHARDED_STORE)


@dataclass(frozen=True)
class GetSet:
    """Nine reads for each write of 100 bytes. Without a rate, the loop is closed."""

    connections: int = 50
    pipeline: int = 1
    rate: int | None = None


@dataclass(frozen=True)
class Command:
    """Commands from 50 connections, separated by ";" as for valkey-benchmark.

    With `keys`, each __rand_int__ takes that many values. __data__ has `value_bytes` bytes.
    """

    words: tuple[str, ...]
    pipeline: int
    keys: int | None = None
    # Sent three times for each key before the load, so that it finds something.
    fill: tuple[str, ...] = ()
    value_bytes: int = 3


@dataclass(frozen=True)
class LongCommand:
    """DEL, MGET or MSET of many keys that exist, from one connection."""

    name: str
    keys: int = 100_000


@dataclass(frozen=True)
class Target:
    """Bounds on Ringlane's figures divided by a peer's: most CPU, least rate, most p99."""

    cpu: float | None = None
    rate: float | None = None
    p99: float | None = None


@dataclass(frozen=True)
class Row:
    name: str
    load: GetSet | Command | LongCommand
    target: Target
    layout: Layout = Layout.SHARED
    # The only peer to which the target applies.
    target_peer: str | None = None
    # Replaces the target when there are more cores than CPUs.
    crowded_target: Target | None = None
    # The target against Ringlane with one core, if that is to be measured.
    own_target: Target | None = None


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
    ("local n = redis.call('incr', KEYS[1]) "
     "if n == 1 then redis.call('pexpire', KEYS[1], ARGV[1]) end return n"),
    *("1", "limit:__rand_int__", "600000"),
)
TRANSFER = (
    "EVAL",
    "redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])",
    *("2", "from:__rand_int__", "to:__rand_int__"),
)
CLAIM_JOB = (
    "EVAL",
    ("redis.call('incr', KEYS[1]) redis.call('zadd', KEYS[2], 1, ARGV[1]) "
     "redis.call('hset', KEYS[3], 'owner', ARGV[1]) return redis.call('get', KEYS[4])"),
    *("4", "claims:__rand_int__", "due:__rand_int__", "job:__rand_int__", "data:__rand_int__"),
    "worker",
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


KEY = "key:__rand_int__"
STRINGS = f"SET {KEY} __data__"
# A page view: a session, a few cached fragments, a rate limiter and a job.
WEB_APPLICATION = (
    f"GET session:__rand_int__ ; 2 GET {KEY} ; MGET{f' {KEY}' * 10} ; INCR limit:__rand_int__"
    " ; EXPIRE limit:__rand_int__ 60 ; SET session:__rand_int__ __data__ EX 600"
    " ; LPUSH jobs __data__ ; RPOP jobs"
)
# Each load with its fill, and the most CPU against one core when every core has a thread.
ACROSS_THREADS = {
    "SET": (STRINGS, "", 1.35),
    "GET": (f"GET {KEY}", STRINGS, 1.35),
    "LPUSH": ("LPUSH list:__rand_int__ __data__", "", 1.35),
    "LMOVE": (
        "LMOVE list:__rand_int__ list:__rand_int__ LEFT RIGHT",
        "LPUSH list:__rand_int__ a b c d",
        1.5,
    ),
    "MGET of 10": ("MGET" + f" {KEY}" * 10, STRINGS, 1.5),
    "MSET of 10": ("MSET" + f" {KEY} __data__" * 10, "", 1.5),
    "DEL of 5": ("DEL" + f" {KEY}" * 5, "", 1.5),
    "MULTI of 5": (f"MULTI ; 5 INCR {KEY} ; EXEC", "", 1.5),
    "MULTI with a TTL": (f"MULTI ; INCR {KEY} ; EXPIRE {KEY} 60 ; EXEC", "", 1.5),
    "web application": (WEB_APPLICATION, STRINGS, 1.5),
}
REPLICATED = {
    "SET": STRINGS,
    "GET": f"GET {KEY}",
    "INCR": "INCR counter:__rand_int__",
    "LPUSH": "LPUSH list:__rand_int__ __data__",
    "HSET": "HSET hash:__rand_int__ field __data__",
}
# One load for each family of commands, with its fill. Each uses 1,000 keys or elements.
FAMILIES = {
    "APPEND": ("APPEND text:__rand_int__ __data__", ""),
    "EXPIRE": (f"EXPIRE {KEY} 600", STRINGS),
    "COPY": (f"COPY {KEY} copy:__rand_int__ REPLACE", STRINGS),
    "SETBIT": ("SETBIT bits:__rand_int__ 1000 1", ""),
    "PFADD": ("PFADD visitors __rand_int__", ""),
    "PFCOUNT": ("PFCOUNT visitors", "PFADD visitors __rand_int__ a:__rand_int__ b:__rand_int__"),
    "HGETALL": ("HGETALL user:__rand_int__", "HSET user:__rand_int__ a 1 b 2 c 3 d 4 e 5"),
    "LRANGE": ("LRANGE list 0 99", "LPUSH list __data__"),
    "LMOVE": ("LMOVE list list LEFT RIGHT", "LPUSH list __data__"),
    "SUNIONSTORE": (
        "SUNIONSTORE {s}:all {s}:a {s}:b",
        "SADD {s}:a a:__rand_int__ ; SADD {s}:b b:__rand_int__",
    ),
    "SINTER": ("SINTER a b", "SADD a member:__rand_int__ ; SADD b member:__rand_int__"),
    "SORT": ("SORT numbers LIMIT 0 10", "SADD numbers __rand_int__"),
    "ZUNIONSTORE": (
        "ZUNIONSTORE {z}:all 2 {z}:a {z}:b",
        "ZADD {z}:a 1 a:__rand_int__ ; ZADD {z}:b 2 b:__rand_int__",
    ),
    "ZADD": ("ZADD scores __rand_int__ player:__rand_int__", ""),
    "ZRANGE": ("ZRANGE scores 0 9 WITHSCORES", "ZADD scores __rand_int__ player:__rand_int__"),
    "GEOSEARCH": (
        "GEOSEARCH places FROMLONLAT 13 52 BYRADIUS 1 km COUNT 10",
        "GEOADD places 13 52 place:__rand_int__",
    ),
    "XREADGROUP": (
        "XADD events * a 1 ; XREADGROUP GROUP workers w COUNT 1 STREAMS events >",
        "EVAL redis.pcall('XGROUP','CREATE',KEYS[1],'workers',0,'MKSTREAM') 1 events",
    ),
    # XCLAIM makes the entry pending again.
    "XACK": (
        "XCLAIM events workers w 0 1-1 FORCE JUSTID ; XACK events workers 1-1",
        ("EVAL redis.pcall('XADD',KEYS[1],'1-1','a',1)"
         "redis.pcall('XGROUP','CREATE',KEYS[1],'workers',0) 1 events"),
    ),
    "PUBLISH": ("PUBLISH channel __data__", ""),
    "SCAN": ("SCAN 0 COUNT 10", STRINGS),
}


def thread_rows(name: str, load: Command, own_cpu: float) -> list[Row]:
    """A load with the default settings, and with a thread for each core."""
    return [
        Row(f"{prefix} {name} -P {load.pipeline}", load, Target(1.0), layout, "valkey", None, own)
        for prefix, layout, own in (
            ("default", Layout.SHARED, Target(rate=1.0)),
            ("pinned", Layout.PINNED, Target(own_cpu)),
        )
    ]


def spelled(words: str, pipeline: int, keys: int, fill: str, value_bytes: int = 3) -> Command:
    return Command(tuple(words.split()), pipeline, keys, tuple(fill.split()), value_bytes)


ROWS = [
    Row("9:1, 50 connections", GetSet(), Target(0.85, 1.0, 1.0), crowded_target=Target(0.90)),
    Row("9:1, 20,000 requests/s", GetSet(rate=20_000), Target(0.85)),
    Row("9:1, 16 connections, pipeline 16", GetSet(16, 16), Target(0.65)),
    Row("9:1, one connection", GetSet(1), Target(rate=1.1), target_peer="memcached"),
    Row("9:1, one CPU", GetSet(), Target(0.90), Layout.ONE_CPU, own_target=Target(cpu=1.15)),
    *(
        row
        for name, words in COMMANDS.items()
        for row in command_rows(f"command {name}", words, (0.85, 0.70))
    ),
    *command_rows("EVAL one key", LIMITER, (0.90, 0.90), keys=10_000),
    *command_rows("EVAL two keys", TRANSFER, (1.2, 1.2), keys=10_000),
    *(
        row
        for name, (words, fill, own_cpu) in ACROSS_THREADS.items()
        for depth in (1, 16)
        for row in thread_rows(name, spelled(words, depth, 100_000, fill), own_cpu)
    ),
    *thread_rows("EVAL two keys", Command(TRANSFER, 16, 100_000), 2.0),
    *thread_rows("EVAL four keys", Command(CLAIM_JOB, 16, 10_000), 2.0),
    Row("pinned 9:1, 50 connections", GetSet(), Target(1.1, 1.0), Layout.PINNED, "valkey"),
    *(
        Row(
            f"{prefix}{name} of {size} KB",
            spelled(words, 1, 200, STRINGS, size * 1000),
            Target(0.9),
            layout,
        )
        for prefix, layout in (("", Layout.SHARED), ("pinned ", Layout.PINNED))
        for name, words in (("SET", STRINGS), ("GET", f"GET {KEY}"))
        for size in (16, 256)
    ),
    Row("SET with fsync always", spelled(STRINGS, 1, 100_000, ""), Target(0.9, 1.0), Layout.SYNCED),
    *(
        Row(f"{name} of 100,000 keys", LongCommand(name), Target(1.5))
        for name in ("DEL", "MGET", "MSET")
    ),
    *(
        Row(f"family {name}", spelled(words, 16, 1000, fill), Target(1.2), target_peer="valkey")
        for name, (words, fill) in FAMILIES.items()
    ),
    *(
        row
        for prefix, layout in (("store", Layout.STORE), ("sharded store", Layout.SHARDED_STORE))
        for name, words in REPLICATED.items()
        for row in command_rows(f"{prefix} {name}", tuple(words.split()), (1.2, 1.2), 100_000, layout)
    ),
    Row("routed, saturated", GetSet(64, 64), Target(cpu=1.0, rate=1.0), Layout.ROUTED),
]

"""Rounds: random lists of commands that start from an empty server, and the ways to send them."""

import re
from dataclasses import dataclass
from random import Random

from .families import templates
from .grammar import Generator
from .intended import is_not_compared
from .resp import OK, Command, Connection, Reply, Tagged, command, name_of
from .unpredictable import ends_batch

BATCHES = 60
MODES = ["plain"] * 6 + ["multi", "lua"]
LUA_WORDS = 7000
# A cluster accepts keys with different tags in these commands, outside transactions and scripts.
SPANNING = {"MGET", "MSET", "DEL", "UNLINK", "EXISTS", "TOUCH", "SINTER", "SUNION", "SDIFF", "SINTERCARD", "ZUNION"}
SPANNING |= {"ZINTER", "ZDIFF", "ZINTERCARD", "PFCOUNT", "LCS", "XREAD", "BLPOP", "BRPOP", "BZPOPMIN", "BZPOPMAX"}
# A cluster has no SWAPDB, and its WATCH may report more changes than Valkey's.
STANDALONE = {"SWAPDB", "WATCH"}
# These commands ask every node, so a cluster refuses them in a script or before a write in a transaction.
CLUSTER_WIDE = {"DBSIZE", "SCAN", "KEYS", "RANDOMKEY", "FLUSHDB", "FLUSHALL"}

# ARGV holds the protocol, then each command after its length. The table around a reply keeps a nil in its place.
SCRIPT = """
redis.setresp(tonumber(ARGV[1]))
local replies, at = {}, 2
while at <= #ARGV do
    local last = at + ARGV[at]
    replies[#replies + 1] = {redis.pcall(unpack(ARGV, at + 1, last))}
    at = last + 1
end
return replies
"""


@dataclass(frozen=True)
class Batch:
    """One plain command, one transaction or one script. `declared` holds the KEYS of a script."""

    commands: tuple[Command, ...]
    mode: str = "plain"
    node: int = 0
    declared: tuple[bytes, ...] = ()


@dataclass(frozen=True)
class Round:
    protocol: int
    batches: tuple[Batch, ...]


def send(batch: Batch, connection: Connection) -> list[Reply]:
    """One reply for each command. If the batch fails as a whole, each command gets the reason."""
    commands = batch.commands
    if batch.mode == "plain":
        return connection.pipeline(commands)
    if batch.mode == "multi":
        opened, *queued, replies = connection.pipeline([command("MULTI"), *commands, command("EXEC")])
        if opened == OK and isinstance(replies, list) and len(replies) == len(commands):
            return replies
        refusals = [reply for reply in queued if reply != Tagged("status", b"QUEUED")]
        return [Tagged("aborted", [*refusals, replies])] * len(commands)
    arguments = [word for words in commands for word in command(len(words), *words)]
    replies = connection.call("EVAL", SCRIPT, len(batch.declared), *batch.declared, connection.protocol, *arguments)
    if isinstance(replies, list) and len(replies) == len(commands):
        return [reply[0] if reply else None for reply in replies]
    return [Tagged("aborted", [replies])] * len(commands)


def keys_of(words: Command, valkey: Connection) -> list[bytes]:
    # COMMAND GETKEYS fails for a PFMERGE without sources.
    keys = list(words[1:]) if name_of(words) == "PFMERGE" else valkey.call("COMMAND", "GETKEYS", *words)
    return keys if isinstance(keys, list) else []


def fits_cluster(commands: list[Command], keys: list[bytes], mode: str) -> bool:
    name = name_of(commands[-1])
    patterns = [word for words in commands if name_of(words).startswith("SORT") for word in words if b"*" in word]
    tags = {re.sub(rb"(?s)^(\{t\}).*", rb"\1", key) for key in keys + patterns}
    # A cluster ignores an empty key in KEYS, which clients pass as a filler.
    if (mode != "plain" and name in CLUSTER_WIDE) or (mode == "lua" and b"" in keys):
        return False
    return name not in STANDALONE and (len(tags) <= 1 or (mode == "plain" and name in SPANNING))


def generate(seed: str, families: list[str], nodes: int, valkey: Connection) -> Round:
    """The same arguments always give the same round. Valkey only names the keys of each command."""
    random = Random(seed)
    tag = "{t}" if random.random() < (0.7 if nodes > 1 else 0.2) else ""
    generator = Generator(random, tag, is_large=random.random() < 0.2)
    chosen = [random.choice(families) for _ in range(random.choice([1, 1, 2, 3]))]
    creating = [template for family in chosen for template in templates(family)[0]]
    others = [template for family in chosen for template in templates(family)[1]]
    opening = iter(creating * 3)
    batches = []
    for _ in range(BATCHES):
        mode = random.choice(MODES)
        commands: list[Command] = []
        keys: list[bytes] = []
        for _ in range(1 if mode == "plain" else random.randint(1, 5)):
            template = next(opening, "") or random.choice(creating if random.random() < 0.2 else others)
            words = generator.command(template)
            if is_not_compared(words, mode):
                continue
            more = keys_of(words, valkey) if nodes > 1 or mode == "lua" else []
            if nodes > 1 and not fits_cluster([*commands, words], keys + more, mode):
                continue
            if mode == "lua" and len(words) > LUA_WORDS:
                continue
            commands.append(words)
            keys += more
            if ends_batch(words):
                break
        if nodes == 1:
            keys = keys[: random.choice([0, 1, len(keys)])]
        declared = tuple(dict.fromkeys(keys)) if mode == "lua" else ()
        if commands:
            batches.append(Batch(tuple(commands), mode, random.randrange(nodes), declared))
    if "streams" in chosen and generator.is_large:
        batches.insert(0, long_stream(random, tag))
    return Round(random.choice([2, 3]), tuple(batches))


def long_stream(random: Random, tag: str) -> Batch:
    """No single command adds many entries to a stream, so a transaction does."""
    length = random.choice([80, 300, 1200])
    ids = (f"{number * 10 // length}-{number}" for number in range(1, length))
    return Batch(tuple(command("XADD", f"{tag}x1", entry, "a", entry) for entry in ids), "multi")

"""Random writes to a source, in episodes.

An episode uses a few keys with its own prefix and then leaves them alone, so that no later write hides a difference.
"""

import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from random import Random

from differential.families import AREA, FIELDS, TRIM, TTL, templates
from differential.grammar import Generator, Group
from differential.resp import Command, Connection, Reply, command, is_a, name_of
from differential.rounds import LUA_WORDS, MODES, Batch
from differential.rounds import SCRIPT as BATCH_SCRIPT

DATABASES = [0, 0, 0, 1, 1, 9]
SHORT_TTL_MS = 400
EPISODES_AT_ONCE = 8
EPISODE_BATCHES = 24
PIPELINE_BATCHES = 10

REFERENCES = "(KEEPREF | DELREF | ACKED)"
EQUAL_PLACES = " ".join(f"13.4 38.1 p{number}" for number in range(10))
# What the families lack, because Valkey does, or because the result depends on the server. A source that does not know
# a command refuses it.
FURTHER = {
    "strings": f"""
        DELEX string [(IFEQ | IFNE) value]
        SET string value (IFEQ | IFNE) value [{TTL} | KEEPTTL]
        INCREX string [BYINT number | BYFLOAT float] [SATURATE] [UBOUND number] [{TTL} | PERSIST] [ENX]""",
    "bitmaps": "BITOP (DIFF | DIFF1 | ANDOR | ONE) string string {string}",
    "hashes": f"HPEXPIRE hash millis {FIELDS}",
    "zsets": """
        (ZUNIONSTORE | ZINTERSTORE) zset {# scored} AGGREGATE COUNT
        (ZUNIONSTORE | ZINTERSTORE) zset {# scored} WEIGHTS {= latitude}
        (ZREMRANGEBYLEX zset name name | ZRANGESTORE zset zset name name BYLEX)""",
    "geo": f"""
        GEOSEARCHSTORE zset geoset {AREA} COUNT count [ANY]
        GEOADD geoset {EQUAL_PLACES}""",
    "sort": "SORT sortable ALPHA BY lookup STORE list",
    "streams": f"""
        (XDELEX stream | XACKDEL stream group) [{REFERENCES}] IDS {{# id}}
        (XADD stream {REFERENCES} {TRIM} newid member value | XTRIM stream {TRIM} {REFERENCES})
        (XADD stream (IDMPAUTO consumer | IDMP consumer member) * member value | XCFGSET stream IDMP-MAXSIZE count)
        XIDMPRECORD stream consumer member id
        XNACK stream group (SILENT | FAIL | FATAL) IDS {{# id}} [RETRYCOUNT count] [FORCE]
        XREADGROUP GROUP group consumer [COUNT count] CLAIM idle STREAMS stream >""",
    "keys": """
        (RESTORE | RESTORE-ASKING) key (0 | millis | millisecond) payload [REPLACE] [ABSTTL]
        MIGRATE 127.0.0.1 sink key 0 5000 REPLACE
        FUNCTION (LOAD [REPLACE] library | DELETE libraryname | RESTORE libraries [REPLACE | FLUSH])
        (FCALL functionname | EVAL script | EVALSHA digest) 1 string value""",
}
# These apply to the keys of the episode, whatever its family.
GENERAL = [
    "PEXPIRE own millis",
    "PEXPIRE own millis",
    "(PERSIST own | PEXPIREAT own millisecond [GT | LT])",
    "((RENAME | RENAMENX) own own | COPY own own [DB database] [REPLACE] | MOVE own database)",
    "RESTORE own (0 | millis) payload REPLACE",
]
# Types that Ringlane lacks.
UNSUPPORTED = [
    "(RENAME array own | COPY vectors own REPLACE)",
    "(ARSET array count | ARINSERT array | ARRING array 3 | ARMSET array count) value",
    "(ARDEL array count | ARDELRANGE array 0 count | ARSEEK array count)",
    "(VADD vectors VALUES 2 1 2 place | VREM vectors place | VSETATTR vectors place 1)",
]
# A case has one of these, soon after the load. Most leave the loaded keys to be compared.
FLUSHES = ["FUNCTION FLUSH", "FLUSHALL", "FLUSHDB", "PING", "FLUSHDB ASYNC"]
SCRIPT = "return redis.call('append', KEYS[1], ARGV[1] .. math.random(9))"
LIBRARY = "#!lua name=lib{0}\nredis.register_function('f{0}', function(k, a) return redis.call('set', k[1], {1}) end)"


def write_commands(server: Connection) -> set[str]:
    """The names in a server's command table that have the flag `write`, as INFO commandstats spells them."""
    rows = [row for parent in server.call("COMMAND") for row in [parent, *parent[9]]]
    return {row[0].decode().lower() for row in rows if any(flag.value == b"write" for flag in row[2])}


def framed(batch: Batch) -> list[Command]:
    """The commands that execute a batch. The reply to the last one has the results."""
    if batch.mode == "lua":
        arguments = [word for words in batch.commands for word in command(len(words), *words)]
        return [command("EVAL", BATCH_SCRIPT, 0, 2, *arguments)]
    return [command("MULTI"), *batch.commands, command("EXEC")] if batch.mode == "multi" else list(batch.commands)


class Episode(Generator):
    """Draws commands of one or two families, with short TTLs among the long ones."""

    def __init__(self, workload: "Workload", number: int) -> None:
        random = Random(f"{workload.seed}/{number}")
        # Without a hash tag, a cluster refuses many commands with several keys.
        super().__init__(random, random.choice(["{e%d}", "{e%d}", "e%d:"]) % number, random.random() < 0.04)
        self.workload = workload
        self.database = random.choice(DATABASES)
        self.short_share = random.choice([0, 0.4, 0.8])
        self.general_share = random.choice([0, 0.15, 0.3])
        families = [workload.families[number % len(workload.families)]]
        families += random.sample(workload.families, random.choice([0, 0, 1]))
        self.creating = [text for family in families for text in templates(family)[0]]
        self.others = [text for family in families for text in templates(family)[1]]
        self.others += [text for family in families for text in FURTHER.get(family, "").strip().splitlines()]
        self.opening = iter(self.creating * 2)
        self.used = ["s1"]
        self.left = EPISODE_BATCHES

    def expand(self, node: Group | str, overrides: dict[str, str]) -> Iterator[tuple[str, str]]:
        word = self.special(node) if isinstance(node, str) else None
        if word is None:
            yield from super().expand(node, overrides)
        else:
            yield "", word

    def special(self, token: str) -> str | None:
        """The word for a token that words.py lacks, or for a TTL that is to be short."""
        random, source = self.random, self.workload.source
        match token:
            case "millis" if random.random() < self.short_share:
                return str(int(SHORT_TTL_MS ** random.random()))
            case "millisecond" if random.random() < self.short_share:
                return str(int(time.time() * 1000) + int(SHORT_TTL_MS ** random.random()))
            case "seconds" if random.random() < self.short_share / 4:
                return "1"
            case "own":
                return self.tag + random.choice([*self.used[-6:], "other"])
            case "array" | "vectors":
                return self.tag + token
            case "payload" | "libraries":
                asked = ("DUMP", self.tag + random.choice(self.used)) if token == "payload" else ("FUNCTION", "DUMP")
                return (source.call(*asked) or b"").decode("latin-1")
            case "library":
                return LIBRARY.format(random.randrange(2), random.randrange(100))
            case "libraryname" | "functionname":
                return ("lib" if token == "libraryname" else "f") + str(random.randrange(2))
        return self.workload.constants.get(token)

    def next_command(self) -> Command:
        """Mostly a write. A read may make the source delete an expired key."""
        random, workload = self.random, self.workload
        while True:
            pool = self.creating if random.random() < 0.2 else self.others
            pool = GENERAL if random.random() < self.general_share else pool
            words = self.command(next(self.opening, "") or random.choice(pool))
            name = name_of(words)
            if name not in workload.unwanted and (name in workload.wanted or random.random() < 0.1):
                break
        if len(words) > 1 and (key := words[1].decode("latin-1")).startswith(self.tag):
            self.used.append(key.removeprefix(self.tag))
        return words

    def spoil(self, parts: list[tuple[str, str]]) -> None:
        # MIGRATE must keep its address.
        if parts[0][1] != "MIGRATE":
            super().spoil(parts)

    def next_batch(self) -> Batch:
        self.left -= 1
        mode = self.random.choice(MODES)
        commands = [self.next_command() for _ in range(1 if mode == "plain" else self.random.randint(1, 5))]
        return Batch(tuple(commands), "multi" if mode == "lua" and sum(map(len, commands)) > LUA_WORDS else mode)


class Workload:
    """Writes to `source`. MIGRATE moves keys to the server on `sink_port`."""

    def __init__(self, seed: str, families: list[str], source: Connection, sink_port: int, has_swaps: bool) -> None:
        self.seed, self.families, self.source = seed, families, source
        self.random = Random(seed)
        self.wanted = {name.upper().replace("|", " ") for name in write_commands(source)}
        self.wanted |= {"FUNCTION", "FCALL", "EVAL", "EVALSHA", "PFCOUNT"}
        # A flush would hide differences, and WATCH would abort transactions.
        self.unwanted = {"FLUSHDB", "WATCH"} | (set() if has_swaps else {"SWAPDB"})
        digest = source.call("SCRIPT", "LOAD", SCRIPT).decode()
        self.constants = {"sink": str(sink_port), "script": SCRIPT, "digest": digest}
        self.episodes = [Episode(self, number) for number in range(EPISODES_AT_ONCE)]
        self.episode_count = EPISODES_AT_ONCE
        # The batches of the next pipeline, each with its prefix and its database.
        self.queued: list[tuple[str, int, Batch]] = []
        self.started = time.monotonic()
        self.modes: Counter[str] = Counter()
        # The time, the database, the mode, the words and the reply of each command that has succeeded, by prefix.
        self.history: dict[str, list[tuple[float, int, str, Command, Reply]]] = defaultdict(list)

    def write(self, batch_count: int) -> None:
        for _ in range(batch_count):
            at = self.random.randrange(EPISODES_AT_ONCE)
            self.play(self.episodes[at], self.episodes[at].next_batch())
            if not self.episodes[at].left:
                self.episodes[at] = Episode(self, self.episode_count)
                self.episode_count += 1
        self.send()

    def write_unsupported(self) -> None:
        episode = self.episodes[0]
        for template in UNSUPPORTED * 40:
            self.play(episode, Batch((episode.command(template),)))
        self.send()

    def flush(self, turn: int) -> None:
        self.play(self.episodes[0], Batch((command(*FLUSHES[turn % len(FLUSHES)].split()),)))

    def play(self, episode: Episode, batch: Batch) -> None:
        database = episode.database if episode.random.random() < 0.95 else episode.random.choice(DATABASES)
        self.queued.append((episode.tag, database, batch))
        # Valkey can hang if a long argument follows a blocked command in its pipeline.
        words = [word.upper() for word in batch.commands[0]]
        may_block = batch.mode == "plain" and (words[0].startswith((b"BL", b"BR", b"BZ")) or b"BLOCK" in words)
        if may_block or len(self.queued) >= PIPELINE_BATCHES:
            self.send()

    def send(self) -> None:
        requests = [[command("SELECT", database), *framed(batch)] for _, database, batch in self.queued]
        replies = iter(self.source.pipeline([words for request in requests for words in request]))
        seconds = time.monotonic() - self.started
        for (tag, database, batch), request in zip(self.queued, requests, strict=True):
            last = [next(replies) for _ in request][-1]
            assert not is_a("failure", last), f"the source is lost: {last}"
            own = last if batch.mode != "plain" and isinstance(last, list) else [last] * len(batch.commands)
            for words, wrapped in zip(batch.commands, own, strict=True):
                reply = wrapped[0] if batch.mode == "lua" and isinstance(wrapped, list) and wrapped else wrapped
                if not is_a("error", reply):
                    self.modes[batch.mode] += 1
                    self.history[tag].append((seconds, database, batch.mode, words, reply))
        self.queued.clear()

    def story(self, key: bytes) -> str:
        """The commands of the episode that a key belongs to."""
        rows = next((rows for tag, rows in self.history.items() if key.startswith(tag.encode())), [])
        return "".join(
            f"    {seconds:.3f} db{database} {mode:5} {b' '.join(it[:40] for it in words)!r:.200} -> {reply!r:.60}\n"
            for seconds, database, mode, words, reply in rows
        )

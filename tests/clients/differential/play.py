"""Plays a round on Valkey and on the subject, and finds their differences."""

import functools
import time
from collections.abc import Iterator
from dataclasses import replace

from . import intended, unpredictable
from .compare import Exchange, normal
from .report import Difference
from .resp import OK, Command, Connection, Reply, command, is_a, name_of
from .rounds import Batch, Round, keys_of, send

# The commands that read a whole value of each type, with the key left out.
READERS = {
    b"string": ["GET"],
    b"list": ["LRANGE 0 -1"],
    b"set": ["SMEMBERS"],
    b"hash": ["HGETALL"],
    b"zset": ["ZRANGE 0 -1 WITHSCORES"],
    b"stream": ["XRANGE - +", "XINFO STREAM FULL COUNT 0"],
}
# A server may read a clock that it updates only now and then.
CLOCK_STEP_MS = 100


class ServerLost(Exception):
    """A server cannot start another round."""


def on_key(text: str, key: bytes) -> Command:
    words = text.split()
    at = 2 if words[0] in ("XINFO", "XGROUP") else 1
    return command(*words[:at], key, *words[at:])


class Table:
    """The connections to the given ports, for one protocol. Valkey has one for each node of the subject."""

    def __init__(self, protocol: int, valkey: int, spare: int, subjects: list[int], is_valkey: bool) -> None:
        self.is_valkey = is_valkey
        self.valkeys = [Connection(valkey, protocol) for _ in subjects]
        self.subjects = [Connection(port, protocol) for port in subjects]
        self.spare = Connection(spare, protocol)
        self.started = time.monotonic()

    def play(self, round: Round, check_state: bool) -> Iterator[Difference]:
        """Yields each difference with the commands up to it. A caller that reads on gets equal states again."""
        self.reset()
        played: list[Batch] = []
        for batches in (round.batches, self.state_readers() if check_state else ()):
            for batch in batches:
                played.append(batch)
                if exchanges := self.differing(batch):
                    first = exchanges[0]
                    yield Difference(Round(round.protocol, tuple(played)), first.words, first.expected, first.actual)
                    self.level(batch)

    def reset(self) -> None:
        for connections in (self.valkeys, self.subjects):
            replies = [each.pipeline([command("UNWATCH"), command("SELECT", 0)])[1] for each in connections]
            replies.append(connections[0].call("FLUSHALL"))
            if any(reply != OK for reply in replies):
                raise ServerLost(f"{'Valkey' if connections is self.valkeys else 'the subject'} replied {replies}")
        self.started = time.monotonic()

    def differing(self, batch: Batch) -> list[Exchange]:
        valkey, subject = self.valkeys[batch.node], self.subjects[batch.node]
        for_valkey = replace(batch, commands=tuple(map(intended.without_cached_count, batch.commands)))
        actuals = send(for_valkey if self.is_valkey else batch, subject)
        mirrored = tuple(map(unpredictable.with_subjects_id, for_valkey.commands, actuals))
        expecteds = send(replace(batch, commands=mirrored), valkey)
        for connection in (valkey, subject):
            intended.after_swap(batch.commands, connection.call)
        slack_ms = (time.monotonic() - self.started) * 1000 + CLOCK_STEP_MS
        found = []
        for words, expected, actual in zip(batch.commands, expecteds, actuals):
            elsewhere = functools.partial(self.elsewhere, replace(batch, commands=(words,)))
            exchange = Exchange(words, expected, actual, valkey, subject, batch.mode == "lua", slack_ms, elsewhere)
            for rule in intended.RULES:
                rule(exchange)
            is_success = not any(is_a(kind, expected) for kind in ("error", "aborted", "failure"))
            if is_success and exchange.name in unpredictable.RULES:
                unpredictable.RULES[exchange.name](exchange)
            if exchange.expected != exchange.actual:
                exchange.expected = normal(exchange.expected, exchange)
                exchange.actual = normal(exchange.actual, exchange)
                if exchange.expected != exchange.actual:
                    found.append(exchange)
        return found

    def elsewhere(self, batch: Batch, fixture: list[str]) -> Reply:
        keys = dict.fromkeys(keys_of(batch.commands[0], self.spare))
        self.spare.pipeline([command("FLUSHALL"), *(on_key(text, key) for key in keys for text in fixture)])
        return send(batch, self.spare)[0]

    def readers(self, key: bytes) -> list[Batch]:
        """The commands that return everything about a key, according to its type in Valkey."""
        kind = self.valkeys[0].call("TYPE", key).value
        commands = [on_key(text, key) for text in ["TYPE", "PEXPIRETIME", *READERS.get(kind, [])]]
        if kind == b"hash":
            fields = sorted(self.valkeys[0].call("HKEYS", key))
            for start in range(0, len(fields), 1000):
                some = fields[start : start + 1000]
                commands.append(command("HPEXPIRETIME", key, "FIELDS", len(some), *some))
        return [Batch((words,)) for words in commands]

    def state_readers(self) -> Iterator[Batch]:
        """Each batch must run before the next one is drawn."""
        for database in (0, 1):
            yield Batch((command("SELECT", database),))
            for key in sorted(self.valkeys[0].call("KEYS", "*")):
                yield from self.readers(key)
            yield Batch((command("KEYS", "*"),))

    def level(self, batch: Batch) -> None:
        """Removes the keys that a differing batch has left unequal, so that one cause gives one difference."""
        if any(name_of(words) in ("SWAPDB", "FLUSHDB") for words in batch.commands):
            self.valkeys[0].call("FLUSHALL")
            self.subjects[0].call("FLUSHALL")
        for key in dict.fromkeys(key for words in batch.commands for key in keys_of(words, self.spare)):
            if any(self.differing(reader) for reader in self.readers(key)):
                self.valkeys[0].call("DEL", key)
                self.subjects[0].call("DEL", key)

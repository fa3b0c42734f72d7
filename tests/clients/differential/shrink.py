"""Reduces a round to the few commands that a difference needs."""

import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import TypeVar

from .report import Difference
from .resp import Command
from .rounds import Batch, Round

T = TypeVar("T")
# Shorter commands keep their words, because a shifted number could become a short TTL or an endless timeout.
LONG_COMMAND = 40


def without_parts(items: tuple[T, ...], smallest: int = 1) -> Iterator[tuple[T, ...]]:
    """The items without one slice each, from all of them down to `smallest`."""
    size = smallest
    while size < len(items):
        size *= 2
    while size >= smallest:
        for start in range(0, len(items), size):
            yield items[:start] + items[start + size :]
        size //= 2


def simpler_commands(words: Command) -> Iterator[Command]:
    if len(words) > LONG_COMMAND:
        # Slices of six words keep pairs and triples whole. A sixteenth is the finest cut that is worth its time.
        for rest in without_parts(words[8:], 6 * max(1, len(words) // 96)):
            yield words[:8] + rest
    if any(len(word) > 1000 for word in words):
        yield tuple(word[:70] for word in words)


def simpler_batches(batch: Batch) -> Iterator[tuple[Batch, ...]]:
    commands = batch.commands
    if batch.mode != "plain":
        yield tuple(Batch((words,), node=batch.node) for words in commands)
    for rest in without_parts(commands, max(1, len(commands) // 16)):
        if rest:
            yield (replace(batch, commands=rest),)
    for index, words in enumerate(commands):
        for simpler in simpler_commands(words):
            yield (replace(batch, commands=(*commands[:index], simpler, *commands[index + 1 :])),)


def simpler_rounds(round: Round) -> Iterator[Round]:
    batches = round.batches
    for rest in without_parts(batches[:-1]):
        yield replace(round, batches=(*rest, batches[-1]))
    for index, batch in enumerate(batches):
        for simpler in simpler_batches(batch):
            yield replace(round, batches=(*batches[:index], *simpler, *batches[index + 1 :]))
    if any(batch.node for batch in batches):
        yield replace(round, batches=tuple(replace(batch, node=0) for batch in batches))
    if round.protocol == 3:
        yield replace(round, protocol=2)


def shrink(difference: Difference, play: Callable[[Round], Iterator[Difference]], seconds: float) -> Difference:
    """The smallest case with the same signature that the time allows."""
    deadline = time.monotonic() + seconds
    signature = difference.signature
    candidates, tried = simpler_rounds(difference.round), set()
    while time.monotonic() < deadline and (round := next(candidates, None)):
        if round not in tried:
            tried.add(round)
            if smaller := next((found for found in play(round) if found.signature == signature), None):
                difference, candidates = smaller, simpler_rounds(smaller.round)
    return difference

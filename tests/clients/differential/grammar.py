"""Turns a template into a random command.

    word        a value of that kind, if words.py has one; otherwise the word itself
    ( a | b )   one alternative
    [ a | b ]   one alternative, or nothing
    { a }       one to four repeats
    {! a }      the same, but hundreds or thousands in some commands of a large round
    {# a }      the same as { a }, after the number of repeats
    {= a }      as many repeats as the previous group had
"""

import functools
import re
from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

from .resp import Command, command
from .words import BULK_STYLES, KINDS, draw

ODD_SHARE = 0.15
BULK_SHARE = 0.2
BULK_SIZES = [70, 130, 130, 300, 520, 520, 1500, 3000]
RARE_BULK_SIZE = 20_000
# No number is among these, because a stray number could become a short TTL or an endless timeout.
STRAY_WORDS = ["bogus", "", "NX", "COUNT", "WITHSCORES", "LIMIT"]


@dataclass(frozen=True)
class Group:
    bracket: str
    alternatives: list[list["Group | str"]]


@functools.cache
def parse(template: str) -> Group:
    def group(bracket: str, tokens: Iterator[str]) -> Group:
        alternatives: list[list[Group | str]] = [[]]
        for token in tokens:
            if token in ")]}":
                break
            if token == "|":
                alternatives.append([])
            else:
                alternatives[-1].append(group(token, tokens) if token[0] in "([{" else token)
        return Group(bracket, alternatives)

    return group("(", iter(re.findall(r"\{[!#=]?|[][()|}]|[^][()|{}\s]+", template)))


class Generator:
    """Makes the commands of one round. Every key but the empty one starts with `tag`."""

    def __init__(self, random: Random, tag: str, is_large: bool) -> None:
        self.random = random
        self.tag = tag
        self.is_large = is_large
        self.repeats = 1
        self.entries = 1

    def command(self, template: str) -> Command:
        parts = list(self.expand(parse(template), {}))
        if self.random.random() < ODD_SHARE:
            self.spoil(parts)
        return command(*(self.tag + word if word and kind in KINDS and KINDS[kind].is_key else word
                         for kind, word in parts))

    def expand(self, node: Group | str, overrides: dict[str, str]) -> Iterator[tuple[str, str]]:
        """Yields each word with the token that it came from."""
        random = self.random
        if node == "newid":
            self.entries += random.choice([0, 1, 1, 1])
            yield "newid", draw(KINDS["newid"].usual, random).replace("@", str(self.entries))
            return
        if isinstance(node, str):
            yield node, overrides.get(node) or (draw(KINDS[node].usual, random) if node in KINDS else node)
            return
        repeats, style = 1, None
        if node.bracket == "[":
            repeats = int(random.random() < 0.4)
        elif node.bracket == "{=":
            repeats = self.repeats
        elif node.bracket == "{!" and self.is_large and random.random() < BULK_SHARE:
            repeats = RARE_BULK_SIZE if random.random() < 0.02 else random.choice(BULK_SIZES)
            style = random.choice(BULK_STYLES)
        elif node.bracket != "(":
            repeats = self.repeats = random.choice([1, 1, 2, 2, 3, 4])
        if node.bracket == "{#":
            yield "length", str(repeats)
        for number in range(repeats):
            if style:
                member = draw(style, random)
                overrides = {"member": member, "value": member, "place": f"p{member}", "id": f"{number}-0"}
            for child in random.choice(node.alternatives):
                yield from self.expand(child, overrides)

    def spoil(self, parts: list[tuple[str, str]]) -> None:
        """Makes one thing odd: a value, an option, the number of words, or their case."""
        random = self.random
        chance = random.random()
        if chance < 0.1 or len(parts) == 1:
            parts.append(("", random.choice(STRAY_WORDS)))
        elif chance < 0.2:
            del parts[random.choice([len(parts) - 1, random.randrange(1, len(parts))]):]
        elif chance < 0.25:
            parts[:] = [(kind, word if kind in KINDS else word.lower()) for kind, word in parts]
        else:
            index = random.randrange(1, len(parts))
            kind = parts[index][0]
            parts[index] = kind, draw(KINDS[kind].odd if kind in KINDS else STRAY_WORDS[:2], random)

"""Classifies a difference and prints it."""

import re
from dataclasses import dataclass

from .resp import Command, Reply, Tagged, is_a, name_of
from .rounds import Round

SHOWN_PARTS = 24


def show(reply: Reply) -> str:
    if isinstance(reply, bytes):
        text = repr(reply[:40])[2:-1]
        if len(reply) > 40:
            return f'"{text[:12]}..."({len(reply)} bytes)'
        return text if re.fullmatch(r"[!-~]+", text) else f'"{text}"'
    if isinstance(reply, list):
        return f"[{show_all(reply)}]"
    if isinstance(reply, Tagged):
        value = show_all(reply.value) if isinstance(reply.value, list) else repr(reply.value[:200])[2:-1]
        return f"({reply.kind}: {value})"
    return "(nil)" if reply is None else f":{reply}"


def show_all(parts: list[Reply] | Command) -> str:
    more = f" ...({len(parts)} in all)" if len(parts) > SHOWN_PARTS else ""
    return " ".join(map(show, parts[:SHOWN_PARTS])) + more


def first_unequal(expected: Reply, actual: Reply) -> tuple[Reply, Reply]:
    """The innermost parts that hold the first difference."""
    ours, theirs = expected, actual
    if isinstance(ours, Tagged) and isinstance(theirs, Tagged) and ours.kind == theirs.kind:
        ours, theirs = ours.value, theirs.value
    if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        return next(first_unequal(one, other) for one, other in zip(ours, theirs) if one != other)
    return expected, actual


def kind_of(reply: Reply) -> str:
    """The type of a reply. For an error, also the start of its text without names and numbers."""
    if not isinstance(reply, Tagged):
        return type(reply).__name__
    if reply.kind == "aborted":
        return " ".join(map(kind_of, reply.value))
    if reply.kind in ("error", "failure"):
        return re.sub(rb"(?s)['\"].*|[-\d]+", b"", reply.value)[:40].decode("latin-1")
    return reply.kind


@dataclass(frozen=True)
class Difference:
    """A command of the round's last batch, with its two replies."""

    round: Round
    words: Command
    expected: Reply
    actual: Reply

    @property
    def signature(self) -> tuple[str, str, str]:
        """Differences with one signature count as the same."""
        if is_a("aborted", self.actual):
            return self.round.batches[-1].mode, "", kind_of(self.actual)
        expected, actual = first_unequal(self.expected, self.actual)
        if (is_a("error", actual) or is_a("failure", actual)) and not is_a("error", expected):
            # One refusal is one difference, whichever data Valkey returned instead.
            expected = None
        return name_of(self.words), kind_of(expected), kind_of(actual)

    def __str__(self) -> str:
        lines = []
        for batch in self.round.batches:
            commands = [show_all(words) for words in batch.commands]
            if len(commands) > SHOWN_PARTS:
                commands[SHOWN_PARTS - 1 : -1] = [f"...({len(commands)} commands in all)"]
            if batch.mode == "multi":
                commands = ["MULTI", *commands, "EXEC"]
            elif batch.mode == "lua":
                commands = [f"script with KEYS [{show_all(batch.declared)}]", *commands]
            lines.append(f"  node {batch.node}> {'; '.join(commands)}")
        if len(self.round.batches[-1].commands) > 1 and not is_a("aborted", self.actual):
            lines.append(f"  differs: {show_all(self.words)}")
        lines += [f"  Valkey:  {show(self.expected)}", f"  subject: {show(self.actual)}"]
        expected, actual = first_unequal(self.expected, self.actual)
        if expected is not self.expected:
            lines.append(f"  first at: {show(expected)} against {show(actual)}")
        return "\n".join(lines)

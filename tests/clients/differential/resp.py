"""A minimal client for RESP2 and RESP3 that keeps every distinction of the wire format."""

import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

Command = tuple[bytes, ...]
# A bulk string is bytes, an integer an int, an array a list and a null None. Any other type is Tagged.
Reply = Any

TIMEOUT_SECONDS = 10
LINES = {b"+": "status", b"-": "error", b",": "double", b"#": "boolean", b"(": "big number"}


@dataclass(frozen=True)
class Tagged:
    """A reply with the name of its type. The value of a map is a list of [key, value] lists."""

    kind: str
    value: Any


OK = Tagged("status", b"OK")
NULL_ARRAY = Tagged("null array", b"")


def is_a(kind: str, reply: Reply) -> bool:
    return isinstance(reply, Tagged) and reply.kind == kind


def command(*words: bytes | str | int) -> Command:
    return tuple(word if isinstance(word, bytes) else str(word).encode("latin-1") for word in words)


def name_of(words: Command) -> str:
    """The name in upper case, with the subcommand."""
    length = 2 if words[0].upper() in (b"XINFO", b"XGROUP", b"OBJECT") else 1
    return b" ".join(words[:length]).upper().decode("latin-1")


class Connection:
    """A connection to 127.0.0.1 that opens on demand, also after a failure."""

    def __init__(self, port: int, protocol: int = 2) -> None:
        self.port = port
        self.protocol = protocol
        self.socket: socket.socket | None = None

    def call(self, *words: bytes | str | int) -> Reply:
        return self.pipeline([command(*words)])[0]

    def pipeline(self, commands: Sequence[Command]) -> list[Reply]:
        """One reply for each command. A timeout or a closed connection becomes a reply of the kind `failure`."""
        parts = []
        for words in commands:
            parts.append(b"*%d\r\n" % len(words))
            parts += [b"$%d\r\n%b\r\n" % (len(word), word) for word in words]
        try:
            (self.socket or self.open()).sendall(b"".join(parts))
            return [self.read() for _ in commands]
        except (OSError, ValueError) as error:
            self.close()
            return [Tagged("failure", str(error).encode())] * len(commands)

    def open(self) -> socket.socket:
        self.socket = socket.create_connection(("127.0.0.1", self.port), TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb", 1 << 16)
        self.socket.sendall(b"*2\r\n$5\r\nHELLO\r\n$1\r\n%d\r\n" % self.protocol)
        self.read()
        return self.socket

    def close(self) -> None:
        if self.socket:
            self.input.close()
            self.socket.close()
            self.socket = None

    def read(self) -> Reply:
        line = self.input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        marker, rest = line[:1], line[1:-2]
        if marker == b"$":
            return None if rest == b"-1" else self.input.read(int(rest) + 2)[:-2]
        if marker == b"*":
            return NULL_ARRAY if rest == b"-1" else [self.read() for _ in range(int(rest))]
        if marker == b":":
            return int(rest)
        if marker == b"_":
            return None
        if marker == b"%":
            return Tagged("map", [[self.read(), self.read()] for _ in range(int(rest))])
        if marker == b"~":
            return Tagged("set", [self.read() for _ in range(int(rest))])
        if marker == b"=":
            return Tagged("verbatim", self.input.read(int(rest) + 2)[:-2])
        if marker in LINES:
            return Tagged(LINES[marker], rest)
        raise ValueError(f"the reply is not RESP: {line[:40]!r}")

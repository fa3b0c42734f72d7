"""Reads all data of a server with ordinary commands, in a form that is the same for equal data."""

from differential.play import READERS, on_key
from differential.resp import OK, Connection, Reply, command, is_a

from .workload import DATABASES

# A database and a key.
Name = tuple[int, bytes]
# The aspects of a key, such as its value and its deadline.
Aspects = dict[str, Reply]

# The database under which libraries of functions are listed.
LIBRARIES = -1
# A key is loaded with its remaining TTL, so its deadline moves by the time that it is under way.
DEADLINE_SLACK_MS = 5000
# For that reason the last minute that has a number is not used.
DEADLINE_MAX = 2**63 - 1 - 60_000
# Only Valkey stores a later one. This is in the year 10889.
FIELD_DEADLINE_MAX = 2**48 - 1
# Minor aspects of a consumer group.
DETAILS = ("consumers of", "deliveries in", "entries read")


def fields(reply: list[Reply]) -> dict[bytes, Reply]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def stream_aspects(reply: list[Reply]) -> Aspects:
    stream = fields(reply)
    aspects = {name: stream[name.encode()] for name in ("last-generated-id", "max-deleted-entry-id", "entries-added")}
    for group in map(fields, stream[b"groups"]):
        name = group[b"name"][:20]
        aspects[f"last id of {name}"] = group[b"last-delivered-id"]
        aspects[f"entries read by {name}"] = group[b"entries-read"]
        aspects[f"pending in {name}"] = [row[:2] for row in group[b"pending"]]
        aspects[f"deliveries in {name}"] = [row[3] for row in group[b"pending"]]
        aspects[f"consumers of {name}"] = [fields(consumer)[b"name"] for consumer in group[b"consumers"]]
    return aspects


def aspects_of(kind: bytes, replies: list[Reply]) -> Aspects:
    """`replies` are those to the READERS of the type."""
    value = replies[0] if replies else None
    match kind:
        case b"string" if value.startswith(b"HYLL"):
            # These bytes of a HyperLogLog are a cache of its count.
            value = value[:8] + value[16:]
        case b"set":
            value = sorted(value)
        case b"hash":
            value = sorted(fields(value).items())
        case b"zset":
            value = [(member, float(score)) for member, score in fields(value).items()]
        case b"stream":
            return {"value": value, **stream_aspects(replies[1])}
    return {"value": value}


def read_database(server: Connection, database: int, has_field_ttls: bool) -> dict[Name, Aspects]:
    assert server.call("SELECT", database) == OK
    keys = server.call("KEYS", "*")
    kinds = [reply.value for reply in server.pipeline([command("TYPE", key) for key in keys])]
    # A server may list a key that has just lost its last field.
    kinds_by_key = {key: kind for key, kind in zip(keys, kinds, strict=True) if kind != b"none"}
    readers = {key: ["PEXPIRETIME", *READERS.get(kind, [])] for key, kind in kinds_by_key.items()}
    replies = iter(server.pipeline([on_key(text, key) for key, texts in readers.items() for text in texts]))
    found = {}
    for key, kind in kinds_by_key.items():
        deadline, *rest = own = [next(replies) for _ in readers[key]]
        assert not any(is_a("error", reply) or is_a("failure", reply) for reply in own), (key, own)
        aspects = {"type": kind, "deadline": min(deadline, DEADLINE_MAX), **aspects_of(kind, rest)}
        if kind == b"hash" and not aspects["value"]:
            continue
        if kind == b"hash" and has_field_ttls:
            names = [name for name, _ in aspects["value"]]
            deadlines = server.call("HPEXPIRETIME", key, "FIELDS", len(names), *names)
            aspects["field deadlines"] = [min(deadline, FIELD_DEADLINE_MAX) for deadline in deadlines]
        found[database, key] = aspects
    return found


def read(port: int, has_field_ttls: bool) -> dict[Name, Aspects]:
    server = Connection(port)
    found: dict[Name, Aspects] = {}
    for library in map(fields, server.call("FUNCTION", "LIST", "WITHCODE")):
        found[LIBRARIES, library[b"library_name"]] = {"type": b"library", "value": library[b"library_code"]}
    for database in sorted(set(DATABASES)):
        found |= read_database(server, database, has_field_ttls)
    server.close()
    return found


def is_equal(aspect: str, one: Reply, other: Reply) -> bool:
    if aspect == "deadline" and min(one or 0, other or 0) > 0:
        return bool(abs(one - other) <= DEADLINE_SLACK_MS)
    return bool(one == other)


def differing(peer: Aspects, twin: Aspects, node: Aspects) -> list[str]:
    """The aspects in which the node differs from `peer`. `twin` is the peer's real replica, or its primary.

    A primary does not replicate all DETAILS, nor the padding that a failed BITFIELD adds to a string. Where the two
    real servers disagree about those, the node has whatever it last copied.
    """
    is_string = b"string" in (peer.get("type"), twin.get("type"))
    return [
        aspect
        for aspect in {**peer, **node}
        if not is_equal(aspect, peer.get(aspect), node.get(aspect))
        and (is_equal(aspect, peer.get(aspect), twin.get(aspect)) or not (is_string or aspect.startswith(DETAILS)))
    ]

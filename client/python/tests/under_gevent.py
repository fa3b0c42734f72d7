"""Uses a client from greenlets. The arguments are its URL, and `before` to create it before gevent's patch."""

import os
import sys

import gevent
import pytest
from gevent import monkey
from gevent.event import Event
from ringlane import TEXT, Client, errors

early = Client(sys.argv[1]) if sys.argv[2] == "before" else None
monkey.patch_all(ssl=False)
cache = early or Client(sys.argv[1])
texts, started = cache.with_serializer(TEXT), Event()


def query() -> bytes:
    gevent.sleep(0.01)
    return b"%d" % cache.incr("loads")


def pop() -> object:
    try:
        return texts.command("BLPOP", "jobs", 0, timeout=3600)
    except errors.ClosedError:
        return "closed"


def hang() -> None:
    started.set()
    Event().wait()


# Callers share a load. With this lease, one that blocks the thread blocks it for good.
callers = [gevent.spawn(cache.get_or_load, "a", query, 60, lease=3600) for _ in range(20)]
assert [caller.get() for caller in callers] == [b"1"] * 20
pytest.raises(ZeroDivisionError, cache.get_or_load, "b", lambda: 1 / 0, 60)

# A killed loader releases its lease.
leader = gevent.spawn(cache.get_or_load, "b", hang, 60, lease=3600)
started.wait()
follower = gevent.spawn(cache.get_or_load, "b", query, 60)
leader.kill()
assert follower.get() == b"2"

# A blocking command lets other greenlets run, and stays with the parent after a fork.
popper = gevent.spawn(pop)
assert texts.get_many(["a", "b"]) == {"a": "1", "b": "2"} and cache.get_many([]) == {}
if (child := os.fork()) == 0:
    os._exit(0 if popper.get() == "closed" and cache.get("a") == b"1" else 1)
assert os.waitpid(child, 0)[1] == 0 and not popper.ready()

assert gevent.get_hub().threadpool.apply(cache.get, ["a"]) == cache.get("a") == b"1"

# Closing lets running calls end.
cache.close()
Client(sys.argv[1]).command("RPUSH", "jobs", "x")
assert popper.get() == [b"jobs", b"x"]
pytest.raises(errors.ClosedError, texts.ping)

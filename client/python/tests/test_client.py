import asyncio
import inspect
import math
import multiprocessing
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from harness import Server
from nodes import cluster, until
from ringlane import JSON, AsyncClient, Client, errors


class Awaited:
    """Runs each call of an AsyncClient to its end."""

    def __init__(self, client, loop):
        self.client, self.loop = client, loop

    def __getattr__(self, name):
        def call(*arguments, **options):
            result = getattr(self.client, name)(*arguments, **options)
            if inspect.iscoroutine(result):
                return self.loop.run_until_complete(result)
            return Awaited(result, self.loop)

        return call


@pytest.fixture(params=["blocking", "asyncio"])
def connect(request):
    loop = asyncio.new_event_loop()
    yield Client if request.param == "blocking" else lambda url, **config: Awaited(AsyncClient(url, **config), loop)
    loop.close()


def test_commands(connect, url):
    cache = connect(url)
    cache.set("a", "x", ttl=100)
    assert (cache.get("a"), cache.get(b"b"), cache.ttl("b")) == (b"x", None, None)
    assert cache.append("a", "z") and cache.prepend("a", "w") and not cache.add("a", "")
    item = cache.get_item("a")
    assert item.value == b"wxz" and 90 < item.ttl <= 101
    assert [cache.cas(key, "y", item.version) for key in "aab"] == [True, False, None]
    assert cache.expire("a", 5) and cache.persist("a") and cache.ttl("a") == math.inf
    assert cache.get_and_delete("a") == b"y" and not cache.exists("a") and not cache.replace("a", "")
    assert (cache.incr("n", 5), cache.decr("n", 9)) == (5, 0)
    values = cache.with_serializer(JSON)
    values.set_many({"c": None, "d": [1]})
    assert values.get_many(["c", "d", "e"]) == {"c": None, "d": [1]}
    results = cache.pipeline().incr("d").get("n").command("SADD", "s", 1).execute(raise_on_error=False)
    assert isinstance(results[0], errors.NotNumericError) and results[1:] == [b"0", 1]
    assert (cache.delete_many(["c", "e"]), cache.get_many([])) == (1, {})
    assert cache.stats() and len(cache.nodes()) == 1
    pytest.raises(errors.ConversionError, cache.set, "a", object())
    pytest.raises(errors.InvalidError, cache.set, "a", "", ttl=-1)
    pytest.raises(errors.CommandError, cache.command, "NOSUCH")
    pytest.raises(TypeError, cache.get, "a", colour=1)
    cache.close()
    pytest.raises(errors.ClosedError, cache.ping)


@pytest.mark.parametrize("codec", ["lz4", "zstd"])
def test_compression_and_near_cache(connect, url, codec):
    cache = connect(url, compression=codec, near_cache={"reads_per_second": 0})
    cache.set("a", b"x" * 99_999)
    assert [cache.get("a") for _ in range(5)] == [b"x" * 99_999] * 5
    assert cache.counters().near_hits > 0 and cache.counters().bytes_sent < 9999
    Client(url).set("a", "new")
    until(lambda: cache.get("a") == b"new", 10, "an invalidation")


def test_tls_and_login(connect, binary, tmp_path):
    pem, key = tmp_path / "cert", tmp_path / "key"
    words = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost"
    words += " -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE"
    subprocess.run([*words.split(), "-out", pem, "-keyout", key], check=True, capture_output=True)
    flags = ["--tls", "--tls-cert", str(pem), "--tls-key", str(key), "--requirepass", "secret"]
    node = Server(binary, 64, 1, "1m", *flags)
    try:
        url, value = f"ringlanes://{node.address}".replace("127.0.0.1", "localhost"), os.urandom(900_000)
        cache = connect(url, password="secret", tls_ca_file=pem)
        cache.set_many(dict.fromkeys("abcdefgh", value))
        assert cache.get("h") == value
        pytest.raises(errors.UnauthenticatedError, connect(url, password="wrong", tls_ca_file=pem).get, "a")
    finally:
        node.process.kill()
        node.process.wait()


def test_loads(connect, url):
    cache = connect(url, serializer=JSON)
    pytest.raises(ZeroDivisionError, cache.get_or_load, "a", lambda: 1 / 0, 60)
    assert [cache.get_or_load("a", lambda n=n: n, 60) for n in (1, 2)] == [1, 1]
    assert cache.get_or_load_many(["a", "b", "c"], lambda keys: {"b": keys}, 60, absent_ttl=60) == {
        "a": 1, "b": ["b", "c"],
    }
    assert cache.get_or_load("c", lambda: 3, 60) is None
    cache.mark_stale("a")
    assert cache.get_or_load("a", lambda: 1 / 0, 60, stale_if_error=60) == 1


def test_a_loader_that_outlasts_its_lease_is_cached(url: str) -> None:
    async def slow() -> bytes:
        await asyncio.sleep(2)
        return b"v"

    async def load() -> None:
        async with AsyncClient(url) as cache:
            other = asyncio.to_thread(blocking.get_or_load, "a", lambda: asyncio.run(slow()), 60, lease=1.5)
            await asyncio.gather(other, cache.get_or_load("b", slow, 60, lease=1.5))

    with Client(url) as blocking:
        asyncio.run(load())
        assert blocking.get_many(["a", "b"]) == {"a": b"v", "b": b"v"}


def test_a_cached_absence_is_a_missing_key(connect, url):
    cache = connect(url)
    assert cache.get_or_load("k", lambda: None, ttl=90, absent_ttl=90) is None
    assert (cache.get("k"), cache.get_item("k"), cache.get_many(["k"])) == (None, None, {})
    assert (cache.exists("k"), cache.ttl("k"), cache.command("GET", "k")) == (False, None, b"")
    assert cache.add("k", "v") and cache.get("k") == b"v"
    assert cache.get_or_load("n", lambda: None, ttl=90, absent_ttl=90) is None
    assert cache.incr("n") == 1


def test_a_key_of_another_type(connect, url):
    cache = connect(url)
    cache.command("SADD", "s", 1)
    with pytest.raises(errors.WrongTypeError, match="another type.*index 1"):
        cache.pipeline().set("a", "x").incr("s").set("b", "y").execute()
    assert cache.get_many(["a", "s", "b"]) == {"a": b"x", "b": b"y"}
    pytest.raises(errors.InvalidError, cache.get, "s")
    pytest.raises(errors.InvalidError, cache.get_many, ["a", ""])


def test_a_pipeline_orders_the_commands_on_one_key(connect: Callable[..., Any], url: str) -> None:
    cache = connect(url, near_cache={"reads_per_second": 0})
    for key in "abc":
        assert cache.pipeline().set(key, "1").command("INCR", key).get(key).execute() == [None, 2, b"2"]
        assert cache.pipeline().delete(key).command("RPUSH", key, "x").expire(key, 60).execute() == [True, 1, True]


def test_errors_name_their_limits(connect, url):
    cache = connect(url)
    for change, amount in (cache.incr, -1), (cache.decr, -1), (cache.incr, 2**64):
        pytest.raises(errors.InvalidError, change, "n", amount).match("unsigned")
    pytest.raises(errors.TooLargeError, cache.set, "h", b"x" * 2_000_000).match("--max-item-size is 1048576 bytes")


def test_expire_with_zero_removes_the_ttl(connect, url):
    cache = connect(url)
    cache.set("k", "v", ttl=100)
    assert cache.expire("k", 0) and cache.ttl("k") == math.inf
    assert cache.expire("k", math.inf) and not cache.expire("none", 0)


def test_a_command_drops_all_its_keys_from_the_near_cache(connect, url):
    cache = connect(url, near_cache={"reads_per_second": 0, "invalidations": False, "ttl": 600})
    cache.set_many(dict.fromkeys("abc", "1"))
    assert len(cache.get_many(["a", "b", "c"])) == 3
    cache.command("MSET", "a", 2, "b", 2)
    assert cache.get_many(["a", "b", "c"]) == {"a": b"2", "b": b"2", "c": b"1"}
    cache.command("DEL", "a", "b")
    assert cache.get_many(["a", "b", "c"]) == {"c": b"1"} and cache.counters().near_hits == 2


def test_a_cancelled_load_is_taken_over(url):
    async def main():
        cache, started = AsyncClient(url), asyncio.Event()

        async def hang():
            started.set()
            await asyncio.Future()

        leader = asyncio.create_task(cache.get_or_load("a", hang, 60, lease=60))
        await started.wait()
        follower = asyncio.create_task(cache.get_or_load("a", lambda: b"v", 60))
        leader.cancel()
        assert await asyncio.wait_for(follower, 10) == b"v"
        await cache.set_many({str(n): str(n) for n in range(99)})
        reads = [asyncio.create_task(cache.get(str(n))) for n in range(99)]
        await asyncio.sleep(0)
        assert all(read.cancel() for read in reads[::2])
        assert await asyncio.gather(*reads[1::2]) == [b"%d" % n for n in range(1, 99, 2)]

    asyncio.run(main())


def test_ctrl_c_ends_a_wait(url):
    cache, began = Client(url), time.monotonic()
    previous = signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.setitimer(signal.ITIMER_REAL, 0.2)
    pytest.raises(KeyboardInterrupt, cache.command, "BLPOP", "q", 30, timeout=40)
    signal.signal(signal.SIGALRM, previous)
    assert time.monotonic() - began < 15 and cache.get("a") is None


def in_children(count, work):
    children = [multiprocessing.get_context("fork").Process(target=work, args=[n], daemon=True) for n in range(count)]
    for child in children:
        child.start()
    for child in children:
        child.join(30)
    assert [child.exitcode for child in children] == [0] * count


def test_forks_leave_the_parent_undisturbed(url):
    cache, later, done = Client(url), AsyncClient(url), threading.Event()
    cache.set_many({"parent": "p", "child": "c"})

    async def read():
        while not done.is_set():
            assert (cache.get_many(["parent"] * 99), await later.get("parent")) == ({"parent": b"p"}, b"p")
        return (await later.counters()).connections_failed

    def child(_):
        assert cache.get("child") == asyncio.run(later.get("child")) == b"c"
        cache.close()

    with ThreadPoolExecutor(2) as threads:
        readers = [threads.submit(asyncio.run, read()) for _ in range(2)]
        try:
            in_children(12, child)
        finally:
            done.set()
    assert [reader.result() for reader in readers] == [0, 0] and cache.counters().connections_failed == 0


def test_a_cold_key_is_loaded_once_for_1000_callers_in_8_processes(url):
    cache, barrier = Client(url), multiprocessing.get_context("fork").Barrier(8)

    def load():
        cache.incr("loads")
        time.sleep(0.5)
        return b"v"

    async def tasks():
        later = AsyncClient(url)
        return await asyncio.gather(*(later.get_or_load("k", lambda: asyncio.to_thread(load), 60) for _ in range(125)))

    def child(number):
        barrier.wait()
        with ThreadPoolExecutor(125) as threads:
            calls = (lambda _: cache.get_or_load("k", load, 60)), range(125)
            assert list(threads.map(*calls) if number % 2 else asyncio.run(tasks())) == [b"v"] * 125

    in_children(8, child)
    assert cache.get("loads") == b"1"


def test_no_read_fails_when_one_of_three_nodes_is_killed(connect, binary):
    with cluster(binary, 3, 2, 2) as nodes:
        cache, items = connect(f"ringlane://{nodes[0].address}"), {str(n): b"%d" % n for n in range(100)}
        cache.set_many(items)
        assert len(cache.nodes()) == 3
        for at, key in enumerate(list(items) * 5):
            if at == 150:
                nodes[0].process.kill()
            assert cache.get(key) == items[key]

"""redis-py with its default settings, in both versions of the protocol, beside a memcached client."""

import time

from harness import binary_from_arguments, require
from nodes import setups, until

redis, pymemcache, cache = require("redis", "pymemcache.client.base", "redis.cache")


def strings(client):
    assert client.set("a", b"\r\n\x00") and client.get("a") == b"\r\n\x00"
    assert client.get("none") is None
    assert client.set("a", "new", nx=True) is None
    assert client.set("a", "new", get=True) == b"\r\n\x00"
    assert client.setex("b", 100, "v") and 50 < client.ttl("b") <= 100
    assert client.expire("a", 100) and client.persist("a") and client.ttl("a") == -1
    for size in (10_000, 20_000, 900_000):
        value = bytes(range(256)) * (size // 256)
        assert client.set("long", value) and client.get("long") == value
        assert client.set("long", value, ex=100) and client.getdel("long") == value
    assert client.incr("n", 5) == 5 and client.decr("n", 7) == -2
    assert client.incrbyfloat("f", 0.1) == 0.1 and client.incrbyfloat("f", 0.2) == 0.3
    assert client.append("text", "Hello") == 5 and client.getrange("text", 1, 3) == b"ell"


def many(client):
    pairs = {f"key{i}": str(i) for i in range(3000)}
    assert client.mset(pairs)
    assert client.mget(list(pairs) + ["none"]) == [v.encode() for v in pairs.values()] + [None]
    assert client.exists(*pairs) == 3000 and client.delete(*pairs, "none") == 3000
    pipeline = client.pipeline(transaction=False)
    for i in range(5000):
        pipeline.set(f"p{i % 100}", i).get(f"p{i % 100}").incr("count")
    answers = pipeline.execute()
    assert answers[1::3] == [str(i).encode() for i in range(5000)]
    assert answers[2::3] == list(range(1, 5001))


def transactions(client, is_clustered):
    """Those of pipelines, which are the default, and with keys that must not change."""
    pairs = {f"key{i}": i for i in range(4000 if is_clustered else 20_000)}
    pipeline = client.pipeline()
    for key, value in pairs.items():
        pipeline.set(key, value, ex=100)
    assert pipeline.execute() == [True] * len(pairs)
    *answers, ttl = client.pipeline().get("key7").mget("key1", "key2").delete("key1").ttl("key2").execute()
    assert answers == [b"7", [b"1", b"2"], 1] and 70 < ttl <= 100

    # What must change as one has the same replicas.
    tag = "{tag}" if is_clustered else ""
    client.set(tag + "key3", 3)

    def double(pipeline):
        value = int(pipeline.get(tag + "key3"))
        pipeline.multi()
        pipeline.set(tag + "key3", 2 * value).set(tag + "key4", value)

    client.transaction(double, tag + "key3", tag + "key4")
    assert client.mget(tag + "key3", tag + "key4") == [b"6", b"3"]
    with client.pipeline() as pipeline:
        pipeline.watch(tag + "key3")
        client.set(tag + "key3", "other")
        pipeline.multi()
        try:
            pipeline.set(tag + "key3", "mine").execute()
            raise SystemExit("a watched key has changed, and nobody has noticed")
        except redis.WatchError:
            pass
    assert client.msetnx({tag + "one": 1, tag + "two": 2}) and not client.msetnx({tag + "two": 3, tag + "three": 3})
    assert client.get(tag + "three") is None


def walks(client):
    """All keys are found while others come and go."""
    client.flushall()
    client.mset({f"stays:{i}": i for i in range(20_000)})
    found = []
    for i, key in enumerate(client.scan_iter(match="stays:*", count=100)):
        found.append(key)
        if i % 10 == 0:
            client.set(f"comes:{i}", "x" * (i % 3000))
            client.delete(f"comes:{i - 500}")
    assert len(found) >= 20_000 and len(set(found)) == 20_000, len(set(found))
    assert sorted(client.keys("stays:1999*")) == [b"stays:1999"] + [b"stays:1999%d" % i for i in range(10)]
    client.flushall()


def memory(client):
    stats = client.memory_stats()
    assert stats["dataset.bytes"] > 0 and stats["db.0"]["overhead.hashtable.main"] > 0, stats
    assert float(stats["fragmentation"]) > 1 and client.info("memory")["used_memory_rss"] > 0
    assert "of the limit of" in str(client.execute_command("MEMORY DOCTOR"))


def statistics(client):
    """Each call is counted once, on whatever core its key is."""

    def figures():
        get, incr = (client.info("commandstats")[f"cmdstat_{name}"] for name in ("get", "incrby"))
        return get["calls"], incr["failed_calls"], client.info("errorstats")["errorstat_ERR"]["count"]

    def refused(key):
        try:
            client.incrby(key, 1)
        except redis.ResponseError:
            return True

    words = ("word", "word2", "word3")
    assert all(client.set(word, "x") and refused(word) and client.get(word) for word in words)
    before = figures()
    for i in range(100):
        client.get(f"any{i}")
    assert all(refused(word) for word in words)
    assert figures() == (before[0] + 100, before[1] + 3, before[2] + 3), (before, figures())


def connections(client, running):
    """Those of all cores are listed, and closed, by whoever asks."""
    others = [redis.Redis(port=running.port, client_name=f"other{i}") for i in range(20)]
    ids = [other.client_id() for other in others]
    others[3].set("key", "value")
    channels = others[4].pubsub()
    channels.subscribe("news", "more")
    assert channels.get_message(timeout=5)
    plain = pymemcache.Client(("127.0.0.1", running.port))
    plain.version()
    mine = client.client_info()
    listed = {int(line["id"]): line for line in client.client_list()}
    assert set(ids) | {client.client_id(), int(mine["id"])} <= set(listed)
    assert [listed[i]["name"] for i in ids] == [f"other{i}" for i in range(20)]
    assert listed[ids[3]]["cmd"] == "set" and listed[ids[3]]["lib-name"].startswith("redis-py")
    addresses = {line["addr"] for line in listed.values()}
    assert len(addresses) == len(listed), "each has an address of its own"
    assert "%s:%s" % plain.sock.getsockname() in addresses, "others are there, too"
    (subscriber,) = client.client_list(_type="pubsub")
    assert (subscriber["sub"], subscriber["flags"]) == ("2", "P")
    assert [int(line["id"]) for line in client.client_list(client_id=ids[:2])] in (ids[:2], ids[1::-1])
    assert client.client_kill_filter(_id=ids[0]) == 1 and client.client_kill_filter(_id=ids[0]) == 0
    assert client.client_kill(listed[ids[1]]["addr"]) and client.client_kill_filter(_type="pubsub") == 1
    left = {int(line["id"]) for line in client.client_list()}
    closed = {ids[0], ids[1], int(subscriber["id"])}
    assert not left & closed and set(ids) - closed <= left
    assert client.client_kill_filter(_id=mine["id"], skipme=True) == 0
    assert client.client_kill_filter(_id=client.client_id(), skipme=False) == 1, "told before it is closed"
    assert client.ping() and others[0].ping(), "they connect again"


def beside_memcached(client, running):
    """Both see the same keys."""
    other = pymemcache.Client(("127.0.0.1", running.port), default_noreply=False)
    client.set("both", "5", px=100_000)
    assert other.get("both") == b"5" and other.incr("both", 2) == 7
    assert client.incr("both") == 8 and other.get("both") == b"8"
    other.set("both2", b"x" * 50_000, expire=100)
    assert client.get("both2") == b"x" * 50_000 and 50 < client.ttl("both2") <= 100
    assert 50_000 < client.pttl("both") <= 100_000 and client.pexpire("both", 20)
    time.sleep(0.1)
    assert client.get("both") is None and other.get("both") is None
    other.close()


def caching(running):
    """A client that keeps what it has read, and hears of changes by anybody."""
    keeper = redis.Redis(port=running.port, protocol=3, cache_config=cache.CacheConfig(), decode_responses=True)
    other = pymemcache.Client(("127.0.0.1", running.port), default_noreply=False)
    other.set("kept", "1")
    assert keeper.get("kept") == "1"
    if running.is_clustered:
        # The replica that the write has not waited for invalidates the key once more.
        until(lambda: keeper.get("kept") == "1" and keeper.get_cache().size == 1, 20, "a cached copy")
    else:
        assert keeper.get_cache().size == 1
    assert keeper.info()["tracking_clients"] >= 1
    for change in (
        lambda: other.set("kept", "2"),
        lambda: other.delete("kept"),
        lambda: other.set("kept", "3"),
        other.flush_all,
    ):
        change()
        stored = other.get("kept")
        expected = stored and stored.decode()
        until(lambda expected=expected: keeper.get("kept") == expected, 20, "the invalidation")
    other.set_many({f"kept{number}": str(number) for number in range(100)})
    names = [f"kept{number}" for number in range(100)]
    assert keeper.mget(names) == keeper.mget(names) == [str(number) for number in range(100)]
    other.close()
    keeper.close()


def connection_of(running, protocol):
    connection = redis.Connection(port=running.port, protocol=protocol, socket_timeout=20)
    connection.send_command("CLIENT", "ID")
    return connection, connection.read_response()


def redirected(running):
    """Connections of all cores are told of what another one has read, in either version."""
    writer = redis.Redis(port=running.port)
    reader, _ = connection_of(running, 2)

    def ask(*words):
        reader.send_command(*words)
        return reader.read_response()

    # All at once, so that they are spread over the cores.
    for protocol, (told, number) in [(it, connection_of(running, it)) for it in (2, 2, 3, 3)]:
        head = [b"message", b"__redis__:invalidate"] if protocol == 2 else [b"invalidate"]
        if protocol == 2:
            told.send_command("SUBSCRIBE", "__redis__:invalidate")
            told.read_response()
        else:
            told._parser.set_invalidation_push_handler(lambda push: push)
        assert ask("CLIENT", "TRACKING", "ON", "REDIRECT", number) == b"OK"
        assert ask("CLIENT", "GETREDIR") == number and ask("GET", "read") is None
        writer.set("read", "now")
        assert told.read_response(push_request=True) == [*head, [b"read"]]
        writer.flushall()
        assert told.read_response(push_request=True) == [*head, None]
        assert ask("CLIENT", "TRACKING", "OFF") == b"OK"
        assert writer.client_kill_filter(_id=number) == 1
    for gone in (number + (1 << 50), 0, -1, 255, 2**32 - 1, 2**63 - 1):
        try:
            ask("CLIENT", "TRACKING", "ON", "REDIRECT", gone)
            raise SystemExit(f"redirected to {gone}, which is nobody")
        except redis.ResponseError as error:
            assert "does not exist" in str(error)


def unblocked(running):
    """Whoever waits is ended by a client of any core, as if by its timeout or with an error."""
    client = redis.Redis(port=running.port)
    assert not any(client.client_unblock(nobody) for nobody in (0, -1, 2**32 - 1, 2**63 - 1))
    for is_error, (waiting, number) in [(it % 2, connection_of(running, 2)) for it in range(4)]:
        assert client.client_unblock(number) is False
        waiting.send_command("BLPOP", "nothing", 0)
        until(lambda: client.client_unblock(number, error=bool(is_error)), 20, "a client that waits")
        try:
            assert waiting.read_response() is None and not is_error
        except redis.ResponseError as error:
            assert is_error and str(error).startswith("UNBLOCKED")


def monitored(client):
    with client.monitor() as monitor:
        client.set("watched", 'a "b"')
        seen = next(it for it in monitor.listen() if "watched" in it["command"])
    assert (seen["command"], seen["db"], seen["client_address"]) == ('SET watched a "b"', 0, "127.0.0.1"), seen
    assert abs(seen["time"] - time.time()) < 60


def main():
    binary = binary_from_arguments()
    for running, name in setups(binary):
        for protocol in (2, 3):
            client = redis.Redis(port=running.port, protocol=protocol)
            client.flushall()
            strings(client)
            many(client)
            transactions(client, running.is_clustered)
            walks(client)
            statistics(client)
            monitored(client)
            memory(client)
            connections(client, running)
            beside_memcached(client, running)
            assert client.info()["redis_version"] and client.dbsize() > 0
            client.close()
        caching(running)
        redirected(running)
        if not running.is_clustered:
            unblocked(running)
        print(f"redis-py {redis.__version__}: right answers from {name}")


main()

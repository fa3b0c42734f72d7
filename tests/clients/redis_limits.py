"""What applications send to a node without flags: long values, many arguments, scripts on any key, and more.

RINGLANE_SCALE=10 multiplies the sizes, to show that the times stay linear.
"""

import os
import socket
import tempfile
import threading
import time

from bare import run_checks, standalone
from harness import binary_from_arguments, require

(redis,) = require("redis")
BINARY = binary_from_arguments()
SCALE = int(os.environ.get("RINGLANE_SCALE", "1"))


def error_of(call):
    try:
        call()
    except redis.RedisError as error:
        return str(error)
    raise AssertionError("the command succeeded")


def beside(client, **options):
    return redis.Redis(port=client.get_connection_kwargs()["port"], socket_timeout=60, **options)


def long_replies_in_transactions_and_scripts(client):
    elements = [b"%01000d" % number for number in range(2000 * SCALE)]
    client.rpush("list", *elements)
    assert client.eval("return redis.call('LRANGE', KEYS[1], 0, -1)", 1, "list") == elements
    assert client.pipeline().lrange("list", 0, -1).delete("list").execute() == [elements, 1]


def long_strings(client):
    value = os.urandom(3_000_000 * SCALE)
    assert client.set("string", value) and client.get("string") == value
    assert client.setbit("bits", 10_000_000 * SCALE, 1) == 0 and client.bitcount("bits") == 1


def long_elements(client):
    value = os.urandom(600_000 * SCALE)
    assert client.hset("hash", "field", value) and client.hget("hash", "field") == value
    assert client.restore("copy", 0, client.dump("hash")) and client.hgetall("copy") == {b"field": value}
    assert client.lpush("list", value) and client.blpop("list") == (b"list", value)
    assert client.xadd("stream", {"field": value}) and client.xrange("stream")[0][1] == {b"field": value}
    assert client.sadd("set", value) and client.smembers("set") == {value}
    assert client.zadd("sorted", {value: 1}) and client.zpopmin("sorted") == [(value, 1)]


def many_arguments(client):
    count = 20_000 * SCALE
    assert client.hset("hash", mapping=dict.fromkeys(range(count), 1)) == count
    assert client.hmget("hash", list(range(count))) == [b"1"] * count
    assert client.sadd("set", *range(count)) == len(client.spop("set", count)) == count
    assert client.rpush("list", *range(count)) == count
    assert client.eval("return #KEYS", count // 4, *range(count // 4)) == count // 4
    assert len(client.pubsub_numsub(*range(1000 * SCALE))) == 1000 * SCALE
    assert len(client.execute_command("BITFIELD", "bits", *["INCRBY", "u8", 0, 1] * 5000)) == 5000


def long_transactions(client):
    pairs = dict.fromkeys(range(300 * SCALE), b"x" * 30_000)
    assert client.mset(pairs) and client.mget(list(pairs)) == list(pairs.values())
    for count, value in [(1000 * min(SCALE, 3), b"x" * 30_000), (50_000 * SCALE, b"x")]:
        transaction = client.pipeline()
        for number in range(count):
            transaction.set(number, value)
        assert transaction.execute() == [True] * count
    assert len(client.keys()) == client.dbsize() == count


def a_pipeline_that_is_sent_before_any_reply_is_read(client):
    count, reply = 200_000 * SCALE, b"$200\r\n" + b"x" * 200 + b"\r\n"
    client.set("key", b"x" * 200)
    with socket.create_connection(("127.0.0.1", client.get_connection_kwargs()["port"]), timeout=60) as connection:
        connection.sendall(b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n" * count)
        assert connection.makefile("rb").read(len(reply) * count) == reply * count


def the_empty_key(client):
    assert client.set("", "value") and client.get("") == b"value" and client.keys() == [b""]
    assert client.rename("", "other") and client.lpush("", 1) == 1


def exact_expiry_times(client):
    at = int(time.time()) * 1000 + 40 * 86_400_000 + 123
    assert client.set("key", 1, pxat=at) and client.pexpiretime("key") == at
    assert client.expire("key", 4_855_058_247) and 4_855_058_240 < client.ttl("key") <= 4_855_058_247


def cursors_fit_a_double(client):
    client.mset(dict.fromkeys(range(1000), 1))
    cursor, found = client.scan()
    while cursor:
        cursor, keys = client.scan(int(float(cursor)))
        found += keys
    assert sorted(map(int, found)) == list(range(1000))
    other = beside(client, db=1)
    other.mset({"a": 1, "b": 2})
    assert other.scan()[0] == 0, "one call lists a small database"


def scripts_use_any_key_and_execute_once(client):
    for _ in range(3):
        client.eval("for i = 1, 100 do redis.call('INCR', 'key' .. i) end", 1, "key1")
    assert client.mget([f"key{number}" for number in range(1, 101)]) == [b"3"] * 100
    client.zadd("sorted", {number: number for number in range(129)})
    assert client.eval("return redis.call('ZRANGESTORE', KEYS[1], KEYS[1], 0, -1)", 1, "sorted") == 129


def scripts_call_commands_about_the_node(client):
    def call(*words):
        return client.eval("return redis.call(unpack(ARGV))", 1, "a", *words)

    client.mset({"a": 1, "b": 2})
    subscriber = client.pubsub()
    subscriber.subscribe("news")
    assert subscriber.get_message(timeout=10)
    assert sorted(call("KEYS", "*")) == sorted(call("SCAN", 0)[1]) == [b"a", b"b"] and call("DBSIZE") == 2
    assert call("PUBLISH", "news", "first") == 1 and call("PUBSUB", "NUMSUB", "news") == [b"news", 1]
    assert b"redis_version" in call("INFO") and call("CLUSTER", "KEYSLOT", "a") == 15495
    client.eval("for i = 1, 300 do redis.call('PUBLISH', 'news', i) end", 0)
    assert [subscriber.get_message(timeout=10)["data"] for _ in range(301)][-1] == b"300"
    assert call("FLUSHDB") and client.dbsize() == 0
    subscriber.close()


def mset_is_atomic(client):
    keys, is_done = [f"key{number}" for number in range(8)], threading.Event()

    def write():
        other = beside(client)
        for number in range(1500):
            other.mset(dict.fromkeys(keys, number))
        is_done.set()

    threading.Thread(target=write, daemon=True).start()
    while not is_done.is_set():
        assert len(set(client.mget(keys))) == 1


def streams_deliver_any_count(client):
    pipeline = client.pipeline(transaction=False)
    for number in range(1500 * SCALE):
        pipeline.xadd("stream", {"number": number})
    ids = pipeline.execute()
    client.xgroup_create("stream", "group", 0)
    assert len(client.xreadgroup("group", "first", {"stream": ">"}, count=100)[0][1]) == 100
    assert len(client.xreadgroup("group", "first", {"stream": ">"})[0][1]) == len(ids) - 100
    assert len(client.xclaim("stream", "group", "second", 0, ids[: 200 * SCALE])) == 200 * SCALE
    assert client.xdel("stream", *ids[: 1000 * SCALE]) == 1000 * SCALE
    facts = client.xinfo_stream("stream")
    assert (facts["entries-added"], facts["max-deleted-entry-id"]) == (len(ids), ids[1000 * SCALE - 1])
    assert client.xread({"stream": "+"})[0][1][0][0] == ids[-1]


def a_blocked_consumer_learns_that_its_stream_is_gone(client):
    for remove in (lambda: client.delete("stream"), client.flushall):
        client.xgroup_create("stream", "group", mkstream=True)
        threading.Timer(0.1, remove).start()
        assert "NOGROUP" in error_of(lambda: client.xreadgroup("group", "consumer", {"stream": ">"}, block=0))


def watch_ignores_consumer_groups(client):
    client.xadd("stream", {"a": 1})
    for group, adds_entry in [("first", False), ("second", True)]:
        transaction = client.pipeline()
        transaction.watch("stream")
        if adds_entry:
            client.xadd("stream", {"a": 2})
        client.xgroup_create("stream", group, 0)
        client.xreadgroup(group, "consumer", {"stream": ">"})
        transaction.multi()
        transaction.ping()
        assert "Watched" in error_of(transaction.execute) if adds_entry else transaction.execute() == [True]


def a_pause_of_writes_lets_reads_pass(client):
    client.client_pause(60_000, all=False)
    writer = threading.Thread(target=lambda: beside(client).set("key", 1))
    writer.start()
    writer.join(0.3)
    assert writer.is_alive() and client.get("key") is None
    client.client_unpause()
    writer.join()
    assert client.get("key") == b"1"


def settings_are_accepted_unless_they_promise_something_false(client):
    for setting in ["appendonly no", "tcp-keepalive 300", "stop-writes-on-bgsave-error no", "hz 50"]:
        assert client.config_set(*setting.split())
    for setting in ["appendonly yes", "stop-writes-on-bgsave-error yes", "dir /var/lib/redis"]:
        assert "immutable" in error_of(lambda setting=setting: client.config_set(*setting.split()))
    assert client.config_get("bind") == {"bind": "127.0.0.1"}
    assert "appendonly is disabled" in error_of(lambda: client.waitaof(1, 0, 0))


def users_and_passwords_without_a_file(_):
    with standalone(BINARY) as node:
        admin = redis.Redis(port=node.port, single_connection_client=True)
        admin.execute_command("ACL SETUSER", "reader", "on", ">secret", "~*", "+get")
        reader = beside(admin, username="reader", password="secret")
        assert reader.get("key") is None and "permissions" in error_of(lambda: reader.set("key", 1))
        assert "password" in error_of(lambda: admin.execute_command("ACL SETUSER", "default", "-set"))
        assert admin.config_set("requirepass", "word") and admin.set("key", 1)
        assert "auth" in error_of(lambda: beside(admin).get("key")).lower()
        assert beside(admin, password="word").get("key") == b"1"
        with node.connect() as memcached:
            memcached.sendall(b"get key\r\n")
            assert b"VALUE" not in memcached.recv(100)
        assert admin.config_set("requirepass", "") and beside(admin).get("key") == b"1"


def waitaof_and_shutdown_keep_the_data(_):
    with tempfile.TemporaryDirectory() as directory, standalone(BINARY, "--log-dir", directory) as node:
        client = redis.Redis(port=node.port, socket_timeout=60)
        client.set("key", 1)
        before = client.info()["aof_fsyncs"]
        client.set("key", 2)
        assert client.waitaof(1, 0, 0) == [1, 0] and client.info()["aof_fsyncs"] > before
        with node.connect() as connection:
            connection.sendall(b"SHUTDOWN\r\n")
            assert node.process.wait(30) == 0
        node.start()
        assert redis.Redis(port=node.port).get("key") == b"2"


CHECKS = [
    long_replies_in_transactions_and_scripts,
    long_strings,
    long_elements,
    many_arguments,
    long_transactions,
    a_pipeline_that_is_sent_before_any_reply_is_read,
    the_empty_key,
    exact_expiry_times,
    cursors_fit_a_double,
    scripts_use_any_key_and_execute_once,
    scripts_call_commands_about_the_node,
    mset_is_atomic,
    streams_deliver_any_count,
    a_blocked_consumer_learns_that_its_stream_is_gone,
    watch_ignores_consumer_groups,
    a_pause_of_writes_lets_reads_pass,
    settings_are_accepted_unless_they_promise_something_false,
    users_and_passwords_without_a_file,
    waitaof_and_shutdown_keep_the_data,
]


def main():
    with standalone(BINARY) as node:
        client = redis.Redis(port=node.port, socket_timeout=60)
        run_checks(CHECKS, lambda check: client.flushall() and check(client))


if __name__ == "__main__":
    main()

"""redis-py's RedisCluster with its default settings against three nodes, of which one is killed."""

import time

from harness import binary_from_arguments, require
from nodes import ask, cluster, until

(redis,) = require("redis")


def keys_of_all_nodes(client):
    pairs = {f"key:{i}": str(i).encode() for i in range(3000)}
    for key, value in pairs.items():
        assert client.set(key, value)
    assert all(client.get(key) == value for key, value in pairs.items())
    pipeline = client.pipeline()
    for key in pairs:
        pipeline.get(key)
    assert pipeline.execute() == list(pairs.values())
    assert client.mset_nonatomic(pairs) and client.mget_nonatomic(list(pairs)) == list(pairs.values())
    # Each node tells of the keys that clients ask it for, and of no other's copies.
    assert sorted(client.scan_iter(match="key:*", count=500)) == sorted(key.encode() for key in pairs)
    assert len(client.keys("key:*", target_nodes="primaries")) == len(pairs)
    assert client.delete(*list(pairs)[:1000]) == 1000


def keys_of_one_slot(client):
    assert client.mset({"{user:7}:name": "x", "{user:7}:cart": "y"})
    assert client.mget("{user:7}:name", "{user:7}:cart") == [b"x", b"y"]
    slot = client.keyslot("user:7")
    assert slot == client.cluster_keyslot("{user:7}:cart")
    assert client.cluster_countkeysinslot(slot) == 2
    assert sorted(client.cluster_get_keys_in_slot(slot, 9)) == ["{user:7}:cart", "{user:7}:name"]
    assert client.incr("{user:7}:count", 5) == 5 and client.delete("{user:7}:name", "{user:7}:cart") == 2


def transactions(client):
    """Those on keys of one tag."""
    pipeline = client.pipeline(transaction=True)
    for user in range(50):
        pipeline.set(f"{{all}}:{user}", user).incr(f"{{all}}:{user}")
    assert pipeline.execute() == [answer for user in range(50) for answer in (b"OK", user + 1)]
    for user in range(50):
        with client.pipeline(transaction=True) as pipeline:
            pipeline.watch(f"{{{user}}}:n")
            if user % 2:
                client.set(f"{{{user}}}:n", "other")
            pipeline.multi()
            pipeline.set(f"{{{user}}}:n", "mine").set(f"{{{user}}}:m", "mine")
            try:
                assert pipeline.execute() == [b"OK", b"OK"] and not user % 2
            except redis.WatchError:
                assert user % 2 and client.get(f"{{{user}}}:m") is None


def topology(client, nodes):
    assert {node.port for node in client.get_primaries()} == {node.redis_port for node in nodes}
    maps = {ask(node.redis_port, "CLUSTER SLOTS") for node in nodes}
    assert len(maps) == 1, "all nodes name the same one for each slot"
    for node in client.get_primaries():
        known = client.execute_command("CLUSTER NODES", target_nodes=node)
        (myself,) = [facts for facts in known.values() if "myself" in facts["flags"]]
        assert len(known) == 3 and myself["node_id"] == client.cluster_myid(node).decode()
    assert client.cluster_info()["cluster_slots_ok"] == "16384"
    assert client.info("server", target_nodes=redis.RedisCluster.RANDOM)["redis_mode"] == "cluster"


def channels(client):
    subscriber = client.pubsub()
    subscriber.subscribe("news")
    assert subscriber.get_message(timeout=5)["type"] == "subscribe"
    client.publish("news", "hello")
    assert subscriber.get_message(timeout=5)["data"] == b"hello"
    subscriber.close()


def one_dies(client, nodes, copies):
    """Requests go on; with three copies nothing that was acknowledged is lost."""
    dead, stored, failures = nodes[1], {}, 0

    def write_for(seconds):
        """Ends when so much time has passed without a failure."""
        nonlocal failures
        begun = last_failure = time.monotonic()
        while time.monotonic() < last_failure + seconds:
            key = f"load:{len(stored) + failures}"
            try:
                assert client.set(key, key)
                stored[key] = key.encode()
            except redis.RedisError as error:
                failures, last_failure = failures + 1, time.monotonic()
                assert last_failure < begun + 20, error
        return last_failure - begun

    assert write_for(1) == 0
    dead.process.kill()
    dead.process.wait()
    refused_for = write_for(3)
    found = [client.get(key) for key in stored]
    if copies > 1:
        assert found == list(stored.values())
    missing = found.count(None)
    left = {node.redis_port for node in nodes} - {dead.redis_port}
    until(lambda: refreshed(client) == left, 10, "a map without the dead node")
    return f"{len(stored)} stored, {failures} refused for {refused_for:.1f} s, {missing} missing"


def refreshed(client):
    client.nodes_manager.initialize()
    return {node.port for node in client.get_primaries()}


def main():
    binary = binary_from_arguments()
    for copies, write, read in ((3, 2, 2), (1, 1, 1)):
        with cluster(binary, copies, write, read) as nodes:
            client = redis.RedisCluster(host="127.0.0.1", port=nodes[0].redis_port)
            topology(client, nodes)
            keys_of_all_nodes(client)
            keys_of_one_slot(client)
            channels(client)
            transactions(client)
            told = one_dies(client, nodes, copies)
            client.close()
        print(f"RedisCluster of redis-py {redis.__version__}, {copies} copies: {told}", flush=True)


main()

"""A cluster looks like one Redis server on its main port, and Sentinel clients survive a dead node."""

import os
import signal
import threading
from unittest.mock import patch

from bare import cluster, run_checks
from harness import binary_from_arguments, require
from nodes import until

(redis,) = require("redis")
BINARY = binary_from_arguments()
THREE_COPIES = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"]
LIBRARY = "#!lua name=lib\nredis.register_function('version', function() return %d end)"


def clients_of(nodes):
    return [redis.Redis(port=node.port, socket_timeout=30) for node in nodes.nodes]


def stop(node):
    node.process.send_signal(signal.SIGSTOP)
    # The threads of a process stop one by one, after the signal has been sent.
    os.waitid(os.P_PID, node.process.pid, os.WSTOPPED | os.WNOWAIT)


def subscribed(client, *channels):
    subscriber = client.pubsub()
    # A client that is collected closes its connections.
    subscriber.client = client
    subscriber.subscribe(*channels)
    assert all(subscriber.get_message(timeout=10) for _ in channels)
    return subscriber


def scanned(clients, cursor=0):
    """Continues a scan, with each call at another node."""
    found = []
    for number in range(10_000):
        cursor, keys = clients[number % len(clients)].scan(cursor)
        assert cursor < 2**53
        found += keys
        if cursor == 0:
            return found
    raise AssertionError("the scan does not end")


def epoch_of(node):
    return node.stats("cluster")["epoch"]


def assert_lists(nodes, keys):
    clients = clients_of(nodes)

    def is_scanned_once():
        epochs = {epoch_of(node) for node in nodes.nodes}
        found = sorted(scanned(clients))
        assert sorted(set(found)) == keys
        if found != keys:
            # New groups restart a scan. The nodes publish their epochs a little later.
            until(lambda: len(epochs | {epoch_of(nodes.nodes[0])}) > 1, 2, "a cause for the repeated keys")
        return found == keys

    until(is_scanned_once, 60, "a scan within one epoch")
    for client in clients:
        assert sorted(client.keys()) == keys and client.dbsize() == len(keys) and client.randomkey() in keys


def filled(client, count):
    keys = sorted(b"key%d" % number for number in range(count))
    assert client.mset(dict.fromkeys(keys, 1))
    return keys


def one_copy_is_listed_whole_or_not_at_all():
    with cluster(BINARY, 3, "--dead-after", "60s") as nodes:
        clients = clients_of(nodes)
        assert_lists(nodes, filled(clients[0], 300))
        assert sum(redis.Redis(port=port).dbsize() for port in nodes.cluster_ports) == 300
        stop(nodes.nodes[2])
        try:
            raise AssertionError(f"{len(clients[0].keys())} keys are listed")
        except redis.ResponseError as error:
            assert "no reachable replica" in str(error)


def three_copies_are_listed_once_while_nodes_join_and_die():
    with cluster(BINARY, 3, *THREE_COPIES, "--cores", "1") as nodes:
        keys = filled(clients_of(nodes)[0], 2000)
        until(lambda: all(client.dbsize() == 2000 for client in clients_of(nodes)), 10, "the third copies")
        assert_lists(nodes, keys)
        nodes.grow()
        clients = clients_of(nodes)
        assert sorted(clients[3].keys()) == keys and clients[0].dbsize() == 2000
        cursor, found = clients[0].scan()
        nodes.nodes[1].kill()
        del clients[1]
        assert sorted(set(found + scanned(clients[:1], cursor))) == keys
        assert sorted(clients[1].keys()) == keys and clients[2].dbsize() == 2000


def subscribers_of_all_nodes_count():
    with cluster(BINARY, 3, *THREE_COPIES) as nodes:
        clients = clients_of(nodes)
        subscribers = [subscribed(client, "all", f"only{number}") for number, client in enumerate(clients)]
        subscribers[2].psubscribe("a*")
        assert subscribers[2].get_message(timeout=10)
        for client in clients:
            assert client.publish("all", 1) == 4 and client.publish("only1", 1) == 1
            assert client.pubsub_numsub("all", "only2", "none") == [(b"all", 3), (b"only2", 1), (b"none", 0)]
            assert sorted(client.pubsub_channels("only*")) == [b"only0", b"only1", b"only2"]
            assert client.pubsub_numpat() == 1
        assert redis.Redis(port=nodes.cluster_ports[0]).publish("all", 1) == 1, "cluster mode counts one node"
        stop(nodes.nodes[2])
        assert clients[0].publish("all", 1) == 2 and clients[0].pubsub_numsub("all") == [(b"all", 2)]


def assert_each_event_once(nodes):
    subscribers = [subscribed(redis.Redis(port=port), "__keyevent@0__:set") for port in nodes.cluster_ports]
    keys, heard = filled(clients_of(nodes)[0], 30), []

    def listen(seconds):
        for subscriber in subscribers:
            while message := subscriber.get_message(timeout=seconds):
                heard.append(message["data"])
        return len(heard)

    until(lambda: listen(0.01) >= len(keys), 30, "an event for each key")
    # A duplicate may still be on its way.
    listen(0.5)
    assert sorted(heard) == keys


def cluster_clients_get_each_keyspace_event_once():
    with cluster(BINARY, 3, *THREE_COPIES, "--notify-keyspace-events", "EA") as nodes:
        assert_each_event_once(nodes)


def a_node_that_is_copying_hides_no_key_or_event_of_its_slots():
    flags = [*THREE_COPIES, "--cores", "1", "--notify-keyspace-events", "EA", "--rebalance-rate", "1MiB"]
    for has_groups in [False, True]:
        with patch.dict(os.environ, RINGLANE_TEST_GROUPS=str(int(has_groups))), cluster(BINARY, 2, *flags) as nodes:
            assert clients_of(nodes)[0].mset({f"old{number}": b"x" * 10_000 for number in range(300)})
            nodes.grow()
            # Coordinators report each copied key too.
            if has_groups:
                assert_each_event_once(nodes)
            until(lambda: lists_all_slots(nodes, "old*", 300), 30, "the end of the copy")


def lists_all_slots(nodes, pattern, count):
    try:
        assert sum(len(redis.Redis(port=port).keys(pattern)) for port in nodes.cluster_ports) == count
    except redis.exceptions.TryAgainError:
        return False
    return True


def scripts_and_functions_reach_every_node():
    with cluster(BINARY, 3, *THREE_COPIES, "--cores", "1") as nodes:
        clients = clients_of(nodes)
        digest = clients[0].script_load("return 7")
        clients[1].function_load(LIBRARY % 1)
        assert [(client.evalsha(digest, 0), client.fcall("version", 0)) for client in clients] == [(7, 1)] * 3
        assert clients[2].function_load(LIBRARY % 1) == b"lib", "a client may load a library at each node"
        clients[2].function_load(LIBRARY % 2, replace=True)
        nodes.grow()
        clients = clients_of(nodes)
        until(lambda: clients[3].script_exists(digest) == [True], 30, "the script at the new node")
        assert [client.fcall("version", 0) for client in clients] == [2] * 4
        assert clients[3].function_delete("lib") and clients[3].script_flush()
        assert [(client.function_list(), client.script_exists(digest)) for client in clients] == [([], [False])] * 4


def queues_see_data_that_is_there():
    with cluster(BINARY, 3, *THREE_COPIES) as nodes:
        producer, worker, _ = clients_of(nodes)
        producer.rpush("ready", *range(300))
        assert all(worker.blpop("ready", 0.001) for _ in range(300))
        pipeline = producer.pipeline(transaction=False)
        for number in range(1500):
            pipeline.set(f"job:{number}", 1).lpush("queue", number)
        threading.Thread(target=pipeline.execute).start()
        assert all(worker.get(b"job:" + worker.brpop("queue", 20)[1]) for _ in range(1500))


def transactions_and_values_exceed_a_mebibyte():
    with cluster(BINARY, 3, *THREE_COPIES) as nodes:
        client, other, _ = clients_of(nodes)
        transaction = client.pipeline()
        for number in range(1000):
            transaction.set(f"{{tag}}{number}", b"x" * 3000)
        assert transaction.execute() == [True] * 1000
        assert client.msetnx({f"{{tag}}new{number}": 1 for number in range(1000)})
        value = b"x" * 3_000_000
        assert client.set("string", value) and other.get("string") == value
        assert client.hset("hash", "field", value) and other.hget("hash", "field") == value


def a_script_lists_the_keys_of_a_pinned_database():
    with cluster(BINARY, 3, *THREE_COPIES, "--pinned-databases", "1") as nodes:
        client = redis.Redis(port=nodes.nodes[0].port, db=1)
        keys = filled(client, 50)
        script = "local keys = redis.call('KEYS', ARGV[1]) redis.call('DEL', unpack(keys)) return keys"
        assert sorted(client.eval(script, 0, "key*")) == keys and client.mget(keys) == [None] * 50


def sentinel_clients_follow_a_failover():
    with cluster(BINARY, 3, *THREE_COPIES, "--cores", "1") as nodes:
        sentinel = redis.Sentinel([("127.0.0.1", node.port) for node in nodes.nodes], socket_timeout=5)
        addresses = {client.sentinel_get_master_addr_by_name("mymaster", True) for client in clients_of(nodes)}
        ((_, port),) = addresses
        assert len(sentinel.discover_slaves("mymaster")) == 2
        master, (dying,) = sentinel.master_for("mymaster"), [node for node in nodes.nodes if node.port == port]
        listener = subscribed(redis.Redis(port=sentinel.discover_slaves("mymaster")[1][1]), "+switch-master")
        assert master.set("key", 1) and listener.get_message(timeout=0.2) is None
        dying.kill()
        new_port = int(listener.get_message(timeout=20)["data"].split()[-1])
        assert new_port != port and master.get("key") == b"1" and master.set("key", 2)
        dying.start()
        until(nodes.is_ready, 60, "the return of the node")
        assert sentinel.discover_master("mymaster")[1] == new_port


CHECKS = [
    one_copy_is_listed_whole_or_not_at_all,
    three_copies_are_listed_once_while_nodes_join_and_die,
    subscribers_of_all_nodes_count,
    cluster_clients_get_each_keyspace_event_once,
    a_node_that_is_copying_hides_no_key_or_event_of_its_slots,
    scripts_and_functions_reach_every_node,
    queues_see_data_that_is_there,
    transactions_and_values_exceed_a_mebibyte,
    a_script_lists_the_keys_of_a_pinned_database,
    sentinel_clients_follow_a_failover,
]

if __name__ == "__main__":
    run_checks(CHECKS, lambda check: check())

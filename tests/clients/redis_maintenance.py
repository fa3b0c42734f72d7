"""redis-py with its default settings follows what a node announces before it leaves."""

import subprocess
import time

from harness import binary_from_arguments, require
from nodes import cluster, until

(redis,) = require("redis")


def pushes_of(connection, seconds=30):
    """The next push, as redis-py's parser has read it."""
    told = []
    connection._parser.set_node_moving_push_handler(told.append)
    connection._parser.set_oss_cluster_maint_push_handler(told.append)

    def is_told():
        connection.send_command("PING")
        assert connection.read_response() == b"PONG"
        return told

    until(is_told, seconds, "a push")
    return told[0]


def listener(port):
    return redis.Redis(host="127.0.0.1", port=port).connection_pool.get_connection()


def drain(node):
    name = f"127.0.0.1:{node.link_port}"
    command = [binary, "cluster", "drain", name, "--yes", "--admin", f"127.0.0.1:{node.admin_port}"]
    return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)


binary = binary_from_arguments()
with cluster(binary, 2, 2, 1) as nodes:
    leaving, staying = nodes[0], nodes[1:]
    plain, deaf = listener(leaving.port), listener(leaving.port)
    deaf.send_command("CLIENT", "MAINT_NOTIFICATIONS", "OFF")
    assert deaf.read_response() == b"OK"
    blocked = listener(leaving.port)
    blocked.send_command("BLPOP", "nothing", 0)
    # A node announces the slots of the last join at its next heartbeat.
    time.sleep(1.5)
    aware = listener(staying[0].redis_port)
    unwanted = []
    deaf._parser.set_node_moving_push_handler(unwanted.append)
    client = redis.RedisCluster(host="127.0.0.1", port=staying[0].redis_port)
    assert len(client.get_primaries()) == 3
    assert client.ping(target_nodes="primaries")
    slots = sum(1 for slot in range(16384) if client.nodes_manager.get_node_from_slot(slot).port == leaving.redis_port)

    draining = drain(leaving)
    moving = pushes_of(plain)
    assert moving.new_node_host == "127.0.0.1" and moving.new_node_port in [node.port for node in staying], moving
    blocked._sock.settimeout(30)
    assert blocked._sock.recv(1) == b">", "one that waits for an element is told meanwhile"
    blocked.disconnect()
    deaf.send_command("PING")
    assert deaf.read_response() == b"PONG" and not unwanted

    moves = pushes_of(aware).nodes_to_slots_mapping
    assert list(moves) == [f"127.0.0.1:{leaving.redis_port}"], moves
    ranges = [part.split("-") for to in moves.popitem()[1] for text in to.values() for part in text.split(",")]
    assert sum(int(ends[-1]) - int(ends[0]) + 1 for ends in ranges) == slots

    # It has the new map without an error or a MOVED having told it.
    def has_new_map():
        for node in staying:
            assert client.ping(target_nodes=client.get_node("127.0.0.1", node.redis_port))
        return len(client.get_primaries()) == 2

    until(has_new_map, 10, "the client reads the map again")
    assert draining.wait(30) == 0
    assert all(client.set(f"key:{number}", number) for number in range(200))
print("ok")

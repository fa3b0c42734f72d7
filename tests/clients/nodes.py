"""Clusters of real nodes for cluster-aware clients of Redis."""

import contextlib
import socket
import time

from harness import Server, free_port


def ask(port, command):
    """What a node answers to a command without line breaks in its arguments."""
    with socket.create_connection(("127.0.0.1", port), timeout=20) as connection:
        connection.sendall(command.encode() + b"\r\nQUIT\r\n")
        with connection.makefile("rb") as answer:
            return answer.read().decode()


def until(holds, seconds, what):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.05)


@contextlib.contextmanager
def cluster(binary, copies, write=None, read=None, count=3):
    """Nodes that keep this many copies of each key; `redis_port` is where they take cluster-aware clients."""
    links = [free_port() for _ in range(count)]
    join = ",".join(f"127.0.0.1:{port}" for port in links)
    quorums = ["--replicas", str(copies), "--write-quorum", str(write or 1), "--read-quorum", str(read or 1)]
    nodes = []
    try:
        for link in links:
            port = free_port()
            flags = ["--redis-port", str(port), "--redis-cluster", "--cluster-listen", f"127.0.0.1:{link}"]
            nodes.append(Server(binary, 64, 1, "1m", *flags, "--join", join, *quorums, "--log", "error"))
            nodes[-1].redis_port = port
        until(lambda: all(is_ready(node, count) for node in nodes), 30, "a cluster of all nodes")
        yield nodes
    finally:
        for node in nodes:
            node.process.kill()
            node.process.wait()


def is_ready(node, count):
    facts = ask(node.redis_port, "CLUSTER INFO")
    return "cluster_state:ok" in facts and f"cluster_size:{count}\r" in facts

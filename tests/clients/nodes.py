"""Clusters of real nodes for clients of Redis."""

import contextlib
import socket
import subprocess
import time

from harness import Server, core_counts, free_port, server


def ask(port, command):
    """What a node answers to a command without line breaks in its arguments."""
    with socket.create_connection(("127.0.0.1", port), timeout=20) as connection:
        connection.sendall(command.encode() + b"\r\nQUIT\r\n")
        with connection.makefile("rb") as answer:
            return answer.read().decode()


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def until(holds, seconds, what):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.05)


@contextlib.contextmanager
def cluster(binary, copies, write=None, read=None, count=3, more=(), memory_mib=64):
    """Nodes that keep this many copies of each key; `redis_port` is where they take cluster-aware clients."""
    links = [free_port() for _ in range(count)]
    join = ",".join(f"127.0.0.1:{port}" for port in links)
    quorums = ["--replicas", str(copies), "--write-quorum", str(write or 1), "--read-quorum", str(read or 1)]
    nodes = []
    try:
        for link in links:
            port, admin = free_port(), free_port()
            flags = ["--redis-port", str(port), "--redis-cluster", "--cluster-listen", f"127.0.0.1:{link}"]
            flags += ["--admin", f"127.0.0.1:{admin}"]
            nodes.append(Server(binary, memory_mib, 1, "1m", *flags, "--join", join, *quorums, "--log", "error", *more))
            nodes[-1].redis_port, nodes[-1].link_port, nodes[-1].admin_port = port, link, admin
        until(lambda: all(is_ready(node, count) for node in nodes), 30, "a cluster of all nodes")
        yield nodes
    finally:
        for node in nodes:
            node.process.kill()
            node.process.wait()


def is_ready(node, count):
    try:
        facts = ask(node.redis_port, "CLUSTER INFO")
    except ConnectionRefusedError:
        # A starting node opens this port after its main port.
        return False
    # With a leader, one node has all slots.
    size = "cluster_known_nodes" if "all" in node.arguments else "cluster_size"
    return "cluster_state:ok" in facts and f"{size}:{count}\r" in facts


def start(stack, command, **options):
    """Starts a process, which is killed when the ExitStack ends."""
    process = stack.enter_context(subprocess.Popen([str(word) for word in command], **options))
    stack.callback(process.kill)
    return process


def three_ports():
    """Free ports that are consecutive."""
    ports = []
    while len(ports) < 3 or ports[-1] != ports[-3] + 2:
        ports.append(free_port())
    return ports[-3:]


def start_with_roles(stack, binary, port_flag, flags):
    """Starts three nodes at 3-2-2, and returns their processes by main port.

    The next port is that of `port_flag`, and the one after it is the replica port.
    """
    links, nodes = [f"127.0.0.1:{free_port()}" for _ in range(3)], {}
    shared = "-l 127.0.0.1 -t 1 -m 64 --log error --replicas 3 --write-quorum 2 --read-quorum 2 --probe-period 250ms"
    for link in links:
        port, second, replica = three_ports()
        own = ["-p", port, port_flag, second, "--replica-port", replica, "--cluster-listen", link]
        nodes[port] = start(stack, [binary, *shared.split(), *own, "--join", ",".join(links), *flags])
    return nodes


def setups(binary):
    """A node with one core, one with all, and one of three that keep three copies; each with its description."""
    for cores in core_counts():
        with server(binary, 64, cores) as running:
            running.is_clustered = False
            yield running, f"{cores} cores"
    with cluster(binary, 3, 2, 2, more=["--split-transactions"]) as nodes:
        nodes[0].is_clustered = True
        yield nodes[0], "three nodes"

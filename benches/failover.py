#!/usr/bin/env python3
"""What faults and maintenance cost in a strict cluster: three nodes at 3-2-2, with write-ahead logs.

    benches/failover.py --binary target/release/ringlane

The cluster holds a million keys of 100 bytes. During each event, every node that keeps running has one
client that repeats GET and one that repeats INCR, and reconnects after a failure. The gap is the longest
time between two of a client's successes. Each round has all events, and a cell is the median of the rounds,
with the smallest and the largest. It needs `ss`. Further arguments go to each node.

The cluster has one leader. With --spread it runs several groups, so every node is a leader.
"""

import argparse
import contextlib
import http.client
import itertools
import json
import re
import signal
import socket
import statistics
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator

from replicated_log import System, free_ports, wait_until

KEYS = 1_000_000
MISSED_WRITES = 100_000
VALUE = b"x" * 100


class Client(threading.Thread):
    """Repeats a command whose reply is one line, on enough keys to reach every group."""

    def __init__(self, port: int, command: bytes) -> None:
        super().__init__(daemon=True)
        self.port, self.commands = port, itertools.cycle(b"%s:%d\r\n" % (command, key) for key in range(32))
        self.failures, self.gap, self.is_wanted = 0, 0.0, True
        self.start()

    def run(self) -> None:
        last = time.monotonic()
        while self.is_wanted:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), 20) as link:
                while link.send(next(self.commands)) and link.recv(4096)[:1] in (b":", b"$"):
                    self.gap, last = max(self.gap, time.monotonic() - last), time.monotonic()
                    if not self.is_wanted:
                        return
                    time.sleep(0.001)
            self.failures += 1
        self.gap = max(self.gap, time.monotonic() - last)


class Cluster:
    """Three of four nodes, which end when `stack` closes."""

    def __init__(self, binary: str, flags: list[str], stack: contextlib.ExitStack) -> None:
        self.binary, self.flags, self.stack, self.ports = binary, flags, stack, free_ports(12)
        self.directories = [stack.enter_context(tempfile.TemporaryDirectory()) for _ in range(4)]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.figures: dict[tuple[str, str], list[float]] = defaultdict(list)
        for node in range(3):
            self.start(node)
        self.await_health()

    def start(self, node: int) -> None:
        seeds = ",".join(f"127.0.0.1:{port}" for port in self.ports[8:11])
        flags = (
            f"-l 127.0.0.1 -p {self.ports[node]} --admin 127.0.0.1:{self.ports[4 + node]} --node-id n{node} -m 1024"
            f" --cluster-listen 127.0.0.1:{self.ports[8 + node]} --join {seeds} --log error"
            " --replicas 3 --write-quorum 2 --read-quorum 2"
        )
        words = [self.binary, *flags.split(), "--log-dir", self.directories[node], *self.flags]
        self.processes[node] = self.stack.enter_context(subprocess.Popen(words))
        self.stack.callback(self.processes[node].kill)

    def stop(self, node: int, how: signal.Signals) -> None:
        self.processes[node].send_signal(how)
        self.processes.pop(node).wait(60)

    def page(self, node: int, path: str) -> bytes | None:
        admin = http.client.HTTPConnection("127.0.0.1", self.ports[4 + node], timeout=10)
        with contextlib.suppress(OSError), contextlib.closing(admin):
            admin.request("GET", path)
            response = admin.getresponse()
            return response.read() if response.status == 200 else None
        return None

    def await_health(self) -> None:
        wait_until(lambda: all(self.page(node, "/safe-to-stop") is not None for node in self.processes))

    def node_of(self, role: str) -> int:
        name = json.loads(self.page(min(self.processes), "/cluster/status") or b"").get("leader")
        leader = int(name[1:]) if name else min(self.processes)
        return leader if role == "leader" else min(set(self.processes) - {leader})

    def write(self, count: int) -> int:
        """Returns the bytes of the commands."""
        sent = 0
        with socket.create_connection(("127.0.0.1", self.ports[self.node_of("leader")]), 20) as link:
            replies = link.makefile("rb")
            for first in range(0, count, 1000):
                form = b"*3\r\n$3\r\nSET\r\n$11\r\nkey:%07d\r\n$100\r\n%s\r\n"
                batch = b"".join(form % (key, VALUE) for key in range(first, first + 1000))
                link.sendall(batch)
                sent += len(batch)
                if replies.read(5000) != b"+OK\r\n" * 1000:
                    raise SystemExit("a write has failed")
        return sent

    def received_bytes(self, node: int) -> int:
        lines = subprocess.run(["ss", "-tinpO"], capture_output=True, text=True, check=True).stdout
        return sum(map(int, re.findall(rf"pid={self.processes[node].pid},.*bytes_received:(\d+)", lines)))

    @contextlib.contextmanager
    def observed(self, event: str, node: int) -> Iterator[None]:
        """Records what the clients of the other nodes see of an event at `node`."""
        ports = [self.ports[other] for other in self.processes if other != node]
        readers, writers = ([Client(port, it) for port in ports] for it in (b"GET none", b"INCR count"))
        time.sleep(0.3)
        yield
        time.sleep(1)
        for client in readers + writers:
            client.is_wanted = False
            client.join()
        self.figures[event, "failed requests"].append(sum(it.failures for it in readers + writers))
        self.figures[event, "gap of reads, s"].append(max(it.gap for it in readers))
        self.figures[event, "gap of writes, s"].append(max(it.gap for it in writers))


def restart(cluster: Cluster, role: str, how: signal.Signals) -> None:
    node, event = cluster.node_of(role), f"{how.name} of the {role}"
    with cluster.observed(event, node):
        cluster.stop(node, how)
    missed = cluster.write(MISSED_WRITES)
    with cluster.observed("Return of a stopped or killed node", node):
        cluster.start(node)
        cluster.await_health()
        cluster.figures[event, "bytes fetched / bytes of missed commands"].append(cluster.received_bytes(node) / missed)


def hang(cluster: Cluster, role: str) -> None:
    node = cluster.node_of(role)
    with cluster.observed(f"The {role} hangs for 4 s", node):
        cluster.processes[node].send_signal(signal.SIGSTOP)
        time.sleep(4)
        cluster.processes[node].send_signal(signal.SIGCONT)
        cluster.await_health()


def replace_leader(cluster: Cluster) -> None:
    (node,) = set(range(4)) - set(cluster.processes)
    cluster.directories[node] = cluster.stack.enter_context(tempfile.TemporaryDirectory())
    with cluster.observed("A fourth node joins", node):
        cluster.start(node)
        cluster.await_health()
    node = cluster.node_of("leader")
    with cluster.observed("The leader is drained", node):
        words = f"cluster drain n{node} --yes --admin 127.0.0.1:{cluster.ports[4 + node]}".split()
        subprocess.run([cluster.binary, *words], check=True, stdout=subprocess.DEVNULL, timeout=120)
        cluster.processes.pop(node).wait(60)
        cluster.await_health()


def idle(cluster: Cluster) -> None:
    systems = [System(0, [process.pid]) for process in cluster.processes.values()]
    before = [it.cpu_seconds() for it in systems]
    time.sleep(5)
    used = max(it.cpu_seconds() - earlier for it, earlier in zip(systems, before, strict=True))
    cluster.figures["No requests", "CPU of the busiest node, %"].append(100 * used / 5)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--binary", required=True)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--spread", action="store_true")
    options, flags = parser.parse_known_args()
    with contextlib.ExitStack() as stack:
        cluster = Cluster(options.binary, flags if options.spread else ["--pinned-databases", "all", *flags], stack)
        cluster.write(KEYS)
        for _ in range(options.rounds):
            # Groups follow the ring when its members have been the same for 10 s.
            time.sleep(12 if options.spread else 0)
            for role in ("leader",) if options.spread else ("leader", "follower"):
                restart(cluster, role, signal.SIGTERM)
                restart(cluster, role, signal.SIGKILL)
                hang(cluster, role)
            idle(cluster)
            replace_leader(cluster)
    for (event, figure), values in cluster.figures.items():
        print(f"| {event} | {figure} | {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f}) |")


if __name__ == "__main__":
    main()

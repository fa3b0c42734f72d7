"""Starts nodes with no flags beyond those that a test names, and runs a script's checks against them."""

import contextlib
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

from harness import Server, free_port
from nodes import ask, until


class BareServer(Server):
    """A node on a free port."""

    def __init__(self, binary: str, *flags: str) -> None:
        self.port = free_port()
        self.arguments = [binary, "--port", str(self.port), "--log", "error", *flags]
        self.start()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def standalone(binary: str, *flags: str) -> Iterator[BareServer]:
    node = BareServer(binary, *flags)
    try:
        yield node
        assert node.process.poll() in (None, 0), "the server has crashed"
    finally:
        node.kill()


class BareCluster:
    """Nodes that have joined the first one. Each has a port for Redis Cluster clients in `cluster_ports`."""

    def __init__(self, binary: str, *flags: str) -> None:
        self.binary, self.flags, self.seed = binary, flags, f"127.0.0.1:{free_port()}"
        self.nodes: list[BareServer] = []
        self.cluster_ports: list[int] = []

    def grow(self, count: int = 1) -> None:
        for _ in range(count):
            link = f"127.0.0.1:{free_port()}" if self.nodes else self.seed
            self.cluster_ports.append(free_port())
            flags = ["--cluster-listen", link, "--join", self.seed, "--admin", f"127.0.0.1:{free_port()}"]
            flags += ["--redis-cluster", "--redis-port", str(self.cluster_ports[-1]), "--memory", "256"]
            self.nodes.append(BareServer(self.binary, *flags, *self.flags))
        until(self.is_ready, 60, "a cluster of all nodes")

    def is_settled(self) -> bool:
        facts = [fact for node in self.nodes for fact in node.stats("cluster").items()]
        return len({value for name, value in facts if name == "epoch" or name.endswith(":settled")}) == 1

    def is_ready(self) -> bool:
        ports = [port for port, node in zip(self.cluster_ports, self.nodes) if node.process.poll() is None]
        with contextlib.suppress(ConnectionRefusedError):
            wanted = ("cluster_state:ok", f"cluster_known_nodes:{len(self.nodes)}\r")
            return all(fact in ask(port, "CLUSTER INFO") for port in ports for fact in wanted)
        return False


@contextlib.contextmanager
def cluster(binary: str, count: int, *flags: str) -> Iterator[BareCluster]:
    nodes = BareCluster(binary, *flags)
    try:
        nodes.grow(count)
        # Until then, the death of a node is a second fault.
        until(nodes.is_settled, 60, "the end of the joins")
        yield nodes
    finally:
        for node in nodes.nodes:
            with contextlib.suppress(subprocess.SubprocessError):
                node.kill()


def run_checks(checks: list[Callable[..., None]], run: Callable[[Callable[..., None]], None]) -> None:
    """Runs the checks that the arguments after the binary name, or all."""
    for check in checks:
        if check.__name__ in sys.argv[2:] or not sys.argv[2:]:
            started = time.monotonic()
            run(check)
            print(f"{check.__name__}: {time.monotonic() - started:.2f} s", flush=True)

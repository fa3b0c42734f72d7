"""Starts Ringlane and its peers on free ports of 127.0.0.1, and ends them."""

import os
import random
import shlex
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

from rows import Layout

HOST = "127.0.0.1"
CPUS = sorted(os.sched_getaffinity(0))
START_SECONDS = 20
# Groups follow the ring when its members have been the same for 10 s.
REGROUPING_SECONDS = 12


class Failure(Exception):
    """A cell has no valid figures."""


class Kind(Enum):
    RINGLANE = auto()
    VALKEY = auto()
    OTHER = auto()


@dataclass(frozen=True)
class Server:
    name: str
    kind: Kind
    # Ringlane's gets its flags appended. A peer's has {port}, and may have {threads}.
    command: str


@dataclass(frozen=True)
class Running:
    port: int
    pids: list[int]


def listed(numbers: Sequence[int]) -> str:
    return ",".join(map(str, numbers))


def placement(layout: Layout) -> tuple[list[int], list[int]]:
    """The CPUs of the server, and those of the generator."""
    half = len(CPUS) // 2
    if layout is Layout.ONE_CPU:
        return CPUS[:1], CPUS[-1:]
    if layout is Layout.ROUTED and half:
        return CPUS[:half], CPUS[half:]
    return CPUS, CPUS


def encode(*words: str) -> bytes:
    return (f"*{len(words)}\r\n" + "".join(f"${len(it)}\r\n{it}\r\n" for it in words)).encode()


def ask(port: int, request: bytes) -> str:
    """The first line of the reply, or nothing if the server does not answer."""
    try:
        with socket.create_connection((HOST, port), timeout=5) as client:
            client.sendall(request)
            with client.makefile("rb") as replies:
                return replies.readline().decode(errors="replace").strip()
    except OSError:
        return ""


def listens(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex((HOST, port)) == 0


def free_ports(count: int) -> range:
    """Consecutive ports below the ephemeral ones, free for both TCP and UDP."""
    for _ in range(100):
        first = random.randrange(12_000, 32_000 - count)
        try:
            for port in range(first, first + count):
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    with socket.socket(type=kind) as probe:
                        probe.bind((HOST, port))
        except OSError:
            continue
        return range(first, first + count)
    raise Failure(f"found no {count} free ports in a row")


def ringlane_commands(server: Server, layout: Layout, cores: int, ports: range) -> list[str]:
    cpus, _ = placement(layout)
    command = server.command
    if cores != len(cpus):
        command += f" --cores {cores}"
    if cores > len(cpus):
        # Only --cpus allows more cores than CPUs, and it changes the default of --pin.
        command += f" --cpus {listed((cpus * cores)[:cores])} --pin auto"
    if layout is Layout.PINNED:
        command += " --consolidate off"
    if layout is Layout.ROUTED:
        command += f" --shard-ports {ports[6]}"
    if not layout.is_cluster:
        return [f"{command} --port {ports[0]}"]
    links = [f"{HOST}:{port}" for port in ports[3:6]]
    command += f" --replicas 3 --write-quorum 2 --read-quorum 2 --join {','.join(links)}"
    command += " --memory 1GiB --eviction none"
    if layout is Layout.STORE:
        command += " --pinned-databases all"
    return [
        f"{command} --port {ports[node]} --node-id n{node} --cluster-listen {link}"
        f" --admin {HOST}:{ports[6 + node]}"
        for node, link in enumerate(links)
    ]


def peer_commands(server: Server, layout: Layout, threads: int, ports: range) -> list[str]:
    command = server.command.replace("{threads}", str(threads))
    first, *others = (command.replace("{port}", str(port)) for port in ports[:3])
    if not layout.is_cluster:
        return [first]
    replicas = [f"{other} --replicaof {HOST} {ports[0]}" for other in others]
    return [f"{first} --repl-diskless-sync-delay 0", *replicas]


def sync_flags(server: Server, directory: Path) -> list[str]:
    if server.kind is Kind.VALKEY:
        return ["--appendonly", "yes", "--appendfsync", "always"]
    data = str(directory / "data")
    return ["--snapshot-dir", data, "--log-dir", data, "--fsync", "always"]


def replicates(server: Server, ports: range) -> bool:
    """Whether a write through the first process can be read through the other two."""
    if ask(ports[0], encode("SET", "formed", "1")) != "+OK":
        return False
    if server.kind is Kind.RINGLANE:
        return all(ask(port, encode("EXISTS", "formed")) == ":1" for port in ports[1:3])
    # A replica gets the key with its first copy, before the stream of writes has begun.
    return ask(ports[0], encode("WAIT", "2", "50")) == ":2"


def settle(server: Server, layout: Layout, ports: range) -> None:
    """Gives a new cluster of Ringlane the leaders of its layout."""
    if layout is Layout.SHARDED_STORE:
        time.sleep(REGROUPING_SECONDS)
        return
    words = [shlex.split(server.command)[0], "cluster", "promote", "n0", "--yes", "--admin", f"{HOST}:{ports[6]}"]
    done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
    if done.returncode != 0:
        raise Failure(f"the first node did not become the leader: {done.stderr[-300:]}")


@contextmanager
def started(server: Server, layout: Layout, cores: int) -> Iterator[Running]:
    # Three ports for clients, three for links, and one for each core or admin port.
    ports = free_ports(6 + max(3, cores))
    commands = ringlane_commands if server.kind is Kind.RINGLANE else peer_commands
    taskset = ["taskset", "-c", listed(placement(layout)[0])]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        log = stack.enter_context((directory / "log").open("ab"))
        processes: list[subprocess.Popen[bytes]] = []

        def wait_until(ready: Callable[[], bool]) -> None:
            deadline = time.monotonic() + START_SECONDS
            while not ready():
                if time.monotonic() > deadline or any(it.poll() is not None for it in processes):
                    said = (directory / "log").read_text(errors="replace")
                    raise Failure(f"{server.name} did not start: {said[-300:]}")
                time.sleep(0.005)

        for number, command in enumerate(commands(server, layout, cores, ports)):
            words = shlex.split(command)
            if server.kind is Kind.VALKEY:
                words += ["--dir", str(directory), "--dbfilename", f"{number}.rdb"]
            if layout is Layout.SYNCED:
                words += sync_flags(server, directory)
            process = stack.enter_context(subprocess.Popen(taskset + words, stdout=log, stderr=log))
            stack.callback(process.kill)
            processes.append(process)
            wait_until(lambda: listens(ports[len(processes) - 1]))
        if layout.is_cluster:
            wait_until(lambda: replicates(server, ports))
        if layout.is_cluster and server.kind is Kind.RINGLANE:
            settle(server, layout, ports)
        yield Running(ports[0], [process.pid for process in processes])

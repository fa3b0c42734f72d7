"""What the clients of three nodes see while one of them stops, dies or hangs."""

import os
import signal
import socket
import threading
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from itertools import cycle, pairwise

from rows import Layout
from servers import CPUS, HOST, Failure, Server, ask, encode, started

# Enough keys to reach every group of a sharded store.
KEYS = 32
SECONDS_BEFORE = 1.0
SECONDS_AFTER = 3.0
EVENTS = {"stopped": signal.SIGTERM, "killed": signal.SIGKILL, "hung": signal.SIGSTOP}


@dataclass(frozen=True)
class Trial:
    """One event. Times are seconds since the signal."""

    successes: list[float]
    failures: int
    # The longest time between two successes of one client.
    gap: float
    lost_writes: int


class Client(threading.Thread):
    """Increments its counters in turn, about once a millisecond. It reconnects after a failure."""

    def __init__(self, port: int) -> None:
        super().__init__(daemon=True)
        self.port = port
        self.keys = cycle(f"counter:{port}:{number}" for number in range(KEYS))
        self.acknowledged: Counter[str] = Counter()
        self.successes: list[float] = []
        self.failures = 0
        self.is_done = threading.Event()

    def run(self) -> None:
        while not self.is_done.is_set():
            with suppress(OSError), socket.create_connection((HOST, self.port), 20) as link:
                while not self.is_done.wait(0.001) and self.increment(link):
                    pass
            self.failures += not self.is_done.wait(0.001)

    def increment(self, link: socket.socket) -> bool:
        key = next(self.keys)
        link.sendall(encode("INCR", key))
        if not link.recv(4096).startswith(b":"):
            return False
        self.acknowledged[key] += 1
        self.successes.append(time.monotonic())
        return True

    def lost_writes(self) -> int:
        """A failed request may have been executed, so a counter can also be too high."""
        lost = 0
        for key, count in self.acknowledged.items():
            reply = ask(self.port, encode("INCRBY", key, "0"))
            if not reply.startswith(":"):
                raise Failure(f"reading {key} after the failover: {reply or 'no reply'}")
            lost += max(0, count - int(reply[1:]))
        return lost


def trial(server: Server, layout: Layout, event: str) -> Trial:
    """Signals the first node of a new cluster, which leads some or all keys."""
    with started(server, layout, len(CPUS)) as running:
        clients = [Client(running.port + node) for node in (1, 2)]
        for client in clients:
            client.start()
        time.sleep(SECONDS_BEFORE)
        origin = time.monotonic()
        os.kill(running.pids[0], EVENTS[event])
        time.sleep(SECONDS_AFTER)
        end = time.monotonic()
        for client in clients:
            client.is_done.set()
        for client in clients:
            client.join()
        gaps = (b - a for it in clients for a, b in pairwise([*it.successes, end]))
        return Trial(
            successes=sorted(round(at - origin, 3) for it in clients for at in it.successes),
            failures=sum(it.failures for it in clients),
            gap=max(gaps),
            lost_writes=sum(it.lost_writes() for it in clients),
        )

#!/usr/bin/env python3
"""How soon a node with --memory-dir has its first hit, and how often a kill under load costs a core.

    cargo build --release --workspace && benches/warm.py target/release/ringlane --items 8000000

The node has one core, on one CPU; the load runs on another. ringload is taken from beside the server. Times are from
just before exec, when the last process has ended, to the value of a key.
"""

import argparse
import random
import re
import socket
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from cluster import free_port
from snapshot import MIB, ask


class Node:
    """The processes that follow each other with one memory."""

    def __init__(self, directory):
        self.port, self.directory, self.process = free_port(), directory, None
        self.memory = OPTIONS.items * (OPTIONS.value_bytes + 60) * 5 // 4 // MIB + 64

    def start(self):
        """The seconds until it answers, and whether that was a hit."""
        flags = f"-p {self.port} -m {self.memory} --cpus {OPTIONS.server_cpu} --log info {OPTIONS.flags}"
        self.log, begun = tempfile.TemporaryFile(), time.monotonic()
        self.process = subprocess.Popen([OPTIONS.server, *flags.split(), "--memory-dir", self.directory], stderr=self.log)
        while self.process.poll() is None:
            try:
                with socket.create_connection(("127.0.0.1", self.port), timeout=300) as connection:
                    connection.sendall(b"get probe\r\n")
                    is_hit = connection.recv(100).startswith(b"VALUE")
                return time.monotonic() - begun, is_hit
            except OSError:
                time.sleep(0.001)
        raise SystemExit(f"the node has ended: {self.said()}")

    def said(self):
        return Path(f"/proc/self/fd/{self.log.fileno()}").read_text()

    def await_verified(self):
        """The seconds from now on."""
        begun = time.monotonic()
        while "has verified" not in self.said():
            assert self.process.poll() is None, self.said()
            time.sleep(0.01)
        return time.monotonic() - begun

    def end(self, is_graceful):
        (self.process.terminate if is_graceful else self.process.kill)()
        self.process.wait()

    def load(self, keys, *flags):
        command = [OPTIONS.server.with_name("ringload"), "run", "-a", f"127.0.0.1:{self.port}", "--protocol", "redis"]
        command += ["--cpus", OPTIONS.load_cpu, "--keys", str(keys), "--value-bytes", str(OPTIONS.value_bytes)]
        command += ["--popularity", "uniform", "--warmup", "0", "--closed", "--quiet", *flags]
        return subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def restarts(node):
    node.start()
    assert node.load(OPTIONS.items, "--populate=yes", "--seconds", "0.1").wait() == 0
    ask(node.port, "SET", "probe", "1")
    items = ask(node.port, "DBSIZE")
    huge = re.search(r"ShmemPmdMapped: +(\d+)", Path(f"/proc/{node.process.pid}/smaps_rollup").read_text())[1]
    held = Path(node.directory, "memory").stat().st_blocks * 512
    print(f"{int(items[1:]):,} items in {held / MIB:,.0f} MiB, {int(huge) >> 10:,} of them in huge pages")
    for name, is_graceful, more in (("SIGTERM", True, 0), ("kill -9", False, 0), ("SIGTERM, other --memory", True, 1)):
        firsts, walks = [], []
        for _ in range(1 if more else OPTIONS.rounds):
            node.end(is_graceful)
            node.memory += more
            seconds, is_hit = node.start()
            assert is_hit and ask(node.port, "DBSIZE") == items, node.said()
            firsts.append(seconds * 1000)
            walks += [] if more else [node.await_verified()]
        walk = f"; verified {statistics.median(walks):.2f} s later" if walks else ""
        print(f"  after {name}: first hit in {statistics.median(firsts):,.0f} ms, at most {max(firsts):,.0f}{walk}")


def kills(node):
    for name, flags in LOADS.items():
        caught = 0
        for _ in range(OPTIONS.kills):
            running = node.load(100_000, "--populate=no", "--seconds", "5", *flags.split())
            time.sleep(0.2 + random.random() / 10)
            assert running.poll() is None, "the load has ended"
            node.end(False)
            running.kill()
            running.wait()
            caught += not node.start()[1]
            ask(node.port, "SET", "probe", "1")
            if "took over" in node.said():
                node.await_verified()
        print(f"  killed under all the load that it takes, {name}: dropped {caught} of {OPTIONS.kills} times")


LOADS = {"9 gets to 1 set": "--mix get=9,set=1", "only sets, 16 at a time": "--mix set=1 --pipeline 16"}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", type=Path)
    parser.add_argument("--items", type=int, default=2_000_000)
    parser.add_argument("--value-bytes", type=int, default=500)
    parser.add_argument("--rounds", type=int, default=3, help="of each kind of restart")
    parser.add_argument("--kills", type=int, default=40, help="under each load, of a node with 100,000 items")
    parser.add_argument("--directory", default="/dev/shm", help="on tmpfs or hugetlbfs")
    parser.add_argument("--flags", default="", help="further flags of the server")
    parser.add_argument("--server-cpu", default="0")
    parser.add_argument("--load-cpu", default="1")
    OPTIONS = parser.parse_args()
    for measure in (restarts, kills):
        with tempfile.TemporaryDirectory(dir=OPTIONS.directory) as home:
            subject = Node(home)
            try:
                if measure is kills:
                    subject.start()
                    ask(subject.port, "SET", "probe", "1")
                measure(subject)
            finally:
                subject.end(False)

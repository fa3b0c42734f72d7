"""Starts Valkey and the servers that are compared with it."""

import contextlib
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from harness import Server, every_core, free_port
from nodes import cluster


class Program(Server):
    """A server with exactly the given arguments. The last one is the flag for the port."""

    def __init__(self, *arguments: str) -> None:
        self.port = free_port()
        self.arguments = [*arguments, str(self.port)]
        self.start()


def find_valkey() -> str:
    """The path of valkey-server. Without one, the script exits with 77, which means skipped."""
    installed = Path(__file__).resolve().parents[3] / "target/ci/valkey/bin"
    found = os.environ.get("RINGLANE_VALKEY") or shutil.which("valkey-server")
    found = found or shutil.which("valkey-server", path=installed)
    if not found:
        print("SKIPPED: no program valkey-server; RINGLANE_VALKEY can name one", flush=True)
        sys.exit(77)
    return found


@contextlib.contextmanager
def running(*arguments: str) -> Iterator[Server]:
    program = Program(*arguments)
    try:
        yield program
    finally:
        program.process.kill()
        program.process.wait()


@contextlib.contextmanager
def valkey(binary: str) -> Iterator[Server]:
    # A high `hz` keeps short timeouts short. The locale decides the order of SORT ALPHA.
    flags = ["--save", "", "--logfile", os.devnull, "--hz", "500", "--locale-collate", "C", "--bind", "127.0.0.1"]
    with tempfile.TemporaryDirectory() as directory, running(binary, "--dir", directory, *flags, "--port") as server:
        yield server


@contextlib.contextmanager
def subject(binary: str, count: int, is_valkey: bool) -> Iterator[list[Server]]:
    """The nodes under test. A single Valkey stands in for any number of them."""
    if is_valkey:
        with valkey(binary) as server:
            yield [server] * count
    elif count == 1:
        with running(binary, "--cores", str(min(2, every_core())), "--log", "error", "--port") as server:
            yield [server]
    else:
        # `cluster` limits items to 1 MiB, and some strings of this test are longer.
        with cluster(binary, 3, 2, 2, count, more=["--max-item-size", "16MiB"], memory_mib=512) as nodes:
            yield nodes

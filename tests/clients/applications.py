"""Runs the programs in apps/, which use real libraries for Redis, on one node, on three nodes and on Valkey.

    python3 tests/clients/applications.py target/release/ringlane
    python3 tests/clients/applications.py target/release/ringlane --target three huey bull
    python3 tests/clients/applications.py --valkey target/ci/valkey/bin/valkey-server

The target `log` is three nodes that run the replicated log, with database 0.

A program gets three URLs, which name different nodes if there are three. Its keys are its own: the data is flushed
before it starts. The exit code is 1 if a program fails, or else 77 if one is not installed. `.ci/run tools` installs
all of them; use the Python in target/ci/venv.
"""

import argparse
import contextlib
import dataclasses
import importlib.util
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from harness import Server, free_port
from nodes import ask, until

APPS = Path(__file__).resolve().parent / "apps"
NODE_PATH = os.environ.get("NODE_PATH", str(APPS.parents[2] / "target/ci/node/node_modules"))
CLUSTER_FLAGS = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"]
PLACEMENT = {"three": ["--split-transactions", "--pinned-databases", "1"], "log": ["--pinned-databases", "all"]}
INTERPRETERS = {".py": [sys.executable], ".js": ["node"], ".php": ["php"], ".rb": ["ruby", "-W0"]}
SKIPPED = 77


@dataclasses.dataclass(frozen=True)
class Program:
    file: str
    modules: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    # Its scripts use undeclared keys, or keys with different tags, so on three nodes it uses the pinned database.
    is_pinned: bool = False
    # It runs on three nodes only, and gets their process ids after the URLs.
    kills_a_node: bool = False

    def missing(self) -> list[str]:
        """Programs in PHP and Ruby check their libraries themselves, and exit with 77."""
        folders = [Path(folder) for folder in NODE_PATH.split(os.pathsep)]
        missing = [name for name in self.modules if not importlib.util.find_spec(name)]
        missing += [name for name in self.packages if not any((folder / name).is_dir() for folder in folders)]
        interpreters = {self.command()[0], *(["node"] if self.packages else [])}
        return missing + [name for name in interpreters if not shutil.which(name)]

    def command(self) -> list[str]:
        path = APPS / self.file
        return [*INTERPRETERS[path.suffix], str(path)]


PROGRAMS = {
    "cacheops": Program("cacheops_queries.py", modules=("cacheops",), is_pinned=True),
    "dramatiq": Program("dramatiq_actors.py", modules=("dramatiq", "redis"), is_pinned=True),
    "huey": Program("huey_tasks.py", modules=("huey", "redis")),
    "channels": Program("channels_layers.py", modules=("channels_redis",), is_pinned=True),
    "celery": Program("celery_tasks.py", modules=("celery", "redis"), is_pinned=True),
    "bull": Program("bull_jobs.js", packages=("bull",), is_pinned=True),
    "bullmq": Program("bullmq_jobs.js", packages=("bullmq",), is_pinned=True),
    "bee-queue": Program("bee_queue_jobs.js", packages=("bee-queue",), is_pinned=True),
    "socket.io": Program(
        "socket_io_rooms.js", packages=("socket.io", "socket.io-client", "@socket.io/redis-adapter", "ioredis")
    ),
    "rate-limiter": Program("rate_limiter.js", packages=("rate-limiter-flexible", "ioredis")),
    "laravel": Program("laravel.php"),
    "symfony": Program("symfony_cache.php", is_pinned=True),
    "rails": Program("rails_cache.rb"),
    "haproxy": Program("haproxy_check.py", modules=("redis",)),
    "redis-lock": Program("redis_lock_threads.py", modules=("redis_lock",)),
    "walrus": Program("walrus_streams.py", modules=("walrus",), is_pinned=True),
    "flask-session": Program("flask_sessions.py", modules=("flask_session", "cachelib", "redis")),
    "sentinel": Program("sentinel_failover.py", modules=("redis",), packages=("ioredis",), kills_a_node=True),
}


class Node(Server):
    """A server with its default settings, except for a port and these flags."""

    def __init__(self, binary: str, *flags: str) -> None:
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.arguments = [binary, "--port", str(self.port), *flags]
        self.start()


def is_formed(nodes: list[Node]) -> bool:
    """Whether every node reports that all are alive and have their data."""
    for node in nodes:
        view = node.stats("cluster")
        states = [value for name, value in view.items() if name.startswith("member:") and name.endswith(":state")]
        settled = {value for name, value in view.items() if name.startswith("member:") and name.endswith(":settled")}
        weights = {value for name, value in view.items() if name.startswith("member:") and name.endswith(":weight")}
        if states != ["alive"] * len(nodes) or settled != {view.get("epoch")} or "0" in settled | weights:
            return False
    return True


def are_serving(nodes: list[Node]) -> bool:
    return all(ask(node.port, "EXISTS key").startswith(":") for node in nodes)


@contextlib.contextmanager
def output_to(descriptor: int) -> Iterator[None]:
    """Processes started meanwhile write there, not between the results."""
    saved = {stream: os.dup(stream) for stream in (1, 2)}
    try:
        for stream in saved:
            os.dup2(descriptor, stream)
        yield
    finally:
        for stream, original in saved.items():
            os.dup2(original, stream)
            os.close(original)


@contextlib.contextmanager
def started(target: str, binary: str) -> Iterator[list[Node]]:
    nodes: list[Node] = []
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile("a+", errors="replace") as log:
        is_expected = False
        try:
            with output_to(log.fileno()):
                if target == "valkey":
                    nodes.append(Node(binary, "--bind", "127.0.0.1", "--save", "", "--dir", folder))
                elif target == "one":
                    nodes.append(Node(binary))
                else:
                    links = [f"127.0.0.1:{free_port()}" for _ in range(3)]
                    flags = ["--join", ",".join(links), *CLUSTER_FLAGS, *PLACEMENT[target]]
                    nodes.extend(Node(binary, "--cluster-listen", link, *flags) for link in links)
                    until(lambda: is_formed(nodes) and are_serving(nodes), 30, "a cluster of all nodes")
            yield nodes
            is_expected = all(node.process.poll() in (None, -signal.SIGKILL) for node in nodes)
        finally:
            for node in nodes:
                node.process.kill()
                node.process.wait()
            if not is_expected:
                log.seek(0)
                print(f"The servers' log:\n{log.read()[-4000:]}", flush=True)


def run(program: Program, target: str, nodes: list[Node], seconds: float) -> tuple[str, str]:
    """Returns the verdict and the program's output."""
    if missing := program.missing():
        return "SKIPPED", f"not installed: {', '.join(missing)}"
    if not (reply := ask(nodes[0].port, "FLUSHALL")).startswith("+OK"):
        return "FAILED", f"FLUSHALL: {reply}"
    database = int(program.is_pinned and target == "three")
    arguments = [f"redis://{nodes[number % len(nodes)].address}/{database}" for number in range(3)]
    if program.kills_a_node:
        arguments += [str(node.process.pid) for node in nodes]
    with tempfile.TemporaryFile("a+", errors="replace") as output:
        environment = {**os.environ, "NODE_PATH": NODE_PATH}
        process = subprocess.Popen(
            [*program.command(), *arguments], env=environment, stdout=output, stderr=output, start_new_session=True
        )
        try:
            verdict = {0: "ok", SKIPPED: "SKIPPED"}.get(process.wait(seconds), "FAILED")
        except subprocess.TimeoutExpired:
            verdict = "FAILED"
            print(f"still running after {seconds:g} s", file=output, flush=True)
        finally:
            # Its children, too.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        if not program.kills_a_node and any(node.process.poll() is not None for node in nodes):
            verdict = "FAILED"
            print("a server has ended", file=output, flush=True)
        output.seek(0)
        return verdict, output.read()


def run_all(target: str, binary: str, names: list[str], options: argparse.Namespace) -> Iterator[str]:
    """Yields the verdicts. After a failure the servers are replaced, so that it causes no others."""
    waiting = [name for name in names if target in PLACEMENT or not PROGRAMS[name].kills_a_node]
    while waiting:
        with started(target, binary) as nodes:
            while waiting:
                name, begun = waiting.pop(0), time.monotonic()
                verdict, output = run(PROGRAMS[name], target, nodes, options.timeout)
                print(f"{target:6} {name:13} {verdict:7} {time.monotonic() - begun:4.1f} s", flush=True)
                if verdict != "ok" and options.lines:
                    for line in output.splitlines()[-options.lines :]:
                        print(f"    {line[:300]}", flush=True)
                yield verdict
                if verdict == "FAILED" or PROGRAMS[name].kills_a_node:
                    break


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", nargs="?", help="Ringlane; can be left out with --valkey")
    parser.add_argument("programs", nargs="*", help=f"default: all of {', '.join(PROGRAMS)}")
    parser.add_argument("--valkey", metavar="PATH", help="run on this control, too")
    choices = ["one", "three", "log", "valkey"]
    parser.add_argument("--target", action="append", choices=choices, help="only this; can repeat")
    parser.add_argument("--timeout", type=float, default=60, help="seconds for each program (default: 60)")
    parser.add_argument("--lines", type=int, default=25, help="lines of output shown after a failure (default: 25)")
    options = parser.parse_intermixed_args()
    if options.binary in PROGRAMS:
        options.binary, options.programs = None, [options.binary, *options.programs]
    if unknown := [name for name in options.programs if name not in PROGRAMS]:
        parser.error(f"no such program: {', '.join(unknown)}")
    binaries = {"one": options.binary, "three": options.binary, "log": options.binary, "valkey": options.valkey}
    targets = options.target or [target for target, binary in binaries.items() if binary]
    if not targets or not all(binaries[target] for target in targets):
        parser.error("the targets one, three and log need Ringlane's binary, and valkey needs --valkey")
    # So that the servers are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    names = options.programs or list(PROGRAMS)
    verdicts = [verdict for target in targets for verdict in run_all(target, binaries[target], names, options)]
    if not verdicts:
        parser.error("these programs run on three nodes only")
    return 1 if "FAILED" in verdicts else SKIPPED if "SKIPPED" in verdicts else 0


if __name__ == "__main__":
    sys.exit(main())

"""Starts a server for the client tests and looks at it from outside.

Only flags that memcached has too are used, so that the same tests run against it:
    python3 tests/clients/tree.py /usr/bin/memcached
"""

import contextlib
import fcntl
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time

MIB = 1 << 20


def next_port():
    """Advances the counter that all running tests share; see crates/harness/src/ports.rs."""
    directory = os.path.join(tempfile.gettempdir(), f"ringlane-tests-{os.getuid()}")
    os.makedirs(directory, exist_ok=True)
    with open(os.open(os.path.join(directory, "ports"), os.O_RDWR | os.O_CREAT, 0o644), "r+b") as counter:
        fcntl.flock(counter, fcntl.LOCK_EX)
        value = int.from_bytes(counter.read(8), "little")
        os.pwrite(counter.fileno(), (value + 1).to_bytes(8, "little"), 0)
    return 20_000 + value % 12_000


def free_port():
    """One that nobody listens on, and that this process has not been given before."""
    for port in iter(next_port, None):
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port


class Server:
    """One running server on a free port of 127.0.0.1."""

    def __init__(self, binary, memory_mib=64, cores=1, item_max="1m", *flags):
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"
        arguments = [binary, "-l", "127.0.0.1", "-p", str(self.port), "-U", "0", "-u", "root"]
        arguments += ["-m", str(memory_mib), "-t", str(cores), "-I", item_max, *flags]
        self.arguments = arguments
        self.start()

    def start(self):
        """Also after it has ended, on the same ports."""
        arguments = self.arguments
        self.process = subprocess.Popen(arguments)
        deadline = time.monotonic() + 20
        while True:
            if self.process.poll() is not None:
                raise SystemExit(f"{' '.join(arguments)}: ended with {self.process.returncode}")
            try:
                self.connect().close()
                return
            except OSError:
                if time.monotonic() > deadline:
                    self.process.kill()
                    raise SystemExit(f"{' '.join(arguments)}: does not listen after 20 s")
                time.sleep(0.02)

    def connect(self):
        return socket.create_connection(("127.0.0.1", self.port), timeout=20)

    def stats(self, argument=""):
        """The answer to `stats`, as a dictionary of text."""
        with self.connect() as connection, connection.makefile("rb") as lines:
            connection.sendall(f"stats {argument}".strip().encode() + b"\r\n")
            found = {}
            for line in lines:
                word, _, rest = line.rstrip(b"\r\n").partition(b" ")
                if word == b"END":
                    return found
                assert word == b"STAT", line
                name, _, value = rest.partition(b" ")
                found[name.decode()] = value.decode()
            raise AssertionError("the connection ended within the statistics")

    def rss_bytes(self):
        with open(f"/proc/{self.process.pid}/status") as status:
            sizes = {line.split()[0]: int(line.split()[1]) << 10 for line in status if line.endswith(" kB\n")}
        # An unoptimised build has several times the code of a release; the excess does not count.
        return sizes["VmRSS:"] - max(0, sizes["RssFile:"] - 12 * MIB)

    def stop(self):
        """Asks it to end, and says how it did."""
        self.process.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(10)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise AssertionError("still running 10 s after SIGTERM")


@contextlib.contextmanager
def server(binary, *arguments):
    running = Server(binary, *arguments)
    try:
        yield running
    except BaseException:
        running.process.kill()
        running.process.wait()
        raise
    status = running.stop()
    assert status == 0, f"exit code {status} after SIGTERM"


def judges():
    """Whether memory is judged: not with RINGLANE_FIGURES=shown, for builds that check themselves."""
    return os.environ.get("RINGLANE_FIGURES") != "shown"


def every_core():
    return len(os.sched_getaffinity(0))


def core_counts():
    """1 and every core, without saying the same twice."""
    return sorted({1, every_core()})


def require(*modules):
    """Imports modules; if one is missing, says so and ends with 77, which means skipped."""
    import importlib

    try:
        return [importlib.import_module(name) for name in modules]
    except ImportError as error:
        print(f"SKIPPED: {error}; pip install it to run this test", flush=True)
        sys.exit(77)


def require_program(*names):
    import shutil

    missing = [name for name in names if not shutil.which(name)]
    if missing:
        print(f"SKIPPED: no program {', '.join(missing)}", flush=True)
        sys.exit(77)


def require_packages(*packages):
    """The same for Node.js."""
    require_program("node")
    for package in packages:
        exists = f"require.resolve.paths('{package}').some((it) => fs.existsSync(it + '/{package}'))"
        found = subprocess.run(["node", "-e", f"process.exit({exists} ? 0 : 1)"], capture_output=True)
        if found.returncode != 0:
            print(f"SKIPPED: no npm package {package}; install it and point NODE_PATH there", flush=True)
            sys.exit(77)


def try_node(script, *packages):
    """Runs a script for Node.js, which gets the server's address, with one core and with all."""
    require_packages(*packages)
    binary = binary_from_arguments()
    path = os.path.join(os.path.dirname(os.path.abspath(__file__)), script)
    for cores in core_counts():
        with server(binary, 64, cores) as running:
            subprocess.run(["node", path, running.address], check=True, timeout=120)
        print(f"{', '.join(packages)}, {cores} cores: all answers right", flush=True)


def binary_from_arguments():
    if len(sys.argv) < 2:
        raise SystemExit(f"usage: {sys.argv[0]} SERVER-BINARY")
    return sys.argv[1]

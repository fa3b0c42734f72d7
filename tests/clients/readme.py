"""Runs the examples of the README and the manual as written, except for ports and directories.

- In a `sh` block, a line that ends with `&` starts a server, and so does `cargo run --release`.
  `ringlane init` and `export REDISCLI_AUTH` run too.
- In a `console` block, each `$` line must print the lines below it; `...` matches any text.
- Consecutive `python` blocks form one program, whose output is in its `# prints` comments.
- A `toml` block that begins with `# NAME.toml` is written to that file.
"""

import itertools
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness import binary_from_arguments, free_port, require, require_program

require("pymemcache", "redis")
require_program("nc", "curl", "redis-cli")

ROOT = Path(__file__).resolve().parents[2]
BINARY = shlex.quote(str(Path(binary_from_arguments()).resolve()))
PAGES = [
    "README.md",
    "docs/start.md",
    "docs/etcd.md",
    "docs/reference/cli.md",
    "docs/reference/configuration.md",
    "docs/reference/http.md",
    "docs/reference/redis.md",
]


def wait_until(condition, what):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


def serves_reads(port):
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=10) as connection:
            connection.sendall(b"get ready\r\n")
            return connection.recv(100) == b"END\r\n"
    except OSError:
        return False


class Page:
    """The examples of one page, with their own directory, ports and servers."""

    def __init__(self, directory):
        self.directory = directory
        self.ports = {}
        self.servers = []
        self.checks = 0
        self.environment = {**os.environ, "HOME": directory}

    def localise(self, text):
        text = text.replace("/var/lib/ringlane", self.directory)
        return re.sub(
            r"\b(?:1121\d|700\d|2379|2380|6379|8080|9150)\b",
            lambda found: self.ports.setdefault(found[0], str(free_port())),
            text,
        )

    def run(self, command):
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self.environment,
            capture_output=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, done
        self.checks += 1
        return done.stdout.decode().replace("\r\n", "\n").rstrip("\n")

    def running(self):
        return [server for server in self.servers if server.poll() is None]

    def start(self, flags):
        command = ["sh", "-c", f"exec {BINARY} {flags}"]
        self.servers.append(subprocess.Popen(command, cwd=self.directory, env=self.environment))

    def is_safe_to_stop(self, config):
        """Whether the cluster of a file that `ringlane init` has written is complete."""
        path = Path(self.directory, config.replace("~", self.directory))
        admin = re.search(r'^admin = "(.*)"', path.read_text(), re.MULTILINE)[1]
        flags = ["health", "cluster", "--admin", admin, "--tls-ca", path.with_name("ca.pem")]
        done = subprocess.run([*shlex.split(BINARY), *flags], capture_output=True, check=False)
        return done.returncode == 0

    def sh(self, text):
        ports, configs = [], []
        for written in text.splitlines():
            line = re.sub(r"^cargo run --release( +#.*)?$", "ringlane &", written)
            flags = line.removeprefix("ringlane").replace("&", "")
            if re.match(r"etcd .*&", line):
                command = shlex.split(self.localise(line.removesuffix("&")))
                self.servers.append(subprocess.Popen(command, cwd=self.directory))
            elif line.startswith("ringlane init "):
                own_ports = self.localise("--port 11211 --admin-port 9150 --cluster-port 7000")
                self.run(["sh", "-c", f"{BINARY} {flags} {own_ports}"])
            elif found := re.match(r"export (REDISCLI_AUTH)=", line):
                self.environment[found[1]] = self.run(["sh", "-c", f"{line}; printenv {found[1]}"])
            elif found := re.match(r"ringlane --config (\S+/ringlane.toml) .*&", line):
                configs.append(found[1])
                self.start(flags)
            elif re.match(r"ringlane .*&", line):
                flags = self.localise(flags if "--port " in flags else f"{flags} --port 11211")
                ports.append(int(re.search(r"--port (\d+)", flags)[1]))
                self.start(flags)
        wait_until(lambda: all(map(serves_reads, ports)), f"ports {ports} serve reads")
        wait_until(lambda: all(map(self.is_safe_to_stop, configs)), f"{configs} form a cluster")

    def console(self, text):
        for part in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
            command, _, expected = part.rstrip("\n").partition("\n")
            if command.startswith("ringlane "):
                command = f"{BINARY} {command.removeprefix('ringlane ')} --address 127.0.0.1:11211"
            before = len(self.running())
            output = self.run(["sh", "-c", self.localise(command)])
            pattern = ".*".join(map(re.escape, expected.split("...")))
            assert re.fullmatch(pattern, output), (command, output)
            if command.startswith("kill "):
                wait_until(lambda before=before: len(self.running()) < before, "a server exits")

    def python(self, text):
        output = self.run([sys.executable, "-c", self.localise(text)])
        assert output.splitlines() == re.findall(r"# prints (.*)", text), output

    def toml(self, text):
        name = re.match(r"# (\w+\.toml)\n", text)[1]
        Path(self.directory, name).write_text(self.localise(text))
        if name == "ringlane.toml":
            self.run(["sh", "-c", f"{BINARY} check --config {name}"])


def run_page(name):
    if name == "docs/etcd.md" and not (shutil.which("etcd") and shutil.which("etcdctl")):
        print(f"SKIPPED: {name} needs etcd and etcdctl", flush=True)
        return
    markdown = (ROOT / name).read_text()
    blocks = re.findall(r"^```(\w*)\n(.*?)^```$", markdown, re.MULTILINE | re.DOTALL)
    with tempfile.TemporaryDirectory() as directory:
        page = Page(directory)
        runners = {"sh": page.sh, "console": page.console, "python": page.python, "toml": page.toml}
        try:
            for language, group in itertools.groupby(blocks, key=lambda block: block[0]):
                if language in runners:
                    runners[language]("".join(text for _, text in group))
        finally:
            for server in page.servers:
                server.kill()
                server.wait()
    assert page.checks > 0, f"{name} has no example to run"
    print(f"{name}: {page.checks} examples work", flush=True)


for name in PAGES:
    run_page(name)

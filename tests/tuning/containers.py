"""Runs the image of `tuning/package image` with umoci and bubblewrap, as a container runtime would.

A container has the image's user, a read-only root, no capabilities, and a seccomp filter that denies
io_uring as the default profiles of Docker and containerd do. Needs root.
"""

import errno
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path

SKIPPED = 77
# io_uring_setup, io_uring_enter and io_uring_register, on every architecture.
IO_URING_CALLS = [425, 426, 427]


def skip(reason):
    print(f"SKIPPED: {reason}")
    sys.exit(SKIPPED)


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def wait_until(condition, what, seconds=90):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)
    return result


def isolate(*programs):
    """Continues in new network and process namespaces, which end with the test."""
    if os.environ.get("ISOLATED"):
        run("ip", "link", "set", "lo", "up")
        return
    for program in ["umoci", "bwrap", "setpriv", "ip", *programs]:
        if not shutil.which(program):
            skip(f"no {program}")
    unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    sandbox = [*as_user(65532, 65532), "bwrap", "--unshare-pid", "--ro-bind", "/", "/", "--proc", "/proc", "true"]
    if subprocess.run(unshare + sandbox, check=False).returncode:
        skip("containers need root and user namespaces")
    os.execvpe("unshare", [*unshare, sys.executable, *sys.argv], {**os.environ, "ISOLATED": "1"})


def as_user(user, group):
    return ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups"]


def seccomp_filter():
    """A descriptor of the compiled filter."""
    load_number, jump_if_equal, result, deny, allow = 0x20, 0x15, 0x06, 0x0005_0000, 0x7FFF_0000
    program = [(load_number, 0, 0, 0)]
    for call in IO_URING_CALLS:
        program += [(jump_if_equal, 0, 1, call), (result, 0, 0, deny | errno.EPERM)]
    program.append((result, 0, 0, allow))
    reader, writer = os.pipe()
    os.write(writer, b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    os.close(writer)
    return reader


class Image:
    """An archive, unpacked by umoci, which verifies its digests."""

    def __init__(self, archive, work):
        work.chmod(0o755)
        layout = work / "layout"
        layout.mkdir()
        run("tar", "-xf", archive, "-C", layout)
        (tag,) = run("umoci", "list", f"--layout={layout}").split()
        run("umoci", "unpack", f"--image={layout}:{tag}", work / "bundle")
        (work / "bundle").chmod(0o755)
        self.root = work / "bundle/rootfs"
        self.process = json.loads((work / "bundle/config.json").read_text())["process"]
        (listed,) = json.loads((layout / "manifest.json").read_text())
        (self.name,) = listed["RepoTags"]
        self.config = json.loads((layout / listed["Config"]).read_text())["config"]


class Container:
    """`mounts` are options of bubblewrap, and `network` is a command that enters a network namespace."""

    def __init__(self, image, log, variables=None, mounts=(), arguments=None, network=()):
        self.image, self.log, self.mounts, self.network = image, log, mounts, network
        self.variables = dict(pair.split("=", 1) for pair in image.process["env"]) | (variables or {})
        command = image.config["Entrypoint"] + (arguments or image.config["Cmd"])
        with log.open("w") as output:
            self.process = self.spawn(command, stdout=output, stderr=output)

    def spawn(self, command, **options):
        user, seccomp = self.image.process["user"], seccomp_filter()
        sandbox = ["bwrap", "--unshare-pid", "--as-pid-1", "--unshare-ipc", "--cap-drop", "ALL", "--clearenv"]
        sandbox += ["--ro-bind", self.image.root, "/", "--proc", "/proc", "--dev", "/dev", "--ro-bind", "/sys", "/sys"]
        sandbox += ["--chdir", "/", "--seccomp", str(seccomp), *self.mounts]
        for name, value in self.variables.items():
            sandbox += ["--setenv", name, value]
        line = [*self.network, *as_user(user["uid"], user["gid"]), *sandbox, *command]
        try:
            return subprocess.Popen(line, pass_fds=[seccomp], stdin=subprocess.DEVNULL, text=True, **options)
        finally:
            os.close(seccomp)

    def execute(self, *command):
        """Like `docker exec`. Returns the exit code and the output."""
        process = self.spawn(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        output, _ = process.communicate(timeout=60)
        return process.returncode, output

    def assert_running(self):
        assert self.process.poll() is None, self.log.read_text()

    def terminate(self):
        self.send(signal.Signals[self.image.config["StopSignal"]])

    def kill(self):
        self.send(signal.SIGKILL)
        self.process.wait(60)

    def send(self, number):
        """Signals the container's first process, as a runtime does."""
        pid = self.process.pid
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            os.kill(int(child), number)

    def stop(self):
        self.terminate()
        assert self.process.wait(60) == 0, self.log.read_text()


def redis(address, *commands, tls=None):
    """Sends commands whose replies are lines or strings, and returns the replies."""
    plain = socket.create_connection((address, 11211), timeout=30)
    with tls.wrap_socket(plain, server_hostname="ringlane") if tls else plain as connection:
        connection.sendall("".join(f"{command}\r\n" for command in commands).encode())
        reader, replies = connection.makefile("r"), []
        for _ in commands:
            line = reader.readline().strip()
            replies.append(reader.readline().strip() if line[:1] == "$" and line != "$-1" else line)
        return replies

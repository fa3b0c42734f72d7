"""Plays systemd's part of the file descriptor store: fd_store.py SERVER PORT [PREVIOUS].

PREVIOUS, an earlier release, runs the first process.
"""

import os
import socket
import subprocess
import sys
import time

binary, port = sys.argv[1], int(sys.argv[2])
manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
name = f"ringlane-test-{os.getpid()}"
manager.bind("\0" + name)
manager.setblocking(False)
store = {}


def take_notifications():
    while True:
        try:
            text, descriptors, _, _ = socket.recv_fds(manager, 1000, 1)
        except BlockingIOError:
            return
        fields = dict(line.split("=") for line in text.decode().splitlines())
        if "FDSTOREREMOVE" in fields:
            store.pop(fields["FDNAME"], None)
        elif "FDSTORE" in fields:
            assert fields["FDSTORE"] == "1" and not store, "FileDescriptorStoreMax is 1"
            store[fields["FDNAME"]] = descriptors[0]


def has_item(*flags, program=binary):
    """Starts a node, adds an item, and kills the node. Tells whether the item was there."""
    environment = dict(os.environ, NOTIFY_SOCKET="@" + name)
    environment.update(LISTEN_FDS=str(len(store)), LISTEN_FDNAMES=":".join(store))
    command = ["sh", "-c", 'LISTEN_PID=$$ exec "$@" 3<&0 </dev/null', "sh", program]
    command += ["-l", "127.0.0.1", "-p", str(port), "-t", "1", "-m", "8", *flags]
    passed = next(iter(store.values()), subprocess.DEVNULL)
    server = subprocess.Popen(command, env=environment, stdin=passed)
    try:
        while server.poll() is None:
            try:
                with socket.create_connection(("127.0.0.1", port), timeout=60) as client:
                    client.sendall(b"add kept 0 0 1\r\n1\r\n")
                    if answer := client.recv(100):
                        return {b"STORED\r\n": False, b"NOT_STORED\r\n": True}[answer]
            except ConnectionError:
                time.sleep(0.01)
        sys.exit("the node has ended")
    finally:
        server.kill()
        server.wait()
        take_notifications()


keep = "--memory-fd-store"
assert not has_item(keep, program=sys.argv[3] if len(sys.argv) > 3 else binary)
assert has_item(keep), "in place"
assert has_item(keep, "-m", "12"), "stored anew"
assert has_item(keep, "-m", "12"), "the new memory has replaced the old one"
assert not has_item()
assert not has_item(keep, "-m", "12"), "a process has served without it"

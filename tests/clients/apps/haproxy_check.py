"""HAProxy with the usual tcp-check for a Redis master: every node is up, and commands pass through."""

import csv
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import urlparse

from common import URLS, equal, until
from redis import Redis

CONFIGURATION = r"""
global
    maxconn 50
    stats socket {folder}/stats
defaults
    mode tcp
    timeout connect 5s
    timeout client 15s
    timeout server 15s
    timeout check 2s
listen redis
    bind {folder}/redis
    balance roundrobin
    option tcp-check
    tcp-check connect
    tcp-check send PING\r\n
    tcp-check expect string +PONG
    tcp-check send info\ replication\r\n
    tcp-check expect string role:master
    tcp-check send QUIT\r\n
    tcp-check expect string +OK
"""


def checks(folder: str) -> list[str]:
    """The result of each server's last check. A server counts as up before its first one."""
    with socket.socket(socket.AF_UNIX) as connection:
        if connection.connect_ex(f"{folder}/stats") != 0:
            return []
        connection.sendall(b"show stat\n")
        with connection.makefile() as lines:
            rows = [row for row in csv.DictReader(lines) if row["svname"].startswith("node")]
            return [row["check_status"].removeprefix("* ") for row in rows]


haproxy = shutil.which("haproxy", path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin"]))
if not haproxy:
    print("not installed: haproxy")
    sys.exit(77)
with tempfile.TemporaryDirectory() as folder:
    servers = [f"    server node{number} {urlparse(url).netloc} check inter 100ms\n" for number, url in enumerate(URLS)]
    Path(folder, "haproxy.cfg").write_text(CONFIGURATION.format(folder=folder) + "".join(servers))
    process = subprocess.Popen([haproxy, "-db", "-f", f"{folder}/haproxy.cfg"])
    try:
        until(lambda: checks(folder) == 3 * ["L7OK"], "three passed checks")
        for number in range(1, 10):
            with Redis(unix_socket_path=f"{folder}/redis") as client:
                equal(client.incr("visits"), number)
    finally:
        process.kill()
        process.wait()

"""The web console in Chromium: a cluster node with users behind TLS, a standalone one, and a store. See console.js."""

import contextlib
import json
import os
import shutil
import subprocess
import tempfile

from harness import Server, binary_from_arguments, free_port, require_packages, require_program, server

require_program("chromium", "openssl")
require_packages("playwright-core")

# Not ASCII, with a colon, and with a space at its end: each has a way of getting lost in a header.
PASSWORD = "sé:cret "
USERS = {"root": "~* &* +@all", "viewer": "%R~* +@read +stats", "shop": "~* +@read"}


def write_users(binary, path):
    hashed = subprocess.run([binary, "hash-password"], input=PASSWORD.encode(), capture_output=True, check=True)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "w") as file:
        for name, rules in USERS.items():
            file.write(f"[users.{name}]\npasswords = ['{hashed.stdout.decode().strip()}']\nrules = '{rules}'\n")


@contextlib.contextmanager
def store(binary):
    """Four nodes, of which the browser kills one."""
    links = {name: f"127.0.0.1:{free_port()}" for name in "abcd"}
    shared = ["--join", ",".join(links.values()), "--pinned-databases", "all", "--pin", "off", "--log", "error"]
    shared += ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"]
    with contextlib.ExitStack() as processes:
        nodes = {}
        for name, link in links.items():
            admin = f"127.0.0.1:{free_port()}"
            node = Server(binary, 64, 1, "1m", "--node-id", name, "--cluster-listen", link, "--admin", admin, *shared)
            processes.callback(node.process.wait)
            processes.callback(node.process.kill)
            nodes[name] = {"admin": f"http://{admin}/", "link": link, "port": node.port, "pid": node.process.pid}
        yield nodes


def main():
    binary = binary_from_arguments()
    with tempfile.TemporaryDirectory() as folder:
        users, certificate, key = (f"{folder}/{name}" for name in ["users.toml", "cert.pem", "key.pem"])
        write_users(binary, users)
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=cache"
        subprocess.run([*request.split(), "-out", certificate, "-keyout", key], capture_output=True, check=True)
        guarded, anonymous, link = (f"127.0.0.1:{free_port()}" for _ in range(3))
        flags = ["--admin", guarded, "--admin-tls", "--tls-cert", certificate, "--tls-key", key, "--auth-file", users]
        flags += ["--cluster-listen", link, "--node-id", "only", "--log", "error"]
        with (
            server(binary, 64, 1, "1m", *flags) as node,
            server(binary, 64, 1, "1m", "--admin", anonymous, "--log", "error") as standalone,
            store(binary) as nodes,
        ):
            scene = {
                "chromium": shutil.which("chromium"),
                "guarded": f"https://{guarded}/",
                "anonymous": f"http://{anonymous}/",
                "port": node.port,
                "anonymousPort": standalone.port,
                "store": nodes,
                "password": PASSWORD,
            }
            script = os.path.join(os.path.dirname(os.path.abspath(__file__)), "console.js")
            subprocess.run(["node", script, json.dumps(scene)], check=True, timeout=300)
    print("the console works in Chromium", flush=True)


main()

"""Sentinel clients carry on when the master is killed, and when its successor hangs.

Each library runs as a process of `sentinel_workers`, with the options that docs/clients.md gives for it. For each
line on its input, a worker writes that line through the master, reads it from a replica, and prints it. It repeats
both until they succeed. Arguments after the server's binary are flags for the nodes.
"""

import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness import binary_from_arguments, require, require_packages, require_program
from nodes import start, start_with_roles, until

(redis,) = require("redis")
require_packages("ioredis", "redis")
require_program("openssl", "php")
if subprocess.run(["php", "-r", "require 'Predis/autoload.php';"], capture_output=True, check=False).returncode != 0:
    print("SKIPPED: no Predis; install php-predis", flush=True)
    sys.exit(77)

WORKERS = Path(__file__).with_name("sentinel_workers")
LIBRARIES = {
    "redis-py": [sys.executable, WORKERS / "redis_py.py"],
    "ioredis": ["node", WORKERS / "javascript.js", "ioredis"],
    "node-redis": ["node", WORKERS / "javascript.js", "node-redis"],
    "Predis": ["php", WORKERS / "predis.php"],
}
# The permissions that docs/clients.md gives.
USERS = "user default off\nuser app on >secret ~* &* +@all -@dangerous +info +role\n"
PATIENCE = 60


def make_secrets(folder):
    """Returns the certificate's path, and the flags of a node."""
    certificate, key, users = folder / "cert.pem", folder / "key.pem", folder / "users.acl"
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=app"
    request += " -addext basicConstraints=CA:FALSE"
    names = ["-addext", "subjectAltName=IP:127.0.0.1", "-out", certificate, "-keyout", key]
    subprocess.run([*request.split(), *names], check=True, capture_output=True)
    users.touch(0o600)
    users.write_text(USERS)
    flags = ["--tls", "--tls-cert", certificate, "--tls-key", key, "--auth-file", users]
    flags += ["--tls-ca", certificate, "--tls-client-auth", "optional", "--tls-user", "cn"]
    return str(certificate), flags


def await_master(ports, certificate):
    """Returns the master's port once all sentinels agree on it, and list two replicas."""
    login = {"username": "app", "password": "secret", "ssl": True, "ssl_ca_certs": certificate, "retry": None}
    found = set()

    def agree():
        found.clear()
        for port in ports:
            try:
                with redis.Redis("127.0.0.1", port + 1, **login) as sentinel:
                    master = sentinel.sentinel_master("mymaster", return_responses=True)
                found.add((int(master["port"]), int(master["num-slaves"])))
            except redis.RedisError:
                return False
        return [replicas for _, replicas in found] == [2]

    until(agree, PATIENCE, "one master with two replicas")
    return found.pop()[0]


def start_workers(stack, sentinels, certificate):
    settings = json.dumps({"ports": sentinels, "username": "app", "password": "secret", "ca": certificate})
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    return {name: start(stack, [*command, settings], **pipes) for name, command in LIBRARIES.items()}


def work(workers, step):
    begun, waiting, times = time.monotonic(), {worker.stdout: name for name, worker in workers.items()}, []
    for worker in workers.values():
        print(step, file=worker.stdin, flush=True)
    while waiting:
        ready, _, _ = select.select(list(waiting), [], [], PATIENCE)
        assert ready, f"{step}: no reply from {', '.join(waiting.values())} within {PATIENCE} s"
        for output in ready:
            assert output.readline() == f"{step}\n", f"{step}: {waiting[output]} has ended"
            times.append(f"{waiting.pop(output)} {time.monotonic() - begun:.1f} s")
    print(f"{step}: {', '.join(times)}", flush=True)


def a_certificate_does_not_change_the_role(port, certificate):
    key = str(Path(certificate).with_name("key.pem"))
    tls = {"ssl": True, "ssl_ca_certs": certificate, "ssl_certfile": certificate, "ssl_keyfile": key}
    for distance, role in enumerate([b"master", b"sentinel", b"slave"]):
        with redis.Redis("127.0.0.1", port + distance, **tls) as client:
            assert client.role()[0] == role


def main():
    with contextlib.ExitStack() as stack:
        certificate, flags = make_secrets(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        nodes = start_with_roles(stack, binary_from_arguments(), "--sentinel-port", [*flags, *sys.argv[2:]])
        master = await_master(nodes, certificate)
        a_certificate_does_not_change_the_role(master, certificate)
        # The hardest case: the sentinel that the clients use fails with the master. The next oldest node follows.
        sentinels = [port + 1 for port in sorted(nodes, key=lambda port: port != master)]
        workers = start_workers(stack, sentinels, certificate)
        work(workers, "start")
        killed = nodes[master]
        killed.kill()
        killed.wait()
        work(workers, "kill")
        nodes[master] = start(stack, killed.args)
        hung = nodes[await_master(nodes, certificate)].pid
        os.kill(hung, signal.SIGSTOP)
        os.waitpid(hung, os.WUNTRACED)
        work(workers, "hang")


if __name__ == "__main__":
    main()

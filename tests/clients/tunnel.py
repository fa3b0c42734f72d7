"""pylibmc, which has no TLS, through stunnel with the settings that docs/security.md gives."""

import contextlib
import os
import re
import subprocess
import tempfile
from pathlib import Path

from harness import binary_from_arguments, every_core, free_port, require, require_program, server
from nodes import listens, until

(pylibmc,) = require("pylibmc")
require_program("openssl", "stunnel")

MANUAL = Path(__file__).resolve().parents[2] / "docs/security.md"
(SETTINGS,) = re.findall(r"```ini\n(\[ringlane\]\n.*?)```", MANUAL.read_text(), re.DOTALL)
NAME = "cache.example.org"


def certify(name, *more):
    request = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}"
    files = ["-out", f"{name}.pem", "-keyout", f"{name}.key"]
    subprocess.run([*request.split(), *files, *more], check=True, capture_output=True)


@contextlib.contextmanager
def tunnel(running, **changes):
    """The address of a tunnel to the server; what the tunnel says is in `tunnel.log`."""
    port, settings = free_port(), SETTINGS
    for name, value in {"accept": f"127.0.0.1:{port}", "connect": running.address, **changes}.items():
        settings, count = re.subn(f"(?m)^{name} = .*", f"{name} = {value}", settings)
        assert count == 1, name
    Path("tunnel.conf").write_text(f"foreground = yes\nsyslog = no\n{settings}")
    with open("tunnel.log", "w") as log:
        process = subprocess.Popen(["stunnel", "tunnel.conf"], stderr=log)
    try:
        until(lambda: listens(port), 20, "a tunnel")
        yield f"127.0.0.1:{port}"
    finally:
        process.kill()
        process.wait()


def is_served(address, binary=False):
    client = pylibmc.Client([address], binary=binary)
    values = {"short": b"value", "long": os.urandom(900_000), "count": 1}
    try:
        client.set("short", b"")
    except pylibmc.Error:
        return False
    assert client.set_multi(values) == [] and client.get_multi([*values, "none"]) == values
    assert client.incr("count", 2) == 3 and client.delete("short") and client.get("short") is None
    return True


def main():
    binary = os.path.abspath(binary_from_arguments())
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        certify("ca")
        certify("stranger")
        extensions = ["-addext", f"subjectAltName=DNS:{NAME}", "-addext", "basicConstraints=CA:FALSE"]
        certify("node", "-CA", "ca.pem", "-CAkey", "ca.key", *extensions)
        flags = ["--tls", "--tls-cert", "node.pem", "--tls-key", "node.key", "--log", "error"]
        with server(binary, 64, every_core(), "1m", *flags) as running:
            assert not is_served(running.address), "the port takes nothing but TLS"
            with tunnel(running, CAfile="ca.pem") as address:
                assert is_served(address) and is_served(address, binary=True)
            for wrong in ({"CAfile": "stranger.pem"}, {"CAfile": "ca.pem", "checkHost": "other.example.org"}):
                with tunnel(running, **wrong) as address:
                    assert not is_served(address), wrong
                    until(lambda: "Rejected by CERT" in Path("tunnel.log").read_text(), 20, "the reason")
    print("pylibmc through stunnel: served, but not with a wrong authority or name", flush=True)


main()

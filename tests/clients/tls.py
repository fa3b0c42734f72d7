"""Clients over TLS, with verification on, and certificates of every kind of key as openssl makes them."""

import os
import socket
import ssl
import subprocess
import tempfile

from harness import binary_from_arguments, every_core, require, require_packages, require_program, server

bmemcached, redis, pymemcache = require("bmemcached", "redis", "pymemcache")
require_program("openssl", "curl", "redis-cli")
require_packages("redis")

NODE_REDIS = """
const ca = require('fs').readFileSync(process.argv[2]);
require('redis').createClient({ url: process.argv[1], socket: { ca } }).connect().then(async (client) => {
  console.log(await client.get('short'));
  process.exit(0);
});
"""

# What `openssl s_client` offers, and whether that is accepted.
PROBES = [
    ("-tls1_3", True),
    ("-tls1_3 -groups ffdhe2048:P-256", True),
    ("-tls1_3 -ciphersuites TLS_CHACHA20_POLY1305_SHA256", True),
    ("-tls1_2", True),
    ("-tls1_1 -cipher ALL:@SECLEVEL=0", False),
    ("-tls1 -cipher ALL:@SECLEVEL=0", False),
    ("-tls1_2 -cipher aNULL:eNULL:@SECLEVEL=0", False),
    ("-tls1_2 -cipher kRSA", False),
    ("-tls1_2 -cipher ALL:!AESGCM:!CHACHA20", False),
]


def output(*command, stdin=""):
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=60).stdout.strip()


def try_clients(port, admin, certificate):
    context = ssl.create_default_context(cafile=certificate)
    long = os.urandom(900_000)
    text = pymemcache.Client(("localhost", port), tls_context=context, timeout=20, default_noreply=False)
    assert text.set("short", "value") and text.set("long", long) and text.get("long") == long
    assert bmemcached.Client(f"localhost:{port}", tls_context=context, socket_timeout=20).get("short") == "value"
    client = redis.Redis("localhost", port, ssl=True, ssl_ca_certs=certificate)
    assert client.pipeline().get("long").incr("count").execute() == [long, 1]
    assert output("node", "-e", NODE_REDIS, f"rediss://localhost:{port}", certificate) == "value"
    assert output("redis-cli", "--tls", "--cacert", certificate, "-p", str(port), "GET", "short") == "value"
    assert '"ok"' in output("curl", "--noproxy", "*", "--cacert", certificate, f"https://localhost:{admin}/health")
    for offer, is_accepted in PROBES:
        probe = f"openssl s_client -quiet -crlf -verify_return_error -connect 127.0.0.1:{port} {offer}".split()
        assert (output(*probe, "-CAfile", certificate, stdin="mn\nquit\n") == "MN") == is_accepted, offer


def main():
    for kind in ["ec -pkeyopt ec_paramgen_curve:P-256", "rsa:2048", "ed25519"]:
        with tempfile.TemporaryDirectory() as folder, socket.socket() as reserved:
            certificate, key = f"{folder}/cert.pem", f"{folder}/key.pem"
            request = f"openssl req -x509 -newkey {kind} -nodes -subj /CN=cache -addext subjectAltName=DNS:localhost"
            output(*request.split(), "-out", certificate, "-keyout", key)
            # Bound but not listening: the kernel gives this port to nobody else, and the server can have it.
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(("127.0.0.1", 0))
            admin = reserved.getsockname()[1]
            flags = ["-Z", "-o", f"ssl_chain_cert={certificate},ssl_key={key}", "--log", "error"]
            flags += ["--admin", f"127.0.0.1:{admin}", "--admin-tls"]
            with server(binary_from_arguments(), 64, every_core(), "1m", *flags) as running:
                try_clients(running.port, admin, certificate)
        print(f"TLS with a key of kind {kind.split()[0]}: all clients are served", flush=True)


main()

#!/usr/bin/env python3
"""What TLS and a cluster's key cost: requests, handshakes beside load, idle connections, sealed links.

Servers run on CPU 0 and the load on CPU 1, in alternating rounds; figures are medians.

    cargo build --release --workspace && benches/security.py [requests|handshakes|idle|sealed ...]

Needs openssl. memcached is measured too, if it is installed.
"""

import os
import resource
import shutil
import ssl
import subprocess
import sys
import tempfile
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

import cluster
from cluster import QUORUM, ROOT, Cluster, Process, end_all, free_port, ringload

ROUNDS = 5
TLS = ["--tls-ca", "cert.pem"]
SERVER_TLS = ["-Z", "-o", "ssl_chain_cert=cert.pem,ssl_key=key.pem"]


def start(*flags, program=ROOT / "target/release/ringlane"):
    port = free_port()
    return Process("server", [str(program), "-l", "127.0.0.1", "-p", str(port), "-t", "1", *flags], port)


def load(server, flags, *more):
    common = f"-a 127.0.0.1:{server.port} --keys 100 --verify content --warmup 0.3"
    run = ringload(*common.split(), *flags.split(), *more)
    assert not run["faults"], run["faults"]
    return run


def alternate(name, flags, contestants):
    """Prints rate and CPU of each contestant: a server and further flags of its load."""
    flags += " --closed --seconds 0.7"
    rounds = [[load(server, flags, *more) for server, more in contestants.values()] for _ in range(ROUNDS)]
    for who, runs in zip(contestants, zip(*rounds)):
        cpu = sorted(run["server_cpu"]["micros_per_request"] for run in runs)
        rate = median(run["requests_per_second"] for run in runs)
        print(f"{name}, {who}: {rate:,.0f}/s at {median(cpu):.2f} µs [{cpu[0]:.2f}, {cpu[-1]:.2f}]")


def requests():
    contestants = {"plain": (start(), []), "TLS": (start(*SERVER_TLS), TLS)}
    if shutil.which("memcached"):
        user = ["-u", "root"] if os.geteuid() == 0 else []
        contestants["memcached with TLS"] = start(*SERVER_TLS, *user, program="memcached"), TLS
    for flags in ("--pipeline 1", "--pipeline 64", "--value-bytes 100000"):
        alternate(f"get {flags}", f"--mix get=1 {flags}", contestants)


def handshakes():
    server = start(*SERVER_TLS)
    alternate("full handshakes alone", "--mix get=1 --churn 1", {"TLS": (server, TLS)})
    peak = load(server, "--mix get=1 --closed --seconds 1", *TLS)["requests_per_second"]
    for share in (0.8, 0.5):
        flags = f"--mix get=1 --seconds 2 --rate {share * peak:.0f}"
        rounds = []
        for _ in range(3):
            alone = load(server, flags, *TLS)
            with ThreadPoolExecutor() as pool:
                flood = pool.submit(load, server, "--mix get=1 --seconds 2 --rate 1500 --churn 1", *TLS)
                beside = load(server, flags, *TLS)
            rounds.append([flood.result()["requests_per_second"], tail(alone), tail(beside)])
        rate, alone, beside = map(median, zip(*rounds))
        print(f"{rate:,.0f} handshakes/s beside {share:.0%} load: p99.9 {beside:,.0f} µs, alone {alone:,.0f}")


def tail(run):
    return run["latency"]["p99_9"]


def idle(count=3000):
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    server, context = start(*SERVER_TLS), ssl.create_default_context(cafile="cert.pem")
    clients, resident = [], []
    for more in (500, count):
        for _ in range(more):
            clients.append(context.wrap_socket(server.connect(10), server_hostname="localhost"))
            clients[-1].sendall(b"mn\r\n")
            assert clients[-1].recv(4) == b"MN\r\n"
        resident.append(int(Path(f"/proc/{server.child.pid}/statm").read_text().split()[1]))
    print(f"an idle TLS connection: {(resident[1] - resident[0]) * resource.getpagesize() / count:,.0f} bytes")


def sealed():
    contestants = {}
    for who, flags in (("open", []), ("sealed", ["--cluster-key-file", "key.pem"])):
        nodes = Cluster(3, *QUORUM, *flags).nodes
        contestants[who] = nodes[0], ["--server-pid", ",".join(str(node.child.pid) for node in nodes)]
    for flags in ("--pipeline 1", "--pipeline 16", "--value-bytes 10000"):
        alternate(f"3-2-2, half sets, {flags}", f"--mix get=1,set=1 {flags}", contestants)


def main():
    cluster.OPTIONS = Namespace(node_cpus="0", load_cpus="1")
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=cache"
        request += " -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE"
        subprocess.run([*request.split(), "-out", "cert.pem", "-keyout", "key.pem"], check=True, capture_output=True)
        for measure in (requests, handshakes, idle, sealed):
            if measure.__name__ in (sys.argv[1:] or [measure.__name__]):
                try:
                    measure()
                finally:
                    end_all()


main()

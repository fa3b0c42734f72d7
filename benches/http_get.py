#!/usr/bin/env python3
"""A GET of 32 bytes over HTTP, beside the same `get` of the text protocol and nginx serving a file from memory.

Servers run on CPU 0 and the load on CPU 1, in alternating rounds; figures are medians. Each connection has one request
under way. The load is the same for all (repeat.c), and wrk repeats those of HTTP. Where a server is not busy all the
time, the load has set the rate, and the CPU per request says more.

    cargo build --release && benches/http_get.py target/release/ringlane

Needs cc. nginx and wrk take part if they are installed.
"""

import re
import shutil
import subprocess
import tempfile
from argparse import ArgumentParser, Namespace
from pathlib import Path
from statistics import median

import cluster
from cluster import ROOT, Process, end_all, free_port

VALUE = "0123456789abcdef" * 2
GET = "GET /cache/key HTTP/1.1\r\nHost: localhost\r\n\r\n"
# One process, which keeps the file open and sends head and body together.
NGINX = """daemon off; master_process off; pid {folder}/pid; error_log stderr;
events {{ worker_connections 4096; }}
http {{
    access_log off; server_tokens off; sendfile off; keepalive_requests 1000000000;
    open_file_cache max=16; open_file_cache_valid 1h;
    client_body_temp_path {folder}; proxy_temp_path {folder}; fastcgi_temp_path {folder};
    uwsgi_temp_path {folder}; scgi_temp_path {folder};
    server {{ listen 127.0.0.1:{port}; root {folder}; }}
}}"""


def output(*command):
    return subprocess.run(["taskset", "-c", "1", *map(str, command)], check=True, stdout=subprocess.PIPE, text=True).stdout


def cpu_seconds(server):
    threads = Path(f"/proc/{server.child.pid}/task").iterdir()
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


def contestants(options, folder):
    """For each name its server, and a load that returns the requests and their seconds."""

    def repeat(port, request, ending):
        return lambda: output(f"{folder}/repeat", port, options.connections, options.seconds, request, ending).split()

    def wrk(port):
        text = output("wrk", "-t1", f"-c{options.connections}", f"-d{options.seconds}s", f"http://127.0.0.1:{port}/cache/key")
        assert "Non-2xx" not in text and "errors" not in text, text
        requests, rate = (float(re.search(it, text)[1]) for it in (r"(\d+) requests in", r"Requests/sec: *([\d.]+)"))
        return requests, requests / rate

    port, http_port = free_port(), free_port()
    flags = f"-l 127.0.0.1 -p {port} --http-port {http_port} -t 1 -m 64"
    ours = Process("ringlane", [options.binary, *flags.split()], port)
    assert VALUE in ours.ask(f"set key 0 0 32\r\n{VALUE}\r\nget key".encode())
    servers = {"HTTP": (ours, http_port)}
    if nginx := shutil.which("nginx") or shutil.which("/usr/sbin/nginx"):
        nginx_port = free_port()
        Path(folder, "cache").mkdir()
        Path(folder, "cache/key").write_text(VALUE)
        Path(folder, "nginx.conf").write_text(NGINX.format(folder=folder, port=nginx_port))
        servers["nginx"] = Process("nginx", [nginx, "-c", f"{folder}/nginx.conf"], nginx_port), nginx_port
    yield "text", ours, repeat(port, "get key\r\n", f"{VALUE}\r\nEND\r\n")
    for name, (server, port) in servers.items():
        yield name, server, repeat(port, GET, f"\r\n\r\n{VALUE}")
        if shutil.which("wrk"):
            yield f"{name} by wrk", server, lambda port=port: wrk(port)


def measure(server, load):
    """Requests per second, and µs of the server's CPU for each."""
    before = cpu_seconds(server)
    requests, seconds = map(float, load())
    return requests / seconds, (cpu_seconds(server) - before) / requests * 1e6


def main():
    parser = ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("binary")
    for name, default in ("rounds", 9), ("seconds", 1), ("connections", 64):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    cluster.OPTIONS = Namespace(node_cpus="0")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder, tempfile.TemporaryDirectory() as programs:
        subprocess.run(["cc", "-O2", "-o", f"{programs}/repeat", ROOT / "benches/repeat.c"], check=True)
        # Memory is often mounted so that nothing can be run from it.
        Path(folder, "repeat").symlink_to(f"{programs}/repeat")
        try:
            everybody = list(contestants(options, folder))
            rounds = [[measure(server, load) for _, server, load in everybody] for _ in range(options.rounds)]
        finally:
            end_all()
    for at, (name, _, _) in enumerate(everybody):
        rates, micros = zip(*(runs[at] for runs in rounds))
        ratio = median(runs[at][0] / runs[0][0] for runs in rounds)
        print(
            f"{name}: {median(rates):,.0f}/s [{min(rates):,.0f}, {max(rates):,.0f}], {ratio:.2f} of text;"
            f" {median(micros):.2f} µs a request, busy {median(rates) * median(micros) / 1e4:.0f} %"
        )


main()

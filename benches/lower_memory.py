#!/usr/bin/env python3
"""What it costs to lower the memory of a full node under load: time, latency, resident memory.

One core on CPU 0, and the load on CPU 1 at a fixed rate. The load runs for some seconds, then the limit is lowered.
The node is done when the kernel has got back all but a twentieth of the difference.

    cargo build --release --workspace && benches/lower_memory.py target/release/ringlane

ringload is expected beside the server.
"""

import argparse
import json
import socket
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path
from statistics import median

from cluster import free_port

SECONDS_BEFORE = 4


def read_options():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("binary", type=Path)
    parser.add_argument("--start", type=int, default=4096, help="MiB at first")
    parser.add_argument("--to", type=int, default=1024, help="MiB afterwards")
    parser.add_argument("--value-bytes", type=int, default=1000)
    parser.add_argument("--rate", type=int, default=50_000, help="requests a second, a tenth of them sets")
    parser.add_argument("--seconds", type=int, default=20, help="of load after the change")
    parser.add_argument("--cpus", default="0", help="of the server")
    parser.add_argument("--load-cpus", default="1")
    return parser.parse_args()


def resident_mib(pid):
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmRSS")) / 1024


def connections(admin):
    with urllib.request.urlopen(f"http://{admin}/stats?topics=general") as answer:
        return json.load(answer)["general"]["curr_connections"]


def await_port(port):
    for _ in range(200):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.05)
    raise SystemExit("the server does not start")


def lower(admin, pid, options):
    """Lowers the limit. Returns the resident MiB before, and the seconds until they have followed, or None."""
    full, begun = resident_mib(pid), time.monotonic()
    body = json.dumps({"memory": options.to}).encode()
    urllib.request.urlopen(urllib.request.Request(f"http://{admin}/config", body, method="PATCH")).close()
    while time.monotonic() - begun < options.seconds:
        if resident_mib(pid) <= full - 0.95 * (options.start - options.to):
            return full, time.monotonic() - begun
        time.sleep(0.02)
    return full, None


def measure(options, port, admin, pid):
    ringload = str(options.binary.with_name("ringload"))
    keys = (options.start << 20) // (options.value_bytes + 40)
    workload = f"-a 127.0.0.1:{port} --cpus {options.load_cpus} --keys {keys} --value-bytes {options.value_bytes}"
    subprocess.run([ringload, "populate", *workload.split()], check=True, stdout=subprocess.DEVNULL)
    flags = f"--mix get=9,set=1 --popularity zipf --verify content --populate=no --rate {options.rate} --quiet"
    flags += f" --connections 16 --warmup 0 --seconds {SECONDS_BEFORE + options.seconds}"
    with tempfile.NamedTemporaryFile(suffix=".json") as out:
        command = [ringload, "run", *workload.split(), *flags.split(), "--json", out.name]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as load:
            while connections(admin) < 16 and load.poll() is None:
                time.sleep(0.02)
            time.sleep(SECONDS_BEFORE)
            full, took = lower(admin, pid, options)
        run = json.load(out)["runs"][0]
    # The first second warms up, and the last one before may already have the change.
    before = run["timeline"][1 : SECONDS_BEFORE - 1]
    during = run["timeline"][SECONDS_BEFORE : SECONDS_BEFORE + int(took or options.seconds) + 1]
    usual, slow = median(second["p99"] for second in before), [second["p99"] for second in during]
    print(f"{options.start} to {options.to} MiB:", f"done in {took:.1f} s" if took else "NOT DONE")
    print(f"resident: {full:.0f} MiB before, {resident_mib(pid):.0f} MiB at the end")
    print(f"p99: {usual:.0f} µs before; by second meanwhile {', '.join(f'{p99:.0f}' for p99 in slow)}")
    print(f"p99 ratio: median {median(slow) / usual:.2f}, worst second {max(slow) / usual:.2f}")
    longest = [max(second["max"] for second in seconds) for seconds in (before, during)]
    print(f"slowest request: {longest[0]:.0f} µs before, {longest[1]:.0f} µs meanwhile; faults: {run['faults']}")


def main():
    options, port, admin = read_options(), free_port(), f"127.0.0.1:{free_port()}"
    flags = f"-p {port} --admin {admin} -m {options.start} --cpus {options.cpus} --log warn"
    with subprocess.Popen([options.binary, *flags.split()]) as server:
        try:
            await_port(port)
            measure(options, port, admin, server.pid)
        finally:
            server.kill()


if __name__ == "__main__":
    main()

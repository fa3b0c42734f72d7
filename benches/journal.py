#!/usr/bin/env python3
"""What the log of writes costs a node of one core: CPU for each set, sets a second under `--fsync always`, and replay.

    cargo build --release --workspace && benches/journal.py target/release/ringlane

The core runs on one CPU and the load on another; the thread that writes runs where the kernel puts it. CPU is that of
the whole process, without what the kernel's own threads spend on the disk. No snapshot is taken meanwhile, unless
--flags lowers --log-rewrite-size. With --peer, valkey-server or redis-server is measured in the same way.
"""

import argparse
import json
import os
import re
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from cluster import free_port
from snapshot import ask, start


def syncs_of_disk(batch_bytes):
    """How often in a second the disk takes an append of this length and syncs it."""
    with tempfile.TemporaryFile(dir=OPTIONS.directory, buffering=0) as file:
        begun, count = time.monotonic(), 0
        while time.monotonic() - begun < min(OPTIONS.seconds, 2):
            file.write(bytes(batch_bytes))
            os.fdatasync(file.fileno())
            count += 1
        return count / (time.monotonic() - begun)


def cpu_seconds(pid):
    return sum(int((task / "schedstat").read_text().split()[0]) for task in Path(f"/proc/{pid}/task").iterdir()) / 1e9


def figure(port, name):
    found = re.search(rf"{name}(\d+)", ask(port, "INFO", "everything"))
    return int(found[1]) if found else 0


def sets(port, seconds, populate):
    with tempfile.NamedTemporaryFile(suffix=".json") as out:
        command = [str(OPTIONS.server.with_name("ringload")), "run", "-a", f"127.0.0.1:{port}", "--protocol", "redis"]
        command += ["--cpus", OPTIONS.load_cpu, "--keys", str(OPTIONS.items), "--value-bytes", str(OPTIONS.value_bytes)]
        command += ["--connections", str(OPTIONS.connections), "--pipeline", str(OPTIONS.pipeline), "--closed"]
        command += ["--mix", "set=1", "--popularity", "uniform", "--warmup", "0", f"--populate={populate}"]
        run = subprocess.run([*command, "--seconds", str(seconds), "--quiet", "--json", out.name], capture_output=True, text=True)
        assert run.returncode == 0, run.stderr
        return json.load(open(out.name))["runs"][0]


def measure(command_of, fsync):
    """Nanoseconds of CPU for a set, sets a second, p99, sets for each sync, and seconds of a start after a kill."""
    with tempfile.TemporaryDirectory(dir=OPTIONS.directory) as directory:
        port = free_port()
        command = command_of(port, directory, fsync)
        server, _ = start(command, port)
        try:
            sets(port, 0.2, "yes")
            look = lambda: (cpu_seconds(server.pid), figure(port, "cmdstat_set:calls="), figure(port, "aof_fsyncs:"))
            before, run = look(), sets(port, OPTIONS.seconds, "no")
            cpu, calls, syncs = (after - before for after, before in zip(look(), before))
            logged = figure(port, "cmdstat_set:calls=")
            server.kill()
            server.wait()
            server, seconds = start(command, port)
            replayed = logged / seconds if fsync else 0
            return cpu / calls * 1e9, run["requests_per_second"], run["latency"]["p99"], syncs and calls / syncs, replayed
        finally:
            server.kill()
            server.wait()


def compare(name, command_of):
    print(f"{name}: sets of {OPTIONS.value_bytes} B, {OPTIONS.connections} connections, pipeline {OPTIONS.pipeline}")
    modes = [None, "no", "everysec", "always"]
    rounds = [[measure(command_of, fsync) for fsync in modes] for _ in range(OPTIONS.rounds)]
    medians = [[statistics.median(column) for column in zip(*runs)] for runs in zip(*rounds)]
    for fsync, (cpu, rate, p99, batch, replayed) in zip(modes, medians):
        line = f"  {fsync or 'no log':9} {cpu:7,.0f} ns of CPU, {cpu / medians[0][0]:.2f} x; {rate:10,.0f} sets/s; p99 {p99:,.0f} µs"
        print(line + (f"; {replayed:,.0f} sets/s replayed" if replayed else ""))
        if fsync == "always" and batch:
            disk = syncs_of_disk(int(batch * (OPTIONS.value_bytes + 40)))
            print(f"  {'':9} {rate / batch:,.0f} syncs/s x {batch:,.0f} sets; the disk alone takes {disk:,.0f} such syncs/s: {rate / batch / disk:.2f} of that")


def ringlane(port, directory, fsync):
    memory = OPTIONS.items * (OPTIONS.value_bytes + 60) * 3 // 2 // (1 << 20) + 64
    log = f"--log-dir {directory} --fsync {fsync} --log-rewrite-size 1024GiB {OPTIONS.flags}" if fsync else ""
    return [str(OPTIONS.server), *f"-p {port} -m {memory} --cpus {OPTIONS.server_cpu} {log}".split()]


def peer(port, directory, fsync):
    log = ["--appendonly", "yes", "--appendfsync", fsync, "--auto-aof-rewrite-percentage", "0"] if fsync else []
    return [OPTIONS.peer, "--bind", "127.0.0.1", "--port", str(port), "--dir", directory, "--save", "",
            "--server_cpulist", OPTIONS.server_cpu, *log]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", type=Path)
    parser.add_argument("--items", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--connections", type=int, default=50)
    parser.add_argument("--pipeline", type=int, default=16)
    parser.add_argument("--seconds", type=float, default=3, help="of each load")
    parser.add_argument("--rounds", type=int, default=3, help="of all four loads; medians are shown")
    parser.add_argument("--directory", default="/var/tmp", help="on the disk that is to be measured")
    parser.add_argument("--flags", default="", help="further flags of a server with a log")
    parser.add_argument("--peer", help="valkey-server or redis-server")
    parser.add_argument("--server-cpu", default="0")
    parser.add_argument("--load-cpu", default="1")
    OPTIONS = parser.parse_args()
    compare("ringlane", ringlane)
    if OPTIONS.peer:
        compare(OPTIONS.peer, peer)

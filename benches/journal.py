#!/usr/bin/env python3
"""What the log of writes costs a node of one core: CPU for each set, sets a second under `--fsync always`, and replay.

    cargo build --release --workspace && benches/journal.py target/release/ringlane

The core runs on one CPU and the load on another; the thread that writes runs where the kernel puts it. CPU is that of
the whole process, without what the kernel's own threads spend on the disk. No snapshot is taken meanwhile, unless
--flags lowers --log-rewrite-size. With --peer, valkey-server or redis-server is measured in the same way.

    benches/journal.py --files

needs no server. It compares what the disk makes of a file and a sync for each core with one of each for all.
"""

import argparse
import bisect
import json
import multiprocessing
import os
import re
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from cluster import free_port
from snapshot import ask, start


def sync_spans(batch_bytes, begun, ended):
    """When each append of this length began and when it was synced, one after the other in a file of their own."""
    with tempfile.TemporaryFile(dir=OPTIONS.directory, buffering=0) as file:
        batch, spans = bytes(batch_bytes), []
        time.sleep(max(0, begun - time.monotonic()))
        while (now := time.monotonic()) < ended:
            file.write(batch)
            os.fdatasync(file.fileno())
            spans.append((now, time.monotonic()))
        return spans


def syncs_of_disk(batch_bytes):
    """How often in a second the disk takes an append of this length and syncs it."""
    begun, seconds = time.monotonic(), min(OPTIONS.seconds, 2)
    return len(sync_spans(batch_bytes, begun, begun + seconds)) / seconds


def machine_cpu_seconds():
    """Of all processes and of the kernel, whose own threads do much of a sync."""
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def commits(files, batch_bytes):
    """With so many writers: the syncs of each in a second; the mean and p99 in µs of the wait of a record that comes at
    any moment for its own file; the mean of that for all files; and µs of CPU until each has synced once."""
    with multiprocessing.Pool(files) as pool:
        begun, seconds = time.monotonic() + 0.1, OPTIONS.seconds
        running = pool.starmap_async(sync_spans, [(batch_bytes, begun, begun + seconds)] * files, 1)
        time.sleep(0.1)
        cpu = machine_cpu_seconds()
        time.sleep(seconds)
        cpu, writers = machine_cpu_seconds() - cpu, running.get()
    last = min(spans[-1][0] for spans in writers)
    moments = [begun + (last - begun) * step / 5000 for step in range(5000)]
    waits = [[(spans[bisect.bisect(spans, (at,))][1] - at) * 1e6 for spans in writers] for at in moments]
    own, syncs = sorted(wait for each in waits for wait in each), sum(map(len, writers)) / files
    return syncs / seconds, statistics.mean(own), own[len(own) * 99 // 100], statistics.mean(map(max, waits)), cpu / syncs * 1e6


def compare_files():
    print(f"{OPTIONS.core_bytes:,} B of each core in a commit; medians of {OPTIONS.rounds} rounds")
    for cores in (1, 2, 4, 8):
        ways = {files: OPTIONS.core_bytes * cores // files for files in (1, cores)}
        rounds = [[commits(*way) for way in ways.items()] for _ in range(OPTIONS.rounds)]
        for files, runs in zip(ways, zip(*rounds)):
            rate, mean, p99, of_all, cpu = map(statistics.median, zip(*runs))
            print(f"  {cores} cores, {files} files: {rate:6,.0f} commits/s of a core; a commit takes {mean:6,.0f} µs, "
                  f"p99 {p99:6,.0f}, that of all cores {of_all:6,.0f}; {cpu:5,.0f} µs of CPU for one of all cores")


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
    parser.add_argument("server", type=Path, nargs="?")
    parser.add_argument("--files", action="store_true", help="compare a file for each core with one for all")
    parser.add_argument("--core-bytes", type=int, default=16 << 10, help="with --files: of a core in each commit")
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
    if OPTIONS.files:
        compare_files()
    elif OPTIONS.server:
        compare("ringlane", ringlane)
    else:
        parser.error("name a server, or give --files")
    if OPTIONS.peer:
        compare(OPTIONS.peer, peer)

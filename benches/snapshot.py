#!/usr/bin/env python3
"""What a snapshot costs a node of one core under half of its load, and how fast it is saved and loaded.

    cargo build --release --workspace && benches/snapshot.py target/release/ringlane --peer valkey-server

The cores run on one CPU and the load on another; the thread that writes runs where the kernel puts it. ringload is
taken from beside the server. With --peer, valkey-server or redis-server is measured in the same way.
Snapshots follow each other for as long as the load lasts, and rates are those of whole ones. This script shares the
CPUs, so it looks at the server seldom, and just as often while there is no snapshot.

    benches/snapshot.py target/release/ringlane --instructions valgrind

counts instead the instructions of the process for a request, without snapshots and between two. That takes a
valgrind that lets other threads run while one waits for io_uring: 3.27 of conda-forge does, 3.19 of Debian 12 does not.
"""

import argparse
import json
import os
import re
import socket
import signal
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import free_port

MIB = 1 << 20
LOOK_EVERY = 0.2
# A clock that advances with each reading. By the real one, valgrind would multiply the share of all that is periodic.
STEADY_CLOCK = """
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static _Atomic long micros = 1L << 50;
int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_MONOTONIC) return syscall(SYS_clock_gettime, clock, time);
    long now = ++micros;
    *time = (struct timespec){now / 1000000, now % 1000000 * 1000};
    return 0;
}
"""


def ask(port, *words):
    """The answer to a command of Redis."""
    with socket.create_connection(("127.0.0.1", port), timeout=300) as connection:
        strings = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        connection.sendall(f"*{len(words)}\r\n{strings}".encode())
        stream = connection.makefile("rb")
        line = stream.readline().decode()
        return stream.read(int(line[1:])).decode() if line.startswith("$") else line.strip()


def longest_turn(port):
    """In microseconds, since the last call."""
    with socket.create_connection(("127.0.0.1", port), timeout=300) as connection:
        connection.sendall(b"stats cores\r\nstats reset\r\nverbosity 1\r\nquit\r\n")
        return int(re.search(rb"longest_turn\w* (\d+)", connection.makefile("rb").read())[1])


def start(command, port):
    """A server, and the seconds until it had loaded its items."""
    begun = time.monotonic()
    server = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    while server.poll() is None:
        try:
            if ask(port, "DBSIZE").startswith(":"):
                return server, time.monotonic() - begun
        except OSError:
            pass
        time.sleep(0.02)
    raise SystemExit(f"{' '.join(command)} has ended with {server.returncode}")


def resident(pid):
    """Most bytes that a process has had since the last call, and those that its children have to themselves."""
    total = int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) << 10
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        try:
            found = re.search(r"Private_Dirty: +(\d+)", Path(f"/proc/{child}/smaps_rollup").read_text())
            total += int(found[1]) << 10 if found else 0
        except OSError:
            pass
    return total


def load(port, *flags):
    with tempfile.NamedTemporaryFile(suffix=".json") as out:
        command = [str(OPTIONS.server.with_name("ringload")), "run", "-a", f"127.0.0.1:{port}", "--protocol", "redis"]
        command += ["--cpus", OPTIONS.load_cpu, "--keys", str(OPTIONS.items), "--value-bytes", str(OPTIONS.value_bytes)]
        command += ["--popularity", "uniform", "--warmup", "0.2", "--quiet", "--json", out.name, *flags]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        return json.load(open(out.name))["runs"][0]


def files(directory):
    return [path.stat() for path in Path(directory).rglob("*") if path.is_file()]


def look(port, pid):
    """After a pause: the snapshots so far, whether one is under way, and the most memory meanwhile."""
    time.sleep(LOOK_EVERY)
    info = ask(port, "INFO", "persistence")
    assert "rdb_last_bgsave_status:ok" in info, "the snapshot has failed"
    return int(re.search(r"rdb_saves:(\d+)", info)[1]), "rdb_bgsave_in_progress:1" in info, resident(pid)


def beside_load(port, pid, flags, directory=None):
    """Latencies and most memory under a load. With `directory`, during snapshots: also the seconds of the first."""
    (saves, _, _), peak, spans, begun = look(port, pid), 0, [], None
    with ThreadPoolExecutor() as pool:
        running = pool.submit(load, port, *flags)
        while begun or not running.done():
            if directory and not begun:
                begun = time.time()
                assert ask(port, "BGSAVE").startswith("+")
            count, is_saving, memory = look(port, pid)
            peak = max(peak, memory)
            if count > saves and not is_saving:
                # The file's time says when it was complete, however late that is noticed.
                spans.append(max(file.st_mtime for file in files(directory)) - begun)
                saves, begun = count, None
    return running.result()["latency"], peak, spans[0] if spans else None


def cpu_by_thread(pid):
    """Microseconds so far, by the names of threads."""
    tasks = [((task / "comm").read_text(), (task / "schedstat").read_text()) for task in Path(f"/proc/{pid}/task").iterdir()]
    return {name: sum(int(text.split()[0]) for comm, text in tasks if comm.startswith(name)) / 1e3 for name in ("core", "snapshots")}


def measure(name, command, port, directory, has_turns):
    server, _ = start(command, port)
    try:
        most = load(port, "--populate=yes", "--closed", "--seconds", "1")["requests_per_second"]
        half = ("--populate=no", "--rate", str(int(most / 2)), "--seconds", str(OPTIONS.seconds))
        alone, before, _ = beside_load(port, server.pid, half)
        beside, peak, seconds = beside_load(port, server.pid, half, directory)
        items, size = int(ask(port, "DBSIZE")[1:]), sum(file.st_size for file in files(directory))
        print(f"{name}: {items:,} items, {size / 1e6:,.0f} MB on disk, {most / 2:,.0f} requests/s")
        for share in ("p50", "p99", "p99_9"):
            print(f"  {share}: {beside[share]:,.0f} µs, alone {alone[share]:,.0f}: {beside[share] / alone[share]:.2f} x")
        print(f"  saving: {seconds:.2f} s, {size / 1e6 / seconds:,.0f} MB/s, RSS {(peak - before) / MIB:+,.1f} MiB")
        if has_turns:
            before, _, after = cpu_by_thread(server.pid), ask(port, "SAVE"), cpu_by_thread(server.pid)
            core, thread = ((after[name] - before[name]) / (items * OPTIONS.value_bytes / 1e6) for name in after)
            print(f"  CPU for a MB of values, without load: {core:,.0f} µs of the core, {thread:,.0f} of the thread that writes")
            # Apart from the rest: measuring turns costs system calls.
            turns = []
            for where in (None, directory):
                longest_turn(port)
                beside_load(port, server.pid, half, where)
                turns.append(longest_turn(port))
            print(f"  longest turn: {turns[1]:,} µs, alone {turns[0]:,}")
        else:
            fork = re.search(r"latest_fork_usec:(\d+)", ask(port, "INFO", "stats"))[1]
            print(f"  its last fork stopped it for {int(fork):,} µs")
        server.kill()
        server.wait()
        server, seconds = start(command, port)
        assert ask(port, "DBSIZE") == f":{items}", "items are missing"
        print(f"  loading: {seconds:.2f} s from the start, {items / seconds:,.0f} items/s")
    finally:
        server.kill()
        server.wait()


def instructions(clock, flags, request, answer, turns):
    """Those of a process that has been sent `request` so many times."""
    with tempfile.TemporaryDirectory(dir=OPTIONS.directory) as directory:
        port, out = free_port(), Path(directory) / "counts"
        flags = f"-p {port} -m 64 --cpus {OPTIONS.server_cpu} --busy-poll 0 {flags.format(directory)} {OPTIONS.flags}"
        valgrind = ["env", f"LD_PRELOAD={clock}", OPTIONS.instructions, "--tool=callgrind", f"--callgrind-out-file={out}"]
        server, _ = start([*valgrind, str(OPTIONS.server), *flags.split()], port)
        try:
            assert ask(port, "SET", "key", "v" * 32) == "+OK"
            with socket.create_connection(("127.0.0.1", port)) as connection:
                for _ in range(turns):
                    connection.sendall(request)
                    assert connection.recv(len(answer), socket.MSG_WAITALL) == answer
        finally:
            # By that clock it would never stop, and after SIGKILL there are no counts.
            server.send_signal(signal.SIGALRM)
            server.wait()
        return int(re.search(r"^summary: (\d+)", out.read_text(), re.MULTILINE)[1])


def count_instructions(clock):
    """The difference between a long run and a short one is what the requests cost."""
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", clock, "-xc", "-"], input=STEADY_CLOCK, text=True, check=True)
    value = b"v" * 32
    get = b"get key\r\n", b"VALUE key 0 32\r\n" + value + b"\r\nEND\r\n"
    store = b"set key 0 0 32\r\n" + value + b"\r\n", b"STORED\r\n"
    for name, (request, answer) in ("get", get), ("set", store):
        for depth, turns in (1, OPTIONS.turns), (64, OPTIONS.turns // 10):
            run = lambda flags, turns: instructions(clock, flags, request * depth, answer * depth, turns)
            ways = "", "--snapshot-dir {} --snapshot-every 15m"
            off, idle = ((run(flags, 10 + turns) - run(flags, 10)) / turns / depth for flags in ways)
            print(f"{name}, {depth:2} at a time: {off:7,.1f} instructions; with idle snapshots {idle:7,.1f}: {idle / off - 1:+.2%}")


def main():
    memory = OPTIONS.items * (OPTIONS.value_bytes + 60) * 5 // 4 // MIB + 64
    with tempfile.TemporaryDirectory(dir=OPTIONS.directory) as directory:
        port = free_port()
        flags = f"-p {port} -m {memory} --cpus {OPTIONS.server_cpu} --snapshot-keep 1 {OPTIONS.flags}"
        measure("ringlane", [str(OPTIONS.server), *flags.split(), "--snapshot-dir", directory], port, directory, True)
    if OPTIONS.peer:
        with tempfile.TemporaryDirectory(dir=OPTIONS.directory) as directory:
            port = free_port()
            flags = ["--bind", "127.0.0.1", "--port", str(port), "--dir", directory, "--save", "", "--rdbcompression", "no"]
            measure(OPTIONS.peer, [OPTIONS.peer, *flags, "--server_cpulist", OPTIONS.server_cpu,
                    "--bgsave_cpulist", ",".join(map(str, os.sched_getaffinity(0)))], port, directory, False)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", type=Path)
    parser.add_argument("--items", type=int, default=8_000_000)
    parser.add_argument("--value-bytes", type=int, default=500)
    parser.add_argument("--seconds", type=float, default=8, help="of each load")
    parser.add_argument("--directory", default="/var/tmp", help="on the disk that is to be measured")
    parser.add_argument("--flags", default="", help="further flags of the server")
    parser.add_argument("--peer", help="valkey-server or redis-server")
    parser.add_argument("--instructions", metavar="VALGRIND", help="count instructions with this valgrind")
    parser.add_argument("--turns", type=int, default=20_000, help="with --instructions: requests that come one at a time")
    parser.add_argument("--server-cpu", default="0")
    parser.add_argument("--load-cpu", default="1")
    OPTIONS = parser.parse_args()
    if OPTIONS.instructions:
        with tempfile.TemporaryDirectory() as scratch:
            count_instructions(f"{scratch}/clock.so")
    else:
        main()

#!/usr/bin/env python3
"""What a snapshot costs a node of one core under half of its load, and how fast it is saved and loaded.

    cargo build --release --workspace && benches/snapshot.py target/release/ringlane --items 8000000

The cores run on one CPU and the load on another; the thread that writes runs where the kernel puts it. ringload is
taken from beside the server. With --peer, valkey-server or redis-server is measured in the same way.
Snapshots follow each other for as long as the load lasts, and rates are those of whole ones.
"""

import argparse
import json
import os
import re
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import free_port

MIB = 1 << 20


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
        time.sleep(0.005)
    raise SystemExit(f"{' '.join(command)} has ended with {server.returncode}")


def resident(pid):
    """Bytes of a process, and those that its children have to themselves."""
    total = int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")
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


def save(port, pid):
    """Takes a snapshot: its seconds, and the most memory meanwhile."""
    saves = lambda: re.search(r"rdb_saves:(\d+)", info)[1]
    info, begun, peak = ask(port, "INFO", "persistence"), time.monotonic(), 0
    before = saves()
    assert ask(port, "BGSAVE").startswith("+")
    while saves() == before or "rdb_bgsave_in_progress:1" in info:
        peak = max(peak, resident(pid))
        time.sleep(0.02)
        info = ask(port, "INFO", "persistence")
        assert "rdb_last_bgsave_status:ok" in info, "the snapshot has failed"
    return time.monotonic() - begun, peak


def measure(name, command, port, directory, has_turns):
    server, _ = start(command, port)
    try:
        most = load(port, "--populate=yes", "--closed", "--seconds", "1")["requests_per_second"]
        half = ("--populate=no", "--rate", str(int(most / 2)), "--seconds", str(OPTIONS.seconds))
        alone, before = load(port, *half)["latency"], resident(server.pid)
        with ThreadPoolExecutor() as pool:
            running, saves = pool.submit(load, port, *half), []
            while not running.done():
                saves.append(save(port, server.pid))
        beside, items = running.result()["latency"], int(ask(port, "DBSIZE")[1:])
        size = sum(path.stat().st_size for path in Path(directory).rglob("*") if path.is_file())
        print(f"{name}: {items:,} items, {size / 1e6:,.0f} MB on disk, {most / 2:,.0f} requests/s")
        for share in ("p99", "p99_9"):
            print(f"  {share}: {beside[share]:,.0f} µs, alone {alone[share]:,.0f}: {beside[share] / alone[share]:.2f} x")
        print(f"  saving: {size / 1e6 / saves[0][0]:,.0f} MB/s, RSS + {(max(peak for _, peak in saves) - before) / MIB:,.1f} MiB")
        if has_turns:
            # Apart from the rest: measuring turns costs system calls.
            longest_turn(port)
            save(port, server.pid)
            print(f"  longest turn of a snapshot without load: {longest_turn(port)} µs")
        server.kill()
        server.wait()
        server, seconds = start(command, port)
        assert ask(port, "DBSIZE") == f":{items}", "items are missing"
        print(f"  loading: {seconds:.2f} s from the start, {items / seconds:,.0f} items/s")
    finally:
        server.kill()
        server.wait()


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
    parser.add_argument("--items", type=int, default=2_000_000)
    parser.add_argument("--value-bytes", type=int, default=500)
    parser.add_argument("--seconds", type=float, default=4, help="of each of the two loads")
    parser.add_argument("--directory", default="/var/tmp", help="on the disk that is to be measured")
    parser.add_argument("--flags", default="", help="further flags of the server")
    parser.add_argument("--peer", help="valkey-server or redis-server")
    parser.add_argument("--server-cpu", default="0")
    parser.add_argument("--load-cpu", default="1")
    OPTIONS = parser.parse_args()
    main()

#!/usr/bin/env python3
"""Commands on several collections: how long each takes, and how long a PING of another client waits meanwhile.

Starts the release binary with one core and with two, and each server given by --beside, on free ports of
127.0.0.1, and prints one Markdown table. The wait is the longest that was seen, so it includes whatever else the
machine does.

    cargo build --release && benches/programs.py [--members N] [--beside /path/to/valkey-server ...]

Needs Python 3 and nothing else.
"""

import argparse
import multiprocessing
import time

from footprint import ROOT, Server

# What is measured, and how often it is repeated.
COMMANDS = [
    ("SINTER small a", 2000),
    ("SINTERCARD 2 a b", 1),
    ("SUNIONSTORE result a b", 1),
    ("ZUNIONSTORE result 2 ranking a", 1),
    ("ZUNIONSTORE ranking 2 ranking small", 1),
    ("ZRANGESTORE result ranking 0 -1", 1),
    ("SORT list DESC LIMIT 0 10", 1),
    ("SORT list DESC STORE result", 1),
    ("LMOVE list other LEFT RIGHT", 5000),
]


class Client:
    def __init__(self, server):
        self.socket = server.connect()
        self.socket.settimeout(None)
        self.file = self.socket.makefile("rb")

    def ask(self, command):
        words = command.split()
        self.socket.sendall((f"*{len(words)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in words)).encode())
        left = 1
        while left:
            line = self.file.readline()
            assert line and line[:1] != b"-", (command[:60], line)
            left += int(line[1:]) - 1 if line[:1] == b"*" else -1
            if line[:1] == b"$" and int(line[1:]) >= 0:
                self.file.readline()


def ping(server, is_over, longest):
    client = Client(server)
    while not is_over.wait(0.001):
        start = time.perf_counter()
        client.ask("PING")
        longest.value = max(longest.value, time.perf_counter() - start)


def measure(command, members):
    with Server(command) as server:
        client = Client(server)
        for first in range(0, members, 1000):
            some = range(first, min(first + 1000, members))
            client.ask("SADD a " + " ".join(f"member:{n}" for n in some))
            client.ask("SADD b " + " ".join(f"member:{n + members // 2}" for n in some))
            client.ask("ZADD ranking " + " ".join(f"{n} member:{n}" for n in some))
            client.ask("RPUSH list " + " ".join(str(n * 7919 % members) for n in some))
        client.ask("SADD small " + " ".join(f"member:{n}" for n in range(10)))
        context = multiprocessing.get_context("fork")
        for text, times in COMMANDS:
            is_over, longest = context.Event(), context.Value("d", 0)
            pinger = context.Process(target=ping, args=(server, is_over, longest))
            pinger.start()
            time.sleep(0.1)
            start = time.perf_counter()
            for _ in range(times):
                client.ask(text)
            taken = (time.perf_counter() - start) / times
            is_over.set()
            pinger.join()
            yield f"{taken * 1000:.3f} / {longest.value * 1000:.1f}"


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--members", type=int, default=1_000_000)
    parser.add_argument("--binary", default=str(ROOT / "target/release/ringlane"))
    parser.add_argument("--beside", nargs="*", default=[])
    arguments = parser.parse_args()
    own = [arguments.binary, "-l", "127.0.0.1", "-p", "{port}", "-m", "2048", "--cores"]
    servers = {"1 core": own + ["1"], "2 cores": own + ["2"]}
    for binary in arguments.beside:
        servers[binary.rsplit("/", 1)[-1]] = [binary, "--bind", "127.0.0.1", "--port", "{port}", "--save", ""]
    columns = [list(measure(command, arguments.members)) for command in servers.values()]
    print(f"| {arguments.members} members: ms taken / longest wait | " + " | ".join(servers) + " |")
    print("| --- " * (1 + len(servers)) + "|")
    for (text, _), *cells in zip(COMMANDS, *columns):
        print(f"| `{text}` | " + " | ".join(cells) + " |")


if __name__ == "__main__":
    main()

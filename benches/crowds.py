#!/usr/bin/env python3
"""What many clients of Redis do at once, with every answer checked: subscribers, caches of their own, transactions.

    benches/crowds.py target/release/ringlane publish --peer 'valkey-server --port {port} --save ""'
    benches/crowds.py target/release/ringlane tracking
    benches/crowds.py target/release/ringlane transactions --seconds 3600 --rate 200

The server has two cores. Exits with an error at the first wrong answer. Needs Python 3 and nothing else.
"""

import argparse
import random
import re
import resource
import select
import shlex
import socket
import sys
import time
from collections import deque
from pathlib import Path
from statistics import median

from cluster import Process, end_all, free_port

# Seconds without an answer after which a server counts as stuck.
PATIENCE = 30
MIB = 1 << 20
# For --connection-memory, within which invalidations wait.
CONNECTION_MIB = 64


class Push(list):
    """What the server says unasked."""


def command(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def parse(data, at):
    """The value that begins at `at`, and where it ends. Raises EOFError if it has not wholly arrived."""
    end = data.find(b"\r\n", at)
    if end < 0:
        raise EOFError
    kind, line, at = data[at : at + 1], data[at + 1 : end], end + 2
    if kind == b"_" or (kind in b"$*" and line == b"-1"):
        return None, at
    if kind == b"$":
        end = at + int(line)
        if len(data) < end + 2:
            raise EOFError
        return data[at:end], end + 2
    if kind in b"*>%":
        values = Push() if kind == b">" else []
        for _ in range(int(line) * (2 if kind == b"%" else 1)):
            value, at = parse(data, at)
            values.append(value)
        return values, at
    if kind not in b"+:":
        sys.exit(f"the server answered {kind + line}")
    return (int(line) if kind == b":" else line), at


class Client:
    def __init__(self, server):
        self.socket, self.rest, self.values = server.connect(PATIENCE), b"", deque()
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send(self, *commands):
        self.socket.sendall(b"".join(command(*words) for words in commands))

    def receive(self):
        """Waits for bytes, and adds what they complete to `values`."""
        more = self.socket.recv(1 << 16)
        if not more:
            sys.exit("the server closed a connection")
        data, at = self.rest + more, 0
        try:
            while True:
                value, at = parse(data, at)
                self.values.append(value)
        except EOFError:
            self.rest = data[at:]

    def next(self):
        while not self.values:
            self.receive()
        return self.values.popleft()

    def ask(self, *words):
        self.send(words)
        return self.next()

    def info(self, name):
        return int(re.search(rb"\n%s:(\d+)" % name.encode(), self.ask("INFO"))[1])


def start(options, *flags):
    port = free_port()
    flags = ["-l", "127.0.0.1", "-p", port, "-t", 2, "-m", 1024, *flags]
    return Process("ringlane", [options.binary, *map(str, flags)], port, options.cpus)


def cpu_seconds(server):
    tasks = Path(f"/proc/{server.child.pid}/task").iterdir()
    return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9


def resident(server, figure="VmRSS"):
    return int(re.search(rf"{figure}:\s*(\d+)", Path(f"/proc/{server.child.pid}/status").read_text())[1]) << 10


def deliver(server, publisher, crowd, batch, seconds):
    """Publishes `batch` messages at a time; deliveries per second, and per second of the server's CPU."""
    count, begun, cpu = 0, time.monotonic(), cpu_seconds(server)
    while time.monotonic() < begun + seconds:
        messages = [b"%032d" % (count + number) for number in range(batch)]
        publisher.send(*(("PUBLISH", "news", message) for message in messages))
        assert [publisher.next() for _ in messages] == [len(crowd)] * batch
        due = b"".join(command("message", "news", message) for message in messages)
        for subscriber in crowd:
            received = subscriber.socket.recv(len(due))
            while len(received) < len(due) and (more := subscriber.socket.recv(len(due) - len(received))):
                received += more
            assert received == due, received
        count += batch
    count *= len(crowd)
    return count / (time.monotonic() - begun), count / (cpu_seconds(server) - cpu)


def publish(options):
    servers = [start(options)]
    if options.peer:
        port = free_port()
        words = shlex.split(options.peer.format(port=port))
        servers.append(Process(Path(words[0]).name, words, port, options.cpus))
    scenes = []
    for server in servers:
        crowd = [Client(server) for _ in range(options.subscribers)]
        assert all(client.ask("SUBSCRIBE", "news") == [b"subscribe", b"news", 1] for client in crowd)
        scenes.append((server, Client(server), crowd))
    for batch in (1, 16, 128):
        rounds = [[deliver(*scene, batch, options.seconds) for scene in scenes] for _ in range(options.rounds)]
        for server, runs in zip(servers, zip(*rounds)):
            rate, per_core = map(median, zip(*runs))
            print(f"pipeline {batch}, {server.name}: {per_core:,.0f} deliveries per CPU second, {rate:,.0f}/s")
        if options.peer:
            ratios = sorted(ours[1] / theirs[1] for ours, theirs in rounds)
            print(f"  per core {median(ratios):.2f} x [{ratios[0]:.2f}, {ratios[-1]:.2f}]")


class Keeper(Client):
    """Keeps what it reads until it is told not to."""

    def __init__(self, server):
        super().__init__(server)
        self.kept, self.asked, self.told = {}, deque(), 0
        self.ask("HELLO", 3)

    def track(self):
        self.kept.clear()
        is_ok(self.ask("CLIENT", "TRACKING", "ON"))

    def read(self, keys):
        self.send(*(("GET", key) for key in keys))
        self.asked += keys

    def listen(self):
        self.receive()
        while self.values:
            value = self.values.popleft()
            if isinstance(value, Push):
                # To forget everything would be right, too, but would leave nothing to check.
                assert value[0] == b"invalidate" and value[1], value
                self.told += sum(self.kept.pop(key, False) is not False for key in value[1])
            else:
                self.kept[self.asked.popleft()] = value


def write(writer, truth, changes):
    """Sets keys, and deletes those whose value is None."""
    for at in range(0, len(changes), 1000):
        some = changes[at : at + 1000]
        writer.send(*(("SET", key, value) if value else ("DEL", key) for key, value in some))
        assert all(writer.next() in (b"OK", 0, 1) for _ in some)
    truth.update(changes)


def tracking(options):
    limits = ["--tracking-memory", f"{options.mib}MiB", "--connection-memory", f"{CONNECTION_MIB}MiB"]
    server = start(options, "-c", options.clients + 10, *limits)
    writer, truth, noise = Client(server), {}, random.Random(options.seed)
    keys = [b"key:%012d" % number for number in range(options.keys)]
    write(writer, truth, [(key, b"first") for key in keys])
    keepers = [Keeper(server) for _ in range(options.clients)]
    by_socket, poll = {keeper.socket.fileno(): keeper for keeper in keepers}, select.epoll()
    for descriptor in by_socket:
        poll.register(descriptor, select.EPOLLIN)

    def listen(silence):
        while ready := poll.poll(silence):
            for descriptor, _ in ready:
                by_socket[descriptor].listen()

    def read_and_write():
        """Each client reads its share of the keys, while some change; ends when all is said."""
        each = max(1, options.keys // options.clients)
        for at in range(0, len(keepers), 100):
            read = []
            for keeper in keepers[at : at + 100]:
                read += noise.choices(keys, k=each)
                keeper.read(read[-each:])
            # Of keys that are being read just now, and of any.
            changed = noise.choices(read[-10 * each :], k=each) + noise.choices(keys, k=len(read) // 10)
            write(writer, truth, [(key, noise.choice([None, b"%d" % noise.getrandbits(60)])) for key in changed])
            listen(0)
        listen(1)
        for keeper in keepers:
            while keeper.asked:
                keeper.listen()
        listen(1)

    # The same load without tracking shows what the connections take in any case.
    idle = resident(server)
    read_and_write()
    before = resident(server, "VmHWM")
    print(f"without tracking: peak {(before - idle) / MIB:+.1f} MiB", flush=True)
    for keeper in keepers:
        keeper.track()
    for number in range(options.rounds):
        read_and_write()
        kept, told = sum(len(keeper.kept) for keeper in keepers), sum(keeper.told for keeper in keepers)
        stale = [key for keeper in keepers for key, value in keeper.kept.items() if value != truth[key]]
        grown = (resident(server, "VmHWM") - before) / MIB
        print(
            f"round {number + 1}: {kept:,} values kept, {len(stale)} stale, {told:,} invalidated;"
            f" {writer.info('tracking_total_keys'):,} keys tracked, peak {grown:+.1f} MiB, table {options.mib}",
            flush=True,
        )
        assert kept and told and not stale, stale[:10]
        distinct = len({key for keeper in keepers for key in keeper.kept})
        assert distinct <= writer.info("tracking_total_keys"), f"not all of {distinct} keys that are kept are tracked"
    assert grown < options.mib + CONNECTION_MIB, "more memory than the table and the connections may have"


class Bank:
    """Accounts on both cores, with what they must hold; and a group of keys that are always set together."""

    def __init__(self, client, noise):
        self.noise, self.balances = noise, {f"account:{number}": 0 for number in range(24)}
        self.group = [f"group:{number}" for number in range(10)]
        self.loose = [f"loose:{number}" for number in range(10)]
        is_ok(client.ask(*mset([*self.balances, *self.group], 0)))

    def shuffled(self, keys, count=None):
        return self.noise.sample(list(keys), count or len(keys))

    def transfer(self, watches):
        accounts = self.shuffled(self.balances, self.noise.randint(2, 8))
        amounts = [self.noise.randint(-99, 99) for _ in accounts[1:]]
        moves = list(zip(accounts, [-sum(amounts), *amounts]))

        def check(answer):
            assert answer or watches, "aborted, though it watched nothing"
            for account, amount in moves if answer else []:
                self.balances[account] += amount

        watch = [("WATCH", *self.shuffled(self.balances, 3))] if watches else []
        return [*watch, ("MULTI",), *(("INCRBY", *move) for move in moves), ("EXEC",)], check

    def audit(self):
        def check(answer):
            *accounts, group, _ = answer
            assert sum(map(int, accounts)) == 0 and len(set(group)) == 1, f"half a transaction: {answer}"

        reads = [("GET", account) for account in self.shuffled(self.balances)]
        reads += [("MGET", *self.shuffled(keys)) for keys in (self.group, self.loose)]
        return [("MULTI",), *reads, ("EXEC",)], check

    def draw(self):
        """Commands, and what checks the answer to the last. Without that the client is to leave at once."""
        kind, mark = self.noise.randrange(100), self.noise.getrandbits(40)
        if kind < 60:
            return self.transfer(watches=kind < 20)
        if kind < 78:
            return self.audit()
        if kind < 86:
            return [("MULTI",), mset(self.shuffled(self.group), mark), ("EXEC",)], lambda answer: is_ok(*answer)
        if kind < 94:
            # By itself it takes no locks, but waits for those of audits.
            return [mset(self.shuffled(self.loose), mark)], is_ok
        unended = self.transfer(watches=True)[0][:-1]
        if kind < 97:
            return [*unended, ("DISCARD",)], is_ok
        # Before EXEC, or while it holds or awaits its locks.
        return unended if kind == 97 else self.audit()[0], None


def mset(keys, value):
    return "MSET", *(word for key in keys for word in (key, value))


def is_ok(answer):
    assert answer == b"OK", answer


def transactions(options):
    """All clients send at the same moment, so that they contend for keys at any rate."""
    server = start(options)
    clients = [Client(server) for _ in range(16)]
    bank = Bank(clients[0], random.Random(options.seed))
    count = aborted = left = longest = 0
    begun = told = time.monotonic()
    while (now := time.monotonic()) < begun + options.seconds:
        drawn = [bank.draw() for _ in clients]
        requests = [b"".join(command(*words) for words in commands) for commands, _ in drawn]
        for client, request, (_, check) in zip(clients, requests, drawn):
            client.socket.sendall(request)
            if not check:
                client.socket.close()
        for place, (commands, check) in enumerate(drawn):
            if check:
                answer = [clients[place].next() for _ in commands][-1]
                check(answer)
                aborted += answer is None
            else:
                clients[place], left = Client(server), left + 1
        found = clients[0].ask("MGET", *bank.balances)
        assert list(map(int, found)) == list(bank.balances.values()), (found, bank.balances)
        count, longest = count + len(clients), max(longest, time.monotonic() - now)
        time.sleep(max(0, begun + count / options.rate - time.monotonic()))
        if time.monotonic() > min(told + 60, begun + options.seconds):
            told = time.monotonic()
            print(
                f"{told - begun:.0f} s: {count:,} transactions, {aborted:,} aborted by WATCH, {left:,} abandoned;"
                f" longest round {longest * 1000:.0f} ms, {resident(server) / MIB:.1f} MiB resident",
                flush=True,
            )
    print(f"{count:,} transactions: no deadlock, and every balance is right")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--cpus", default="0,1", help="of the servers")
    measures = parser.add_subparsers(required=True)
    for measure, defaults in (
        (publish, {"subscribers": 1000, "rounds": 5, "seconds": 1.0, "peer": ""}),
        (tracking, {"clients": 10_000, "keys": 1_000_000, "mib": 64, "rounds": 2, "seed": 1}),
        (transactions, {"seconds": 30.0, "rate": 200, "seed": 1}),
    ):
        own = measures.add_parser(measure.__name__)
        own.set_defaults(measure=measure)
        for name, default in defaults.items():
            own.add_argument(f"--{name}", type=type(default), default=default, help="default: %(default)r")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    try:
        options.measure(options)
    except TimeoutError:
        sys.exit(f"no answer for {PATIENCE} s: the server is stuck")
    finally:
        end_all()


if __name__ == "__main__":
    main()

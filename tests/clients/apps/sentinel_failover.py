"""Sentinel clients that use the nodes as their sentinels carry on when the node named as master is killed.

The arguments are the URLs of three nodes, then their process ids.
"""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import urlparse

from common import PATIENCE, URLS, equal
from redis import Redis, RedisError, Sentinel
from redis.backoff import NoBackoff
from redis.client import PubSub
from redis.retry import Retry

NAME = "mymaster"
WRITES = 100
# Seconds from the kill until the clients work again.
FAILOVER = 30
addresses = [(str(url.hostname), int(url.port or 0)) for url in map(urlparse, URLS)]
processes = dict(zip(addresses, map(int, sys.argv[4:]), strict=True))


def write(client: Redis, numbers: range) -> None:
    """Repeats each write until it is acknowledged, as an application does during a failover."""
    deadline = time.monotonic() + FAILOVER
    for number in numbers:
        while True:
            try:
                equal(client.set(f"redis-py:{number}", number), True)
                break
            except RedisError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.05)


def next_message(subscriber: PubSub, seconds: float) -> tuple[str, object]:
    deadline = time.monotonic() + seconds
    while not (message := subscriber.get_message(timeout=0.1)):
        assert time.monotonic() < deadline, f"no message about +switch-master within {seconds} s"
    return message["type"], message["data"]


def main(ioredis: "subprocess.Popen[str]") -> None:
    assert ioredis.stdin and ioredis.stdout
    # Without retries, a dead sentinel is passed over at once.
    options = {"socket_timeout": 2, "retry": Retry(NoBackoff(), 0)}
    sentinel = Sentinel(addresses, sentinel_kwargs={**options, "decode_responses": True}, **options)
    old = sentinel.discover_master(NAME)
    assert old in processes, f"{old} is not one of {addresses}"
    for node in sentinel.sentinels:
        equal(node.sentinel_get_master_addr_by_name(NAME, return_responses=True), old)
    survivors = [address for address in addresses if address != old]
    subscribers = [Redis(host, port, decode_responses=True).pubsub() for host, port in survivors]
    for subscriber in subscribers:
        subscriber.subscribe("+switch-master")
        equal(next_message(subscriber, PATIENCE), ("subscribe", 1))
    client = sentinel.master_for(NAME)
    write(client, range(WRITES))
    equal(ioredis.stdout.readline(), f"{old[1]}\n")

    # ioredis is writing meanwhile.
    os.kill(processes[old], signal.SIGKILL)
    print("killed", file=ioredis.stdin, flush=True)
    write(client, range(WRITES, 2 * WRITES))
    events = [next_message(subscriber, FAILOVER) for subscriber in subscribers]
    new = sentinel.discover_master(NAME)
    assert new in survivors, f"{new} is not one of {survivors}"
    equal(events, 2 * [("message", f"{NAME} {old[0]} {old[1]} {new[0]} {new[1]}")])
    numbers = range(2 * WRITES)
    equal([client.get(f"redis-py:{number}") for number in numbers], [b"%d" % number for number in numbers])
    equal(int(ioredis.stdout.readline() or 0) in [port for _, port in survivors], True)
    equal(ioredis.wait(PATIENCE), 0)


command = ["node", str(Path(__file__).with_name("sentinel_ioredis.js")), *URLS]
with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
    try:
        main(child)
    finally:
        child.kill()

"""Compares gets a second with other Python clients, in alternating rounds against one node."""

import argparse
import asyncio
import os
import socket
import subprocess
import time
from collections.abc import Callable
from importlib import import_module
from statistics import median
from typing import Any

import ringlane

KEY, VALUE, TASKS = "compare:key", b"v" * 100, 100
Get = Callable[[str], Any]


async def blocking(get: Get, seconds: float) -> float:
    count, began = 0, time.perf_counter()
    while time.perf_counter() < began + seconds:
        for _ in range(100):
            assert get(KEY) == VALUE
        count += 100
    return count / (time.perf_counter() - began)


async def concurrent(get: Get, seconds: float) -> float:
    async def task() -> int:
        count = 0
        while time.perf_counter() < began + seconds:
            assert await get(KEY) == VALUE
            count += 1
        return count

    began = time.perf_counter()
    return sum(await asyncio.gather(*(task() for _ in range(TASKS)))) / (time.perf_counter() - began)


async def compare(port: int, rounds: int, seconds: float) -> None:
    host, meta, glide = "127.0.0.1", import_module("meta_memcache"), import_module("glide")
    import_module("hiredis")
    pools = meta.connection_pool_factory_builder()
    meta_client = meta.CacheClient.cache_client_from_servers([meta.ServerAddress(host, port)], pools)
    # Its flags mark the value as bytes; the other clients ignore them.
    meta_client.set(KEY, VALUE, ttl=0)
    glide_client = await glide.GlideClient.create(glide.GlideClientConfiguration([glide.NodeAddress(host, port)]))
    redis_client = import_module("redis.asyncio").Redis(host=host, port=port, max_connections=TASKS)
    threads: dict[str, Get] = {
        "ringlane": ringlane.Client(f"{host}:{port}").get,
        "ringlane, no poll": ringlane.Client(f"{host}:{port}", busy_poll=0).get,
        "redis-py": import_module("redis").Redis(host, port).get,
        "pymemcache": import_module("pymemcache").Client((host, port), no_delay=True).get,
        "meta-memcache": meta_client.get,
    }
    tasks: dict[str, Get] = {
        "ringlane": ringlane.AsyncClient(f"{host}:{port}").get,
        "redis-py": redis_client.get,
        "valkey-glide": glide_client.get,
    }
    for measure, clients, target in (blocking, threads, 1.5), (concurrent, tasks, 2.0):
        rates: dict[str, list[float]] = {name: [] for name in clients}
        for get in clients.values():
            await measure(get, seconds / 5)
        for turn in range(rounds):
            for name in list(clients)[:: -1 if turn % 2 else 1]:
                rates[name].append(await measure(clients[name], seconds))
        for name, values in rates.items():
            print(f"{measure.__name__:11}{name:18}{median(values):10,.0f} gets/s")
        ours = rates.pop("ringlane")
        rates.pop("ringlane, no poll", None)
        best = max(rates, key=lambda name: median(rates[name]))
        ratios = [own / other for own, other in zip(ours, rates[best])]
        print(f"  {median(ratios):.2f} x {best} ({min(ratios):.2f} to {max(ratios):.2f}); target {target}")
    await glide_client.close()
    await redis_client.aclose()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="the server")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seconds", type=float, default=0.5, help="per client and round")
    arguments, cpus = parser.parse_args(), sorted(os.sched_getaffinity(0))
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = subprocess.Popen([arguments.binary, *f"-p {port} -t 1 -m 64 --cpus {cpus[0]} --log error".split()])
    try:
        os.sched_setaffinity(0, cpus[-1:])
        ringlane.Client(f"127.0.0.1:{port}", retries=10, breaker={"error_percent": 101}).ping()
        asyncio.run(compare(port, arguments.rounds, arguments.seconds))
    finally:
        server.kill()
        server.wait()


if __name__ == "__main__":
    main()

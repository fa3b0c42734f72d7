"""Cluster clients find a replica port for each master, read from it, and still see all masters and keys."""

import contextlib
import subprocess

from harness import binary_from_arguments, require, require_packages, require_program
from nodes import ask, listens, start_with_roles, until

(redis,) = require("redis")
require_program("redis-cli")
require_packages("ioredis", "redis")

KEYS = [f"key:{number}" for number in range(100)]
# Prints the masters, the replicas and the right values that each library finds.
JAVASCRIPT = """
const [port, ...keys] = process.argv.slice(1);
const found = async (client) => (await Promise.all(keys.map((key) => client.get(key)))).filter((it, at) => it === keys[at]);
(async () => {
  const first = new (require('ioredis').Cluster)([{ host: '127.0.0.1', port: Number(port) }], { scaleReads: 'slave' });
  const second = require('redis').createCluster({ rootNodes: [{ url: `redis://127.0.0.1:${port}` }], useReplicas: true });
  await second.connect();
  const values = [await found(first), await found(second)];
  const lists = [first.nodes('master'), first.nodes('slave'), values[0], second.masters, second.replicas, values[1]];
  console.log(lists.map((list) => list.length).join(' '));
  process.exit(0);
})();
"""


def output(*command):
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout


def await_map(ports):
    def is_complete(port):
        nodes = ask(port + 1, "CLUSTER NODES") if listens(port + 1) else ""
        return nodes.count("slave ") == len(ports) and ask(port + 1, "EXISTS key").startswith(":")

    until(lambda: all(map(is_complete, ports)), 60, "a replica for each master")


def lists_all_keys(client):
    with contextlib.suppress(redis.RedisError):
        return sorted(key.decode() for key in client.scan_iter(count=1000)) == sorted(KEYS)
    return False


def check(ports, client):
    assert {node.port for node in client.get_primaries()} == {port + 1 for port in ports}
    assert {node.port for node in client.get_replicas()} == {port + 2 for port in ports}
    until(lambda: [client.get(key) for key in KEYS] == [key.encode() for key in KEYS], 60, "all values")
    until(lambda: lists_all_keys(client), 60, "each key once")
    counts = f"{len(ports)} {len(ports)} {len(KEYS)}"
    assert output("node", "-e", JAVASCRIPT, str(ports[0] + 1), *KEYS) == f"{counts} {counts}\n"


def main():
    with contextlib.ExitStack() as stack:
        nodes = start_with_roles(stack, binary_from_arguments(), "--redis-port", ["--redis-cluster"])
        ports = list(nodes)
        await_map(ports)
        report = output("redis-cli", "--cluster", "check", f"127.0.0.1:{ports[0] + 1}")
        assert "All nodes agree" in report and report.count("1 additional replica") == 3, report
        strategy = redis.cluster.LoadBalancingStrategy.ROUND_ROBIN_REPLICAS
        client = stack.enter_context(redis.RedisCluster("127.0.0.1", ports[0] + 1, load_balancing_strategy=strategy))
        assert all(client.set(key, key) for key in KEYS)
        check(ports, client)
        nodes[ports.pop()].kill()
        await_map(ports)
        client.nodes_manager.initialize()
        check(ports, client)


main()

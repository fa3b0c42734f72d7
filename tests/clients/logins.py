"""Clients that log in: pylibmc, python-binary-memcached, memjs and PHP by SASL, redis-py, pymemcache by a set."""

import os
import shutil
import subprocess
import tempfile

from harness import binary_from_arguments, require, require_program, server

bmemcached, pylibmc, redis, pymemcache = require("bmemcached", "pylibmc", "redis", "pymemcache")
require_program("node")

MEMJS = """
const client = require('memjs').Client.create(process.argv[1],
  { username: process.argv[2], password: process.argv[3], retries: 1, timeout: 5 });
client.set('memjs', 'here', {}).then(() => client.get('memjs')).then((found) => {
  client.close();
  process.exit(found.value && found.value.toString() === 'here' ? 0 : 1);
}, () => process.exit(1));
"""

PHP = """
$client = new Memcached();
$client->setOption(Memcached::OPT_BINARY_PROTOCOL, true);
$client->setSaslAuthData($argv[2], $argv[3]);
$client->addServer('127.0.0.1', (int) $argv[1]);
exit($client->set('php', 'here') && $client->get('php') === 'here' ? 0 : 1);
"""


def text(port, user, password):
    client = pymemcache.Client(("127.0.0.1", port), timeout=5, connect_timeout=5)
    try:
        # It has no call for this, so people store what memcached's documentation tells them to.
        client.set("auth", f"{user} {password}", noreply=False)
        return client.set("text", "here", noreply=False) and client.get("text") == b"here"
    except pymemcache.MemcacheError:
        return False
    finally:
        client.close()


def libmemcached(port, user, password):
    client = pylibmc.Client([f"127.0.0.1:{port}"], binary=True, username=user, password=password)
    try:
        return client.set("pylibmc", "here") and client.get("pylibmc") == "here"
    except pylibmc.Error:
        return False


def python_binary_memcached(port, user, password):
    client = bmemcached.Client((f"127.0.0.1:{port}",), user, password, socket_timeout=5)
    try:
        return client.set("bmemcached", "here") and client.get("bmemcached") == "here"
    except bmemcached.exceptions.MemcachedException:
        return False
    finally:
        client.disconnect_all()


def memjs(port, user, password):
    command = ["node", "-e", MEMJS, f"127.0.0.1:{port}", user, password]
    return subprocess.run(command, timeout=60).returncode == 0


def php_memcached(port, user, password):
    return subprocess.run(["php", "-r", PHP, str(port), user, password], timeout=60).returncode == 0


def redis_py(port, user, password, **options):
    client = redis.Redis("127.0.0.1", port, username=user, password=password, **options)
    try:
        return client.set("redis", "here") and client.get("redis") == b"here"
    except redis.AuthenticationError:
        return False
    finally:
        client.close()


def redis_py_2(port, user, password):
    return redis_py(port, user, password, protocol=2)


def main():
    binary = binary_from_arguments()
    clients = [text, libmemcached, python_binary_memcached, memjs, redis_py, redis_py_2]
    if shutil.which("php") and b"memcached" in subprocess.check_output(["php", "-m"]):
        clients.append(php_memcached)
    else:
        print("SKIPPED: php-memcached is not installed")
    with tempfile.NamedTemporaryFile("w", suffix=".users") as users:
        os.chmod(users.name, 0o600)
        users.write("alice:secret\ndefault:a-default\n")
        users.flush()
        with server(binary, 64, 2, "1m", "-Y", users.name) as running:
            for client in clients:
                assert client(running.port, "alice", "secret"), client.__name__
                assert not client(running.port, "alice", "wrong"), client.__name__
                print(f"{client.__name__} logs in, and is refused with a wrong password", flush=True)
            assert redis_py(running.port, None, "a-default")


main()

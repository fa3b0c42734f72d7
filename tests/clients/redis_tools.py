"""redis-cli and redis-benchmark, and Valkey's programs of the same kind."""

import csv
import os
import subprocess
import time

from everyday import UNPACKED, kill_and_start, scenes
from harness import require_program

os.environ["PATH"] += f"{os.pathsep}{UNPACKED}/usr/bin"
FAMILIES = ("redis", "valkey")
require_program(*(f"{family}-{tool}" for family in FAMILIES for tool in ("cli", "benchmark")))
KEYS = [f"key:{number}" for number in range(500)]
# The default tests of the benchmarks, but for those of streams and functions.
TESTS = "ping_inline,ping_mbulk,set,get,incr,mset,lpush,rpush,lpop,rpop,sadd,hset,spop,zadd,zpopmin,lrange_600"
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}


def run(*command, stdin=""):
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0 and not done.stderr.strip(), done
    return done.stdout


def commands(cli, is_whole):
    """`is_whole`: whether the port shows all keys, not only those of its slots."""
    run(*cli, "FLUSHALL")
    assert "errors: 0, replies: 500" in run(
        *cli, "--pipe", stdin="".join(f"*3\r\n$3\r\nSET\r\n${len(key)}\r\n{key}\r\n$1\r\nv\r\n" for key in KEYS)
    )
    for version in ("-2", "-3"):
        answers = run(*cli, version, stdin="MULTI\nSET {t}a 1\nINCR {t}a\nEXEC\nSET long v EX 900\nSET brief v PX 20\n")
        assert answers.split() == "OK QUEUED QUEUED OK 2 OK OK".split(), answers
    time.sleep(0.1)
    assert int(run(*cli, "TTL", "long")) > 600 and run(*cli, "EXISTS", "brief") == "0\n"
    found = set(run(*cli, "--scan", "--pattern", "key:*").split())
    assert found == set(KEYS) if is_whole else set() < found < set(KEYS), len(found)
    assert "Biggest string found" in run(*cli, "--bigkeys")
    with subprocess.Popen(["timeout", "60", *cli, "SUBSCRIBE", "news"], **PIPES) as subscriber:
        assert [subscriber.stdout.readline() for _ in range(3)] == ["subscribe\n", "news\n", "1\n"]
        run(*cli, "PUBLISH", "news", "text")
        assert [subscriber.stdout.readline() for _ in range(3)] == ["message\n", "news\n", "text\n"]
        subscriber.terminate()


def benchmark(*program):
    """It ends at the first error that it is answered."""
    for more in ([], ["-P", "16", "-r", "1000"]):
        rows = csv.reader(run(*program, "-n", "100", "-c", "6", "--csv", "-t", TESTS, *more).splitlines())
        assert {row[0].split()[0].lower() for row in rows if row} >= set(TESTS.split(","))


def outlive_a_kill(clis, nodes):
    sessions = [subprocess.Popen(["timeout", "120", *cli], **PIPES) for cli in clis]
    for session in sessions:
        print("SET lasting yes", file=session.stdin, flush=True)
        assert session.stdout.readline() == "OK\n"
    kill_and_start(nodes)
    for session in sessions:
        # The first command finds the connection broken.
        answers, _ = session.communicate("PING\nEXISTS lasting\n")
        assert answers.split()[-1] == ("1" if len(nodes) > 1 else "0"), answers


for nodes, port, mode, scene in scenes():
    by_slots = mode == "slots"
    clis = [[f"{family}-cli", "-p", str(port), *["-c"] * by_slots] for family in FAMILIES]
    # The benchmarks take no cluster of one node.
    is_spread = by_slots and len(nodes) > 1
    for family, cli in zip(FAMILIES, clis):
        commands(cli, not is_spread)
        # Its first test is an inline command.
        program = [f"{family}-benchmark", "-p", str(nodes[0].redis_port), *["--cluster"] * is_spread]
        benchmark(*program)
    outlive_a_kill(clis, nodes)
    print(f"the tools of Redis and Valkey, {scene}: all answers right", flush=True)

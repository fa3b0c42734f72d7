"""memtier_benchmark in each of its protocols, if it is on the PATH: neither Debian nor conda-forge has it."""

import json
import shutil
import subprocess
import sys
import tempfile

from everyday import scenes

if not shutil.which("memtier_benchmark"):
    print("SKIPPED: no program memtier_benchmark", flush=True)
    sys.exit(0)


def load(port, *flags):
    """Its figures. Each of the two connections makes 500 requests."""
    with tempfile.NamedTemporaryFile() as report:
        command = ["memtier_benchmark", "-s", "127.0.0.1", "-p", str(port), "-t", "1", "-c", "2", "-n", "500"]
        command += ["--key-maximum", "200", "--json-out-file", report.name, *flags]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0 and "error" not in done.stderr.lower(), done
        return json.load(report)["ALL STATS"]


def reads_what_it_wrote(port, *flags):
    load(port, *flags, "--ratio", "1:0", "--key-pattern", "S:S", "--expiry-range", "600-900")
    # Now and then it reports rates of 0 for a short run, which tell nothing.
    runs = (load(port, *flags, "--ratio", "0:1", "--pipeline", "16")["Gets"] for _ in range(10))
    gets = next(gets for gets in runs if gets["Ops/sec"] > 0)
    assert gets["Hits/sec"] > 0 and gets["Misses/sec"] == 0, gets


for nodes, port, mode, scene in scenes():
    aware = ["--cluster-mode"] * (mode == "slots")
    for protocol in ["redis", "resp3"] + ([] if aware else ["memcache_text", "memcache_binary"]):
        reads_what_it_wrote(port, *aware, "-P", protocol, "--key-prefix", protocol)
    if not aware:
        commands = ["MULTI", "INCR {t}n", "EXEC", "SCAN 0", "PUBLISH news __data__"]
        load(port, *(f"--command={command}" for command in commands))
        load(port, "--reconnect-interval", "50")
    print(f"memtier_benchmark, {scene}: no errors", flush=True)

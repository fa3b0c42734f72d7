"""What a server's processes spend on a load: CPU time, sleeps and system calls."""

import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from generators import Generator
from servers import Failure, listed

PERF = ["perf", "stat", "-x,", "-e", "raw_syscalls:sys_enter"]


@dataclass(frozen=True)
class Sample:
    """One run. CPU and sleeps are per request."""

    cpu: float  # microseconds
    rate: float
    p99: float  # microseconds
    sleeps: float


def usage(pids: Sequence[int]) -> dict[Path, tuple[int, int]]:
    """Nanoseconds on a CPU, and voluntary context switches, of each thread."""
    threads = {}
    for thread in (it for pid in pids for it in Path(f"/proc/{pid}/task").iterdir()):
        try:
            nanos = int((thread / "schedstat").read_text().split()[0])
            status = (thread / "status").read_text()
        except OSError:  # The thread has ended.
            continue
        if "\nState:\tZ" in status:
            raise Failure("a process of the server has ended")
        threads[thread] = nanos, int(status.split("\nvoluntary_ctxt_switches:")[1].split()[0])
    return threads


def sample(generator: Generator, pids: Sequence[int], seconds: float) -> Sample:
    generator.prepare(seconds)
    before = usage(pids)
    outcome = generator.run(seconds)
    after = usage(pids)
    nanos, sleeps = (
        sum(now[field] - before.get(thread, (0, 0))[field] for thread, now in after.items())
        / outcome.requests
        for field in (0, 1)
    )
    return Sample(nanos / 1000, outcome.rate, outcome.p99_micros, sleeps)


def find_tracer() -> str | None:
    # Without this check, perf would try to mount tracefs.
    if shutil.which("perf") and os.access("/sys/kernel/tracing/events/raw_syscalls", os.R_OK):
        trial = subprocess.run([*PERF, "true"], capture_output=True, text=True, check=False)
        if re.search(r"^\d+,", trial.stderr, re.MULTILINE):
            return "perf"
    return "strace" if shutil.which("strace") else None


def system_calls(tracer: str, generator: Generator, pids: Sequence[int], seconds: float) -> float:
    """System calls per request, in a run of its own because counting slows the server down."""
    generator.prepare(seconds)
    count = count_with_perf if tracer == "perf" else count_with_strace
    return count(generator, pids, seconds)


def count_with_perf(generator: Generator, pids: Sequence[int], seconds: float) -> float:
    # perf counts while its command runs. An echo from `cat` shows that it has begun.
    words = [*PERF, "-p", listed(pids), "--", "cat"]
    pipe = subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as perf:
        assert perf.stdin and perf.stdout
        print(file=perf.stdin, flush=True)
        perf.stdout.readline()
        requests = generator.run(seconds).requests
        _, report = perf.communicate()
    return total(r"^(\d+),", report) / requests


def count_with_strace(generator: Generator, pids: Sequence[int], seconds: float) -> float:
    with tempfile.NamedTemporaryFile("r") as report:
        words = ["strace", "-c", "-U", "calls,name", "-f", "-q", "-p", listed(pids)]
        with subprocess.Popen(words, stderr=report) as strace:
            try:
                time.sleep(0.1)  # It attaches to every thread.
                requests = generator.run(seconds).requests
            finally:
                strace.send_signal(signal.SIGINT)
        return total(r"^ *(\d+) total", Path(report.name).read_text()) / requests


def total(pattern: str, report: str) -> int:
    found = re.search(pattern, report, re.MULTILINE)
    if not found:
        raise Failure(f"system calls were not counted: {report[-200:]}")
    return int(found[1])

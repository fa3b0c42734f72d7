"""What the tests of queues share: the servers, the workers' processes, and a ledger of the jobs that were done."""

import collections
import contextlib
import os
import signal
import subprocess
import tempfile

from harness import server
from nodes import cluster, until

HERE = os.path.dirname(os.path.abspath(__file__))
FLAGS = ["--pinned-databases", "1"]
# Seconds that anything may take: only a failure waits so long.
PATIENCE = 120


class Site:
    """One node or several. Clients with different numbers use different nodes."""

    def __init__(self, name, nodes, database):
        self.name, self.nodes, self.database = name, nodes, database

    def url(self, number=0, database=None):
        node = self.nodes[number % len(self.nodes)]
        return f"redis://{node.address}/{self.database if database is None else database}"

    def patient_url(self, number=0, database=None):
        """For redis-py, which would give up after five seconds."""
        return f"{self.url(number, database)}?socket_timeout={PATIENCE}"


def sites(binary, memory_mib=64):
    """A node with two cores, over which the keys are spread, and three nodes with a pinned database."""
    with server(binary, memory_mib, 2, "1m", *FLAGS) as running:
        yield Site("one node", [running], 0)
    with cluster(binary, 3, 2, 2, more=FLAGS, memory_mib=memory_mib) as nodes:
        yield Site("three nodes", nodes, 1)


def note(line):
    """Called by a job. The ledger is a file, so that it does not depend on what is being tested."""
    with open(os.environ["LEDGER"], "a") as ledger:
        ledger.write(f"{line}\n")


class Workers(contextlib.AbstractContextManager):
    """Processes that share a ledger. At the end they are killed, and after a failure their output is shown."""

    def __init__(self):
        self.ledger, self.output = tempfile.NamedTemporaryFile("r"), tempfile.TemporaryFile("a+")
        self.running = []

    def start(self, command, url, **more):
        environment = {**os.environ, "REDIS_URL": url, "LEDGER": self.ledger.name, **more}
        outputs = {"stdout": self.output, "stderr": self.output}
        self.running.append(subprocess.Popen(command, cwd=HERE, env=environment, start_new_session=True, **outputs))

    def kill_all(self):
        """With SIGKILL, and their children too."""
        while self.running:
            worker = self.running.pop()
            with contextlib.suppress(ProcessLookupError):
                os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()

    def noted(self):
        self.ledger.seek(0)
        return collections.Counter(self.ledger.read().splitlines())

    def wait(self, holds, what):
        def is_over():
            assert all(worker.poll() is None for worker in self.running), "a worker has ended"
            return holds()

        until(is_over, PATIENCE, what)

    def expect(self, lines, is_drained):
        """Waits for these lines and until no job is left, and insists that there are no others and none twice."""
        expected = collections.Counter(lines)
        self.wait(lambda: not expected - self.noted(), "all jobs")
        self.wait(is_drained, "empty queues")
        assert self.noted() == expected, f"done too often: {self.noted() - expected}"

    def __exit__(self, failure, *_):
        self.kill_all()
        if failure:
            self.output.seek(0)
            print(self.output.read()[-8000:], flush=True)

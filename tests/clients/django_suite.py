"""Django's own tests of its caches, as it runs them against Redis and memcached.

They come with Django's source distribution only: DJANGO_SOURCE names the directory.
"""

import os
import subprocess
import sys
import tempfile

from harness import binary_from_arguments, every_core, require, server
from nodes import cluster

require("django", "redis", "pymemcache")

SETTINGS = """
from test_sqlite import *

CACHES = {{
    "default": {{"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}},
    "redis": {{
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "LOCATION": "redis://{address}",
    }},
    "memcached": {{
        "BACKEND": "django.core.cache.backends.memcached.PyMemcacheCache",
        "LOCATION": "{address}",
    }},
}}
"""


def run(source, running, *suites):
    with tempfile.TemporaryDirectory() as scratch:
        with open(os.path.join(scratch, "ringlane_settings.py"), "w") as settings:
            settings.write(SETTINGS.format(address=running.address))
        # One at a time: they flush the cache.
        command = [sys.executable, "runtests.py", "--parallel=1", "--settings=ringlane_settings"]
        command += [f"cache.tests.{suite}" for suite in suites]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join([scratch, source])}
        subprocess.run(command, cwd=os.path.join(source, "tests"), env=environment, check=True, timeout=300)


def main():
    binary = binary_from_arguments()
    source = os.environ.get("DJANGO_SOURCE", "")
    if not os.path.isfile(os.path.join(source, "tests", "runtests.py")):
        print("SKIPPED: DJANGO_SOURCE names no source distribution of Django", flush=True)
        sys.exit(77)
    with server(binary, 64, every_core()) as running:
        run(source, running, "RedisCacheTests", "PyMemcacheCacheTests")
    # `set_many` is a transaction on keys without tags.
    with cluster(binary, 3, 2, 2, more=["--split-transactions"]) as nodes:
        run(source, nodes[0], "RedisCacheTests")


main()

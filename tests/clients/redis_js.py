"""JavaScript clients of Redis, and a session store and a cache that are built on them. See redis_js.js."""

import os
import subprocess

from everyday import drive
from harness import binary_from_arguments, require_packages
from nodes import setups

require_packages("redis", "ioredis", "connect-redis", "cache-manager", "keyv", "@keyv/redis")
script = os.path.join(os.path.dirname(os.path.abspath(__file__)), "redis_js.js")
for running, name in setups(binary_from_arguments()):
    subprocess.run(["node", script, running.address], check=True, timeout=120)
    print(f"JavaScript clients of Redis, {name}: all answers right", flush=True)
drive("connect-redis and cache-manager", "node", script.replace("redis_js.js", "everyday_stores.js"), modes=["plain"])

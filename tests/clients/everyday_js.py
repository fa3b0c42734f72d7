"""ioredis and node-redis, at one address and choosing nodes. See everyday.py."""

from everyday import HERE, drive
from harness import require_packages

require_packages("ioredis", "redis")
for client in ("ioredis", "node-redis"):
    drive(client, "node", HERE / "everyday.js", client)

"""JavaScript clients of Redis, and a session store and a cache that are built on them. See redis_js.js."""

from harness import try_node

try_node("redis_js.js", "redis", "ioredis", "connect-redis", "cache-manager", "keyv", "@keyv/redis")

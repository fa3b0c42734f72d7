"""The worker of sentinel.py for redis-py."""

import json
import sys
import time

from redis import RedisError, Sentinel
from redis.backoff import NoBackoff
from redis.retry import Retry

settings = json.loads(sys.argv[1])
options = {"username": settings["username"], "password": settings["password"], "socket_timeout": 1}
options |= {"ssl": True, "ssl_ca_certs": settings["ca"], "retry": Retry(NoBackoff(), 0)}
sentinel = Sentinel([("127.0.0.1", port) for port in settings["ports"]], sentinel_kwargs=options, **options)
master, replica = sentinel.master_for("mymaster"), sentinel.slave_for("mymaster")


def succeeds(step):
    try:
        is_read = master.set("redis-py", step) and replica.get("redis-py") == step
        if replica.role()[0] == b"slave":
            return is_read
        # redis-py falls back on the master for good if it reaches no replica during the switch.
        replica.connection_pool.disconnect()
        return False
    except RedisError:
        return False


for line in sys.stdin:
    while not succeeds(line.encode()):
        time.sleep(0.1)
    print(line, end="", flush=True)

"""redis-py as Redis and as RedisCluster does what everyday.py describes; redis_py.py and redis_channels.py do more."""

from everyday import kill_and_start, scenes
from harness import require
from nodes import until

(redis,) = require("redis")
KEYS = [f"key:{number}".encode() for number in range(500)]


def works(client):
    pipeline = client.pipeline(transaction=False)
    for key in KEYS:
        pipeline.set(key, key).get(key)
    assert pipeline.execute()[1::2] == KEYS
    assert client.pipeline(transaction=True).set("n", 1).incr("n").execute()[1] == 2
    assert client.set("long", "v", ex=900) and client.set("brief", "v", px=20)
    until(lambda: client.get("brief") is None, 20, "an expiry")
    assert client.ttl("long") > 600
    assert set(client.scan_iter(match="key:*")) == set(KEYS)


def hears(subscriber, client, text):
    client.publish("news", text)
    try:
        message = subscriber.get_message(ignore_subscribe_messages=True, timeout=1)
    except redis.ConnectionError:
        # A subscriber of RedisCluster says so once, and then connects again.
        return False
    return message and message["data"] == text


for nodes, port, mode, scene in scenes():
    client = (redis.RedisCluster if mode == "slots" else redis.Redis)(host="127.0.0.1", port=port)
    works(client)
    subscriber = client.pubsub()
    subscriber.subscribe("news")
    assert subscriber.get_message(timeout=20)["type"] == "subscribe" and client.set("lasting", "yes")
    until(lambda: hears(subscriber, client, b"before"), 20, "a message")
    kill_and_start(nodes)
    assert client.get("lasting") == (b"yes" if len(nodes) > 1 else None)
    until(lambda: hears(subscriber, client, b"after"), 20, "a subscription that is made again")
    print(f"redis-py, {scene}: all answers right, also after a kill", flush=True)

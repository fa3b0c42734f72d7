"""redis-py connects and subscribes again after a kill; redis_py.py and redis_channels.py have the rest."""

from everyday import kill_and_start, scenes
from harness import require
from nodes import until

(redis,) = require("redis")


def hears(subscriber, client):
    client.publish("news", "text")
    message = subscriber.get_message(ignore_subscribe_messages=True, timeout=1)
    return message and message["data"] == b"text"


for nodes, port, _, scene in scenes(["plain"]):
    client = redis.Redis(port=port)
    subscriber = client.pubsub()
    subscriber.subscribe("news")
    assert subscriber.get_message(timeout=20)["type"] == "subscribe" and client.set("lasting", "yes")
    kill_and_start(nodes)
    assert client.get("lasting") == (b"yes" if len(nodes) > 1 else None)
    until(lambda: hears(subscriber, client), 20, "a subscription that is made again")
    print(f"redis-py, {scene}: goes on after a kill", flush=True)

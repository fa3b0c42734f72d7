"""redis-py publishes and subscribes, in both versions of the protocol, over all cores."""

import threading
import time

from harness import binary_from_arguments, require
from nodes import setups

(redis,) = require("redis")


def received(subscriber, count):
    """The next messages, without confirmations."""
    found, deadline = [], time.monotonic() + 10
    while len(found) < count and time.monotonic() < deadline:
        message = subscriber.get_message(ignore_subscribe_messages=True, timeout=1)
        if message:
            found.append((message["type"], message["pattern"], message["channel"], message["data"]))
    return found


def confirmed(subscriber, count):
    deadline = time.monotonic() + 10
    while count and time.monotonic() < deadline:
        count -= subscriber.get_message(timeout=1) is not None
    assert count == 0


def channels_and_patterns(client):
    subscriber = client.pubsub()
    subscriber.subscribe("news", "weather")
    subscriber.psubscribe("n*")
    confirmed(subscriber, 3)
    assert client.publish("news", "hello") == 2 and client.publish("none", "") == 1
    assert received(subscriber, 3) == [
        ("message", None, b"news", b"hello"),
        ("pmessage", b"n*", b"news", b"hello"),
        ("pmessage", b"n*", b"none", b""),
    ]
    assert client.pubsub_numsub("news", "other") == [(b"news", 1), (b"other", 0)]
    assert sorted(client.pubsub_channels()) == [b"news", b"weather"] and client.pubsub_numpat() == 1
    subscriber.ping()
    assert subscriber.get_message(timeout=5)["type"] == "pong"
    subscriber.unsubscribe()
    subscriber.punsubscribe()
    confirmed(subscriber, 3)
    assert client.publish("news", "nobody") == 0
    subscriber.close()


def many_in_order(client, subscribers=40, messages=500):
    """Everybody gets everything, and each publisher's messages in their order."""
    crowd = [client.pubsub() for _ in range(subscribers)]
    for subscriber in crowd:
        subscriber.subscribe("crowd")
        confirmed(subscriber, 1)

    def publish(name):
        pipeline = client.pipeline(transaction=False)
        for number in range(messages):
            pipeline.publish("crowd", f"{name}:{number}:" + "x" * (number % 7 * 1000))
        assert pipeline.execute() == [subscribers] * messages

    publishers = [threading.Thread(target=publish, args=(name,)) for name in "ab"]
    [publisher.start() for publisher in publishers]
    for subscriber in crowd:
        found = [data.split(b":")[:2] for _, _, _, data in received(subscriber, 2 * messages)]
        for name in (b"a", b"b"):
            numbers = [int(number) for other, number in found if other == name]
            assert numbers == list(range(messages)), (name, len(numbers))
        subscriber.close()
    [publisher.join() for publisher in publishers]


def long_messages(client):
    subscriber = client.pubsub()
    subscriber.subscribe("long")
    confirmed(subscriber, 1)
    for size in (10_000, 300_000, 1_000_000):
        message = bytes(range(256)) * (size // 256)
        assert client.publish("long", message) == 1
        assert received(subscriber, 1) == [("message", None, b"long", message)]
    subscriber.close()


def main():
    binary = binary_from_arguments()
    for running, name in setups(binary):
        for protocol in (2, 3):
            client = redis.Redis(port=running.port, protocol=protocol)
            channels_and_patterns(client)
            many_in_order(client)
            long_messages(client)
            client.close()
        print(f"redis-py {redis.__version__}: all messages from {name}")


main()

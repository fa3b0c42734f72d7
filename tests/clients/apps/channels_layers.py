"""Both layers of channels_redis, with groups whose members are connected to different nodes."""

import asyncio
import contextlib

from channels.exceptions import ChannelFull
from channels.layers import BaseChannelLayer
from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from common import PATIENCE, URLS, equal
from redis.asyncio import Redis


async def receive(layer: BaseChannelLayer, channel: str) -> int:
    message = await asyncio.wait_for(layer.receive(channel), PATIENCE)
    return int(message["number"])


async def try_groups(layers: list[BaseChannelLayer]) -> None:
    members = [(layer, await layer.new_channel()) for layer in layers]
    for layer, channel in members:
        await layer.group_add("chat", channel)
    # The pub/sub layer does not wait until a subscription is confirmed.
    await asyncio.sleep(0.2)
    for number in range(20):
        await layers[0].group_send("chat", {"type": "say", "number": number})
    for member in members:
        equal([await receive(*member) for _ in range(20)], list(range(20)))

    leaver, channel = members.pop()
    await leaver.group_discard("chat", channel)
    await layers[0].group_send("chat", {"type": "say", "number": 20})
    equal([await receive(*member) for member in members], [20, 20])
    await layers[0].send(channel, {"type": "say", "number": 21})
    equal(await receive(leaver, channel), 21)


async def main() -> None:
    layers = [RedisChannelLayer(hosts=[url], capacity=30) for url in URLS]
    await try_groups(layers)
    accepted = 0
    with contextlib.suppress(ChannelFull):
        while accepted < 40:
            await layers[0].send("thumbnails", {"type": "make", "number": accepted})
            accepted += 1
    equal((accepted, await receive(layers[1], "thumbnails")), (30, 0))
    async with Redis.from_url(URLS[2]) as client:
        await client.set("other", "kept")
        # A script that calls KEYS.
        await layers[0].flush()
        equal(await client.keys(), [b"other"])

    layers = [RedisPubSubChannelLayer(hosts=[url]) for url in URLS]
    await try_groups(layers)
    for layer in layers:
        await layer.flush()


asyncio.run(main())

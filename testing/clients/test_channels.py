"""Both channel layers of Django Channels."""

import asyncio
import os

import pytest
from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer


@pytest.mark.parametrize("layer_class", [RedisChannelLayer, RedisPubSubChannelLayer])
def test_a_group_message_reaches_every_member(layer_class):
    async def chat():
        layers = [layer_class(hosts=[os.environ["REDIS_URL"]]) for _ in range(2)]
        members = [(layer, await layer.new_channel()) for layer in layers]
        for layer, channel in members:
            await layer.group_add("room", channel)
        received = asyncio.gather(*(layer.receive(channel) for layer, channel in members))
        # The Pub/Sub layer does not wait until its subscriptions are confirmed.
        while not received.done():
            await layers[0].group_send("room", {"type": "hello"})
            await asyncio.wait([received], timeout=1)
        assert received.result() == [{"type": "hello"}] * 2
        for layer in layers:
            await layer.flush()

    asyncio.run(asyncio.wait_for(chat(), 60))

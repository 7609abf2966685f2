"""Messages through both layers of Channels, whose node is killed; run by suites/applications."""
import asyncio

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from redis.exceptions import RedisError

from harness import URL, kill_server_of, note

MESSAGES = 300
TIMEOUT_S = 60


async def kill_server():
    await asyncio.get_running_loop().run_in_executor(None, kill_server_of, "asgi")


async def queued_messages():
    """This layer keeps messages in the node until they are received."""
    layer = RedisChannelLayer(hosts=[URL], capacity=2 * MESSAGES)
    member = await layer.new_channel()
    await layer.group_add("group", member)

    async def send(numbers):
        for number in numbers:
            await layer.group_send("group", {"type": "message", "number": number})
            note("queued", number)

    received = []

    async def receive():
        while received[-1:] != [MESSAGES]:
            try:
                number = (await layer.receive(member))["number"]
            except RedisError:
                continue
            note("began", number)
            # The layer deletes its copy of the message. If that fails, the message comes again.
            ends = await asyncio.gather(*layer.receive_cleaners, return_exceptions=True)
            if any(ends):
                note("repeat", number)
            note("answered", number)
            received.append(number)

    await send(range(MESSAGES // 2))
    receiver = asyncio.create_task(receive())
    while len(received) < MESSAGES // 10:
        await asyncio.sleep(0.001)
    await kill_server()
    await send(range(MESSAGES // 2, MESSAGES + 1))
    await asyncio.wait_for(receiver, TIMEOUT_S)


async def published_messages():
    """This layer sends messages to those that listen at this moment."""
    layer = RedisPubSubChannelLayer(hosts=[URL])
    members = [await layer.new_channel() for _ in range(2)]
    for member in members:
        await layer.group_add("group", member)
    heard = [[] for _ in members]

    async def listen(member, numbers):
        while True:
            numbers.append((await layer.receive(member))["number"])

    listeners = [asyncio.create_task(listen(*pair)) for pair in zip(members, heard)]
    sent = 0

    async def send():
        nonlocal sent
        sent += 1
        try:
            await layer.group_send("group", {"type": "message", "number": sent})
        except RedisError:
            pass

    async def send_until_heard():
        """Those that listen again after a failure hear nothing of what was sent before."""
        first = sent + 1
        while not all(numbers and numbers[-1] >= first for numbers in heard):
            await send()
            await asyncio.sleep(0.05)

    await send_until_heard()
    await kill_server()
    await send_until_heard()
    since = sent + 1
    for _ in range(100):
        await send()
    while not all(numbers[-1] == sent for numbers in heard):
        await asyncio.sleep(0.05)
    for numbers in heard:
        assert numbers == sorted(set(numbers)), "a message came twice"
        assert numbers[-100:] == list(range(since, sent + 1)), "a message was lost"
    for listener in listeners:
        listener.cancel()
    print(f"{len(heard[0])} of {sent} published messages were heard")


asyncio.run(queued_messages())
asyncio.run(asyncio.wait_for(published_messages(), TIMEOUT_S))

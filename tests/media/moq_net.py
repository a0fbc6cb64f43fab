"""Test peers based on moq-net, the library behind moq-relay: `relay [HOST:]PORT CERTIFICATE KEY [--upstream URL]`,
`crowd URL PREFIX`, `publish URL NAMESPACE`, `view URL NAMESPACE`.

Each peer prints one line per event. An object contains its number. There are 20 objects per second, and 5 per group.
"""

import asyncio
import contextlib
import itertools
import sys

import moq


async def relay(port, certificate, key, *upstream):
    everything = moq.OriginProducer()
    sessions = contextlib.AsyncExitStack()
    if upstream:
        await sessions.enter_async_context(connect(upstream[-1], subscribe=everything))
    address = port if ":" in port else f"127.0.0.1:{port}"
    async with moq.Server(address, tls_cert=[certificate], tls_key=[key], publish=everything, subscribe=everything) as server:
        print("ready")
        await server.serve()


def connect(url, **roles):
    return moq.Client(url, tls_verify=False, websocket_enabled=False, **roles)


async def publish(url, namespace):
    async with connect(url) as client:
        event = client.create_broadcast(namespace)
        video = event.publish_track("video")
        event.announce()
        print("ready")
        for first in itertools.count(step=5):
            group = video.append_group()
            for number in range(first, first + 5):
                group.write_frame(b"%d" % number, number * 50_000)
                await asyncio.sleep(0.05)
            group.finish()


async def crowd(url, prefix):
    async with connect(url) as client:
        events = [client.create_broadcast(f"{prefix}/{number}") for number in range(300)]
        for event in events:
            event.announce()
        print("ready")
        await asyncio.Future()


async def show(group):
    try:
        async for frame in group:
            print("object", int(frame.payload))
    except Exception as error:
        print("group cut:", error)


async def view(url, namespace):
    async with connect(url, subscribe=moq.OriginProducer()) as client:
        while True:
            try:
                event = await client.announced_broadcast(namespace).available()
                async for group in await event.subscribe_track("video"):
                    await show(group)
                print("ended")
            except Exception as error:
                print("ended:", error)
            await asyncio.sleep(0.2)


sys.stdout.reconfigure(line_buffering=True)
moq.log_level("warn")
asyncio.run({"relay": relay, "publish": publish, "crowd": crowd, "view": view}[sys.argv[1]](*sys.argv[2:]))

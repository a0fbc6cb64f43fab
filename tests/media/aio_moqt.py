"""Test peers based on aiomoqt. Same commands and output as moq_net.py, plus `ask` and `join` for other requests.

The relay accepts additional options, and sends GOAWAY on SIGUSR2.
"""

import asyncio
import contextlib
import gc
import itertools
import signal
import sys
from urllib.parse import urlsplit

from aiomoqt.client import MOQTClient
from aiomoqt.server import MOQTServer
from aiomoqt.track import PublishedTrack
from aiomoqt.types import MOQTRequestError


def go_away():
    # The relay does not expose its server or its sessions.
    for server in [it for it in gc.get_objects() if isinstance(it, MOQTServer)]:
        for session in list(server._live):
            with contextlib.suppress(Exception):
                session.goaway(timeout=60_000)


def relay(port, certificate, key, *options):
    from aiomoqt.tools import moq_interop_relay

    signal.signal(signal.SIGUSR2, lambda *_: asyncio.get_running_loop().call_soon_threadsafe(go_away))
    sys.argv[1:] = ["--quic", "--bind", "127.0.0.1", "--port", port, "--cert", certificate, "--key", key, *options]
    moq_interop_relay.cli()


@contextlib.asynccontextmanager
async def connect(url):
    url = urlsplit(url)
    client = MOQTClient(url.hostname, url.port, path=url.path, use_quic=url.scheme == "moqt", verify_tls=False)
    async with client.connect() as session:
        await session.client_session_init()
        session.on_goaway = lambda message, _: print("goaway", message.new_session_uri)
        try:
            yield session
            await session.async_closed()
            print("ended")
        except MOQTRequestError as error:
            print("ended:", error.error_code, error.reason)


class Video(PublishedTrack):
    numbers = itertools.count()

    async def produce(self, out):
        for number in self.numbers:
            group, index = divmod(number, 5)
            await out.write(group, index, b"%d" % number, group_start=index == 0)
            await asyncio.sleep(0.05)


def printing(word):
    return lambda message, *_, **__: message.payload and print(word, int(bytes(message.payload)))


async def publish(url, namespace):
    async with connect(url) as session:
        Video(session, namespace, "video").attach()
        await session.publish_namespace(namespace=namespace, wait_response=True)
        print("ready")


async def view(url, namespace):
    async with connect(url) as session:
        session.on_object_received = printing("object")
        await session.subscribe(namespace, "video", wait_response=True)


async def ask(url, namespace):
    async with connect(url) as session:
        print("status", type(await session.track_status(namespace, "video", wait_response=True)).__name__)
        session.on_fetch_object = printing("fetched")
        await session.fetch(namespace, "video", start_group=1, end_group=1, end_object=5, wait_response=True)


async def join(url, namespace):
    async with connect(url) as session:
        session.on_fetch_object = printing("fetched")
        await session.join(namespace, "video", joining_start=1, wait_response=True)


sys.stdout.reconfigure(line_buffering=True)
if sys.argv[1] == "relay":
    relay(*sys.argv[2:])
else:
    asyncio.run({"publish": publish, "view": view, "ask": ask, "join": join}[sys.argv[1]](*sys.argv[2:]))

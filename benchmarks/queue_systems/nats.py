"""A retained JetStream stream. The bare consumer is ordered, which is faster than `fetch`."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager

from harness.servers.nats import nats_server
from nats.aio.client import Client

from queue_systems import Filled, Meter


async def _consume(client: Client, meter: Meter) -> None:
    done = asyncio.Event()

    async def count(_: object) -> None:
        meter.add(1)
        if meter.rate:
            done.set()

    await client.jetstream().subscribe("events.>", cb=count, ordered_consumer=True)
    await done.wait()


@contextmanager
def filled(payloads: list[bytes]) -> Filled:
    """See `queues.py`."""
    with nats_server() as server:
        server.create("events")
        server.publish("events.new", payloads)
        config = server.login | {"stream": "events"}
        yield config, lambda meter: server.run(lambda client: _consume(client, meter))

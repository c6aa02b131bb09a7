"""A Redis stream. The bare consumer calls XREAD in a loop."""

from __future__ import annotations

from contextlib import contextmanager

from harness.servers.redis import redis_server

from queue_systems import Filled, Meter


@contextmanager
def filled(payloads: list[bytes]) -> Filled:
    """See `queues.py`."""
    with redis_server("--appendonly", "no") as server:
        server.add("events", ({"data": payload} for payload in payloads))

        def consume(meter: Meter) -> None:
            last = b"0"
            while not meter.rate:
                ((_, entries),) = server.client.xread({"events": last}, count=1000)
                last = entries[-1][0]
                meter.add(len(entries))

        yield server.login | {"stream": "events", "field": "data"}, consume

"""A classic queue. The bare consumer has the source's prefetch, and acknowledges in batches."""

from __future__ import annotations

from contextlib import contextmanager
from typing import Any

from harness.servers.rabbitmq import rabbitmq

from queue_systems import Filled, Meter

BATCH = 500


@contextmanager
def filled(payloads: list[bytes]) -> Filled:
    """See `queues.py`."""
    with rabbitmq() as server:
        server.declare("events")
        for first in range(0, len(payloads), 5000):
            server.publish("events", payloads[first : first + 5000])

        def consume(meter: Meter) -> None:
            def receive(channel: Any, method: Any, *_: object) -> None:
                meter.add(1)
                if method.delivery_tag % BATCH == 0:
                    channel.basic_ack(method.delivery_tag, multiple=True)
                if meter.rate:
                    channel.stop_consuming()

            with server.channel() as channel:
                channel.basic_qos(prefetch_count=2000)
                channel.basic_consume("events", receive)
                channel.start_consuming()

        yield server.login("reader") | {"queue": "events"}, consume

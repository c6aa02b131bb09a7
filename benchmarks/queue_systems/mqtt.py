"""A persistent session in Mosquitto. The bare consumer acknowledges each message at once."""

from __future__ import annotations

from contextlib import contextmanager

from harness.servers.mosquitto import mosquitto, run_until

from queue_systems import Filled, Meter


@contextmanager
def filled(payloads: list[bytes]) -> Filled:
    """See `queues.py`."""
    with mosquitto() as server:
        server.queued("session", "events")
        server.publish("events", payloads)

        def consume(meter: Meter) -> None:
            with server.client("session", window=2000) as client:
                client.manual_ack_set(False)
                client.on_message = lambda *_: meter.add(1)
                run_until(client, lambda: meter.rate)

        yield server.login("reader") | {"topics": "events", "clientId": "session"}, consume

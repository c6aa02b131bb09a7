"""The `nats` connectors pass the conformance kit against a real server."""

import json

import pytest

from conveyor_connectors.nats.sink import NatsSink
from conveyor_connectors.nats.source import NatsSource
from conveyor_connectors.testing import SinkConformance, SourceConformance

pytestmark = [pytest.mark.long, pytest.mark.servers]


class NatsCase:
    @pytest.fixture(autouse=True)
    def _server(self, nats):
        self.nats = nats

    def login(self, place, **stream):
        self.nats.create(place.name, **stream)
        port = place.relay("127.0.0.1", self.nats.port)
        return self.nats.login | {"url": f"nats://127.0.0.1:{port}"}


class NatsSourceCase(NatsCase):
    connector = NatsSource

    def seed(self, place, rows):
        self.nats.publish(f"{place.name}.a", [json.dumps(row).encode() for row in rows])

    def seed_unreadable(self, place):
        self.nats.publish(f"{place.name}.a", [b"{"])


class TestNatsSource(NatsSourceCase, SourceConformance):
    promises = ("addresses", "secrets", "stable_offsets")

    def create(self, place):
        return self.login(place) | {"stream": place.name}

    def expire(self, place):
        self.nats.api(f"STREAM.PURGE.{place.name}")


class TestNatsWorkQueue(NatsSourceCase, SourceConformance):
    promises = ("addresses", "secrets")

    def create(self, place):
        config = self.login(place, retention="workqueue") | {"stream": place.name, "consumer": "c"}
        settings = {
            "durable_name": "c",
            "ack_policy": "explicit",
            "ack_wait": 5 * 10**9,
            "max_ack_pending": 5000,
        }
        self.nats.api(
            f"CONSUMER.DURABLE.CREATE.{place.name}.c", stream_name=place.name, config=settings
        )
        return config

    def acknowledged(self, place):
        state = self.nats.state(place.name)
        return state["last_seq"] - state["messages"]


class TestNatsSink(NatsCase, SinkConformance):
    connector, promises = NatsSink, ("addresses", "secrets")

    def create(self, place):
        return self.login(place) | {"subject": f"{place.name}.a"}

    def read(self, place):
        return [json.loads(one.data) for one in self.nats.messages(place.name)]

"""The `rabbitmq` connectors pass the conformance kit against a real broker."""

import json

import pytest

from conveyor_connectors.rabbitmq.sink import RabbitmqSink
from conveyor_connectors.rabbitmq.source import RabbitmqSource
from conveyor_connectors.shared.queues import consuming
from conveyor_connectors.testing import SinkConformance, SourceConformance

pytestmark = [pytest.mark.long, pytest.mark.servers, pytest.mark.timeout(300)]


class RabbitCase:
    promises = ("addresses", "secrets")

    def login(self, place, user):
        return self.server.login(user, place.relay("127.0.0.1", self.server.port))

    def seed(self, place, rows):
        self.server.publish(place.name, [json.dumps(row).encode() for row in rows])

    def seed_unreadable(self, place):
        self.server.publish(place.name, [b"{"])

    @pytest.fixture(autouse=True)
    def _server(self, rabbit, monkeypatch):
        self.server = rabbit
        monkeypatch.setattr(consuming, "LINGER_S", 2)

    def create(self, place):
        self.server.declare(place.name)
        place.data = []
        return self.login(place, self.user) | {"queue": place.name}


class TestRabbitmqSource(RabbitCase, SourceConformance):
    connector, user = RabbitmqSource, "reader"


class TestRabbitmqSink(RabbitCase, SinkConformance):
    connector, user = RabbitmqSink, "writer"

    def read(self, place):
        place.data += [json.loads(body) for *_, body in self.server.take(place.name)]
        return place.data

"""The `mqtt` connectors pass the conformance kit against a real broker."""

import json

import pytest

from conveyor_connectors.mqtt.sink import MqttSink
from conveyor_connectors.mqtt.source import MqttSource
from conveyor_connectors.testing import SinkConformance, SourceConformance

pytestmark = [pytest.mark.long, pytest.mark.servers, pytest.mark.timeout(300)]


class MqttCase:
    promises = ("addresses", "secrets")

    def login(self, place, user):
        return self.server.login(user, place.relay("127.0.0.1", self.server.port))

    def seed(self, place, rows):
        self.server.publish(place.name, [json.dumps(row).encode() for row in rows])

    def seed_unreadable(self, place):
        self.server.publish(place.name, [b"{"])

    @pytest.fixture(autouse=True)
    def _server(self, broker):
        self.server = broker

    def read(self, place):
        return [json.loads(one.payload) for one in self.server.queued(place.name, place.name)]


class TestMqttSource(MqttCase, SourceConformance):
    connector = MqttSource

    def create(self, place):
        self.server.queued(place.name, place.name)
        return self.login(place, "reader") | {"topics": place.name, "clientId": place.name}


class TestMqttSink(MqttCase, SinkConformance):
    connector = MqttSink

    def create(self, place):
        self.server.queued(place.name, place.name)
        return self.login(place, "writer") | {"topic": place.name}

"""The `kafka` source and sink pass the conformance kit against a real broker."""

import json
from contextlib import contextmanager

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions, admin
from harness.servers import kafka_clients as clients
from harness.servers.kafka_security import PASSWORD

from conveyor_connectors.kafka.sink import KafkaSink
from conveyor_connectors.kafka.source import KafkaSource
from conveyor_connectors.testing import SinkConformance, SourceConformance

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]


class KafkaCase:
    timeout = 120

    @pytest.fixture(autouse=True)
    def _server(self, kafka):
        self.kafka, self.servers = kafka, kafka.servers

    def login(self, place, user):
        clients.make_topic(self.servers, place.name)
        port = place.relay("127.0.0.1", int(self.kafka.sasl_servers.rpartition(":")[2]))
        return {
            "brokers": f"127.0.0.1:{port}",
            "topic": place.name,
            "username": user,
            "password": PASSWORD,
        }

    @contextmanager
    def interrupt(self, place, *, silently=False):
        """After its first request a client bypasses the relay, so then the broker is killed."""
        if not place.relays[0].accepted:
            with super().interrupt(place, silently=silently):
                yield
            return
        self.kafka.kill(1)
        try:
            yield
        finally:
            self.kafka.restart(1)


class TestKafkaSource(KafkaCase, SourceConformance):
    connector, promises = KafkaSource, ("addresses", "secrets", "stable_offsets")

    def create(self, place):
        place.data = 0
        clients.allow(self.servers, "connector", "TOPIC", place.name, ["READ"])
        clients.allow(self.servers, "connector", "GROUP", place.name, ["READ"])
        return self.login(place, "connector") | {"group": place.name}

    def seed(self, place, rows):
        values = [json.dumps(row).encode() for row in rows]
        clients.produce(self.servers, place.name, values, partition=place.data)

    def seed_unreadable(self, place):
        clients.produce(self.servers, place.name, [b"{"])

    def add_partition(self, place):
        client = clients.administrator(self.servers)
        client.create_partitions([admin.NewPartitions(place.name, 2)])[place.name].result()
        clients.wait_for(lambda: clients.offsets(self.servers, place.name, 1), "the partition")
        place.data = 1

    def expire(self, place):
        clients.delete_records(
            self.servers, place.name, clients.offsets(self.servers, place.name)[1]
        )

    def acknowledged(self, place):
        client = clients.administrator(self.servers)
        asked = client.list_consumer_group_offsets([ConsumerGroupTopicPartitions(place.name)])
        return sum(one.offset for one in asked[place.name].result().topic_partitions)


class TestBoundedKafkaSource(KafkaCase, SourceConformance):
    connector, promises = KafkaSource, (*TestKafkaSource.promises, "bounded")
    seed, acknowledged = TestKafkaSource.seed, TestKafkaSource.acknowledged

    def create(self, place):
        return TestKafkaSource.create(self, place) | {"watch": "false"}


class TestKafkaSink(KafkaCase, SinkConformance):
    connector, promises = KafkaSink, ("addresses", "secrets", "transactional", "idempotent")

    def create(self, place):
        operations = ["READ", "WRITE", "CREATE", "DESCRIBE_CONFIGS"]
        clients.allow(self.servers, "connector", "TOPIC", f"{place.name}*", operations)
        clients.allow(self.servers, "connector", "TRANSACTIONAL_ID", "conveyor*", ["WRITE"])
        return self.login(place, "connector") | {"dedupTopic": f"{place.name}-written"}

    def read(self, place):
        return [json.loads(one.value()) for one in clients.committed(self.servers, place.name)]

"""The `kafka` sink."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.kafka.settings import REQUIRES, SinkSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk import Sink

if TYPE_CHECKING:
    from conveyor_connectors.kafka.encoding import Encoder


CALL_S = 120
"""Longer than Kafka's own timeouts, so that an outage makes records wait instead of fail."""


class KafkaSink(SinkSettings, Connector):
    """Writes records to a Kafka topic in transactions, as JSON, Avro, Protobuf or raw bytes.

    Each record, or each row of a table, becomes a message with its key, headers and event time.
    Consumers with `isolation.level=read_committed` see it exactly once. Keys are partitioned as by
    the Java producer. An empty record with the header `conveyor-tombstone: true` is a tombstone.

    For Avro and Protobuf, the sink converts plain JSON to the latest schema of the subject, which
    it looks up every minute. A record becomes a dead letter if it has an unknown field, if a
    decimal or a time would be rounded, or if it is too large. Records wait while Kafka, the topic
    or the schema is unavailable.

    The topic must exist. The sink needs the Write ACL on it and on transactional IDs with the
    prefix `conveyor`, and Read, Write and DescribeConfigs on `dedupTopic`. One host at a time
    writes for a stage. Keys are not encoded with a schema.
    """

    connector_type = ConnectorType("kafka", "sink", requires=REQUIRES, extra="kafka")
    guarantee = "exactly once"
    example = "brokers: kafka:9092\ntopic: orders\nkey: customer"

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""
        from conveyor_connectors.kafka.debezium import Envelopes  # noqa: PLC0415
        from conveyor_connectors.kafka.writing import TopicDestination, TopicWriter  # noqa: PLC0415
        from conveyor_connectors.shared.batch_sinks import batch_sink  # noqa: PLC0415

        client = self.client(stage, self.options)
        destination = TopicDestination(client, self._topics(), self.dedup_topic, self.timestamps)
        stage.resources.callback(client.close)
        encoder = self._encoder(stage, register=self.registers)
        envelopes = Envelopes(self.topic, self.debezium) if self.envelope == "debezium" else None
        target, is_raw = f"topic {self.topic}", self.format == "raw"
        writer = TopicWriter(destination, self.topic, self.key, encoder, envelopes, is_raw=is_raw)
        service = batch_sink(
            stage, destination, writer.write, target, timeout=CALL_S, is_binary=is_raw
        )
        service.needs_order = envelopes is not None
        return service

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login, the topics and the schema. Testing a transactional ID would fence it."""
        from conveyor_connectors.kafka import checks  # noqa: PLC0415
        from conveyor_connectors.kafka.registry import Registry  # noqa: PLC0415

        client = self.client(stage, self.options)
        findings = checks.with_login(
            client,
            self.topic,
            lambda: [
                *(checks.topic_finding(client, topic, "Write") for topic in self._topics()),
                checks.dedup_finding(client, self.dedup_topic),
            ],
        )
        if self.registry is not None and self.registers:
            registry = Registry(self.registry, stage.policy)
            findings.append(checks.subject_finding(registry, self._subject()))
        elif (encoder := self._encoder(stage, register=False)) is not None:
            findings.append(checks.schema_finding(encoder))
        return findings

    def _topics(self) -> list[str]:
        """Return the topics that are known before any record arrives."""
        return [] if self.envelope == "debezium" and self.debezium.topic_per_table else [self.topic]

    def _subject(self) -> str:
        return self.subject or f"{self.topic}-value"

    def _encoder(self, stage: Stage, *, register: bool) -> Encoder | None:
        from conveyor_connectors.kafka.encoding import Encoder, SchemaChoice  # noqa: PLC0415
        from conveyor_connectors.kafka.registry import Registry  # noqa: PLC0415

        if self.registry is None:
            return None
        choice = SchemaChoice(
            self.format,
            self._subject(),
            self.version,
            self.schema_text,
            register,
            self.message or "",
        )
        return Encoder(choice, Registry(self.registry, stage.policy))

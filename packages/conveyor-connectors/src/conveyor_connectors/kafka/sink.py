"""The `kafka` sink."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Literal, Self

from pydantic import Field, model_validator

from conveyor_connectors.connector import Connector, ConnectorType, Finding, Settings
from conveyor_connectors.fields import Count, Flag, Mark
from conveyor_connectors.kafka.settings import (
    NEED_REGISTRY,
    REQUIRES,
    ClusterSettings,
    Format,
    RegistrySettings,
    Topic,
    options_among,
)
from conveyor_connectors.stage import Stage
from conveyor_sdk import Sink

if TYPE_CHECKING:
    from conveyor_connectors.kafka.encoding import Encoder

CALL_S = 120
"""Longer than Kafka's own timeouts, so that an outage makes records wait instead of fail."""
_OPTIONS = options_among(
    *("compression.type", "compression.level", "linger.ms", "batch.size", "batch.num.messages"),
    *("queue.buffering.max.messages", "queue.buffering.max.kbytes", "request.timeout.ms"),
)


class DebeziumSettings(Settings):
    """The equivalents of Debezium's options, with the same defaults."""

    schemas: Flag = True
    """Whether keys and values have the form `{"schema": ..., "payload": ...}`."""
    decimals: Literal["precise", "string", "double"] = "precise"
    """The form of decimals. `precise` is the unscaled integer in base64, and `double` may round."""
    tombstones: Flag = True
    """Whether a tombstone follows each delete."""
    topic_per_table: Flag = True
    """Whether to write to `TOPIC.SCHEMA.TABLE` instead of `topic` itself."""


class KafkaSink(ClusterSettings, Connector):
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

    topic: Topic
    """The topic to write to. With `envelope: debezium`, the prefix of the tables' topics."""
    envelope: Literal["none", "debezium"] = "none"
    """`debezium` writes change records with the topics, keys and JSON values that Debezium uses."""
    debezium: DebeziumSettings = DebeziumSettings()
    """The options of `envelope: debezium`."""
    format: Format = "json"
    """The format of the values. With `registry`, `json` messages start with the ID of a JSON
    Schema, but are not validated against it. `raw` writes any payload unchanged.
    """
    key: Annotated[str, Field(min_length=1)] | None = None
    """The field that holds the message's key. Defaults to the record's own key, which a tombstone
    always uses.
    """
    registry: RegistrySettings | None = None
    """The schema registry, for `avro` and `protobuf`."""
    subject: Annotated[str, Field(min_length=1)] | None = None
    """The subject of the schema. Defaults to `TOPIC-value`."""
    version: Annotated[Count, Field(ge=1)] | None = None
    """The version of the subject to write with. Defaults to the latest."""
    schema_text: str | None = Field(default=None, alias="schema")
    """The text of the schema to write with. The subject must have it, unless `register` is set."""
    registers: Flag = Field(default=False, alias="register")
    """Whether to register `schema` if the subject does not have it."""
    message: str | None = None
    """The Protobuf message type to write. Defaults to the first in the schema."""
    timestamps: Annotated[Literal["auto", "event-time", "write-time"], Mark.ADVANCED] = "auto"
    """The timestamp of a message. `auto` uses the event time, unless that is older than half of the
    topic's retention. Otherwise the event time goes into the header `conveyor-event-time`.
    """
    dedup_topic: Annotated[Topic, Mark.ADVANCED] = "conveyor-written"
    """The compacted topic for deduplication records. The sink creates it if needed."""
    options: Annotated[dict[str, str], _OPTIONS, Mark.ADVANCED] = Field(default_factory=dict)
    """librdkafka options for compression, batching and timeouts, such as `compression.type`."""

    @model_validator(mode="after")
    def _check_schema(self) -> Self:
        chooses_schema = (self.subject, self.version, self.schema_text) != (None, None, None)
        if self.registry is None and (self.format in NEED_REGISTRY or chooses_schema):
            raise ValueError("a schema needs a schema registry; add registry: {url: ...}")
        if self.registry is not None and self.format == "raw":
            raise ValueError("format: raw uses no registry")
        if self.registers and self.schema_text is None:
            raise ValueError("register needs schema")
        if self.version is not None and self.schema_text is not None:
            raise ValueError("give either version or schema")
        if self.message is not None and self.format != "protobuf":
            raise ValueError("message needs format: protobuf")
        if self.dedup_topic == self.topic:
            raise ValueError("dedupTopic must differ from topic")
        return self

    @model_validator(mode="after")
    def _check_envelope(self) -> Self:
        if self.envelope == "none" and "debezium" in self.model_fields_set:
            raise ValueError("debezium needs envelope: debezium")
        if self.envelope == "debezium" and (self.format != "json" or self.registry or self.key):
            raise ValueError(
                "envelope: debezium writes its own JSON and keys; remove format, registry and key"
            )
        return self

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

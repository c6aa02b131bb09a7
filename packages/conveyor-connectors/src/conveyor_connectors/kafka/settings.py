"""The settings of the `kafka` source and sink."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import Count, Flag, Mark, Secret
from conveyor_connectors.policy import Forbidden
from conveyor_connectors.shared.http.settings import ClientSettings, Url
from conveyor_connectors.shared.queues.settings import Start, TlsSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk.errors import Busy

if TYPE_CHECKING:
    from conveyor_sdk.readers.kafka.client import Client


Format = Literal["json", "raw", "avro", "protobuf"]
NEED_REGISTRY = ("avro", "protobuf")
REQUIRES = ("confluent_kafka", "aiohttp", "fastavro", "grpc_tools")

_BROKER = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+):([0-9]{1,5})")
_NAME = re.compile(r"[A-Za-z0-9._-]{1,249}")
_OPTIONS = (
    *("client.id", "broker.address.family", "metadata.max.age.ms", "message.max.bytes"),
    *("socket.timeout.ms", "socket.keepalive.enable", "socket.connection.setup.timeout.ms"),
    *("connections.max.idle.ms", "reconnect.backoff.ms", "reconnect.backoff.max.ms"),
)
"""librdkafka can load libraries, run commands and read files, so its options are listed."""


def _addresses(brokers: str) -> list[tuple[str, int]]:
    found = [_BROKER.fullmatch(one.strip()) for one in brokers.split(",")]
    if not all(one and 0 < int(one[2]) < 65536 for one in found):
        raise ValueError("expected HOST:PORT, or several separated by commas, such as kafka:9092")
    return [(one[1], int(one[2])) for one in found if one]


def _check_brokers(brokers: str) -> str:
    return ",".join(f"{host}:{port}" for host, port in _addresses(brokers))


def _check_topic(name: str) -> str:
    if not _NAME.fullmatch(name) or name in (".", ".."):
        raise ValueError(
            "a topic's name has 1 to 249 letters, digits, dots, underscores or hyphens"
        )
    return name


Topic = Annotated[str, AfterValidator(_check_topic)]


def options_among(*names: str) -> AfterValidator:
    """Return a validator for librdkafka options: the shared ones, and those named."""
    allowed: Collection[str] = sorted({*_OPTIONS, *names})

    def check(options: dict[str, str]) -> dict[str, str]:
        for name in options:
            if name not in allowed:
                raise ValueError(f"{name} is not allowed; the options are: {', '.join(allowed)}")
        return options

    return AfterValidator(check)


class RegistrySettings(ClientSettings):
    """A schema registry with Confluent's API."""

    url: Annotated[Url, Mark.ADDRESS]
    """The base URL of the API, such as `http://registry:8081`."""


class ClusterSettings(TlsSettings):
    """How to connect to a Kafka cluster."""

    brokers: Annotated[str, AfterValidator(_check_brokers), Mark.ADDRESS]
    """The bootstrap servers, as `HOST:PORT,HOST:PORT`. The host's policy must allow each."""
    username: str | None = None
    """The SASL user name."""
    password: Secret | None = None
    """The SASL password."""
    mechanism: Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] = "PLAIN"
    """The SASL mechanism. Without `tls`, `PLAIN` sends the password in plaintext."""

    @model_validator(mode="after")
    def _check_credentials(self) -> Self:
        if (self.username is None) != (self.password is None):
            raise ValueError("give username and password together")
        return self

    def client(self, stage: Stage, options: Mapping[str, str]) -> Client:
        """Return a client that connects at its first request, if the policy allows that.

        Raises:
            Forbidden: The policy does not list a bootstrap server.
        """
        from conveyor_sdk.readers.kafka.client import Client  # noqa: PLC0415

        addresses = _addresses(self.brokers)
        for address in addresses:
            stage.policy.check_connect(*address)
        config = {**options, **self._security()}
        return Client("kafka", self.brokers, config, lambda: _resolve(stage, addresses))

    def _security(self) -> dict[str, str]:
        protocol = "SSL" if self.uses_tls else "PLAINTEXT"
        config = {
            "security.protocol": protocol if self.username is None else f"SASL_{protocol}",
            "sasl.mechanism": None if self.username is None else self.mechanism,
            "sasl.username": self.username,
            "sasl.password": self.password and self.password.get_secret_value(),
            "ssl.ca.pem": self.ca,
            "ssl.certificate.pem": self.certificate,
            "ssl.key.pem": self.private_key and self.private_key.get_secret_value(),
        }
        return {name: str(value) for name, value in config.items() if value is not None}


def _resolve(stage: Stage, addresses: list[tuple[str, int]]) -> None:
    """Raise if a server is forbidden, or if none resolves. Kafka needs only one of them."""
    unresolved: list[Busy] = []
    for address in addresses:
        try:
            stage.policy.addresses(*address)
        except Forbidden:
            raise
        except Busy as error:
            unresolved.append(error)
    if len(unresolved) == len(addresses):
        raise unresolved[0]


_SOURCE_OPTIONS = options_among(
    *("client.rack", "check.crcs", "isolation.level", "receive.message.max.bytes"),
    *("fetch.min.bytes", "fetch.max.bytes", "fetch.wait.max.ms", "max.partition.fetch.bytes"),
    *("queued.min.messages", "queued.max.messages.kbytes"),
)


class SourceSettings(ClusterSettings):
    """The settings of the `kafka` source."""

    topic: Annotated[Topic, Mark.ORIGIN]
    """The topic to read."""
    format: Format = "json"
    """The format of the values. `json` also accepts the schema ID that precedes JSON Schema
    messages. `raw` passes the bytes on unchanged.
    """
    key_format: Format = "raw"
    """The format of the keys. A decoded key is its JSON, without quotes if it is a string."""
    registry: RegistrySettings | None = None
    """The schema registry, for `avro` and `protobuf`."""
    event_time: str | None = None
    """The field that holds a record's event time, which the watermark follows: ISO 8601 with an
    offset, or Unix seconds. Defaults to the message's timestamp.
    """
    start: Start = "earliest"
    """Where to begin at the first run: `earliest`, `latest`, or a time like `2026-01-31T12:00:00Z`.
    `latest` records the ends of the partitions in `group`, and reads partitions that are added
    later from their beginning. `conveyor seek --to start` always selects the oldest message.
    """
    watch: Flag = True
    """Whether to wait for new messages. If false, each partition finishes at its current end."""
    tombstones: Literal["keep", "skip"] = "keep"
    """What to do with a message whose value is null. `keep` emits an empty record with the header
    `conveyor-tombstone: true`, which the `kafka` sink writes as a tombstone.
    """
    group: Annotated[Annotated[str, Field(min_length=1)] | None, Mark.ADVANCED] = None
    """The consumer group that shows the lag. Defaults to `conveyor.NAMESPACE.PIPELINE.STAGE`. No
    other consumer may use it.
    """
    options: Annotated[dict[str, str], _SOURCE_OPTIONS, Mark.ADVANCED] = Field(default_factory=dict)
    """librdkafka options for fetching, buffering and timeouts, such as `fetch.max.bytes`."""

    @model_validator(mode="after")
    def _check_registry(self) -> Self:
        for kind in (self.format, self.key_format):
            if kind in NEED_REGISTRY and self.registry is None:
                raise ValueError(f"{kind} needs a schema registry; add registry: {{url: ...}}")
        return self

    @model_validator(mode="after")
    def _check_event_time(self) -> Self:
        if self.event_time and self.format == "raw":
            raise ValueError("a raw message has no fields; remove eventTime, or set format")
        return self


_SINK_OPTIONS = options_among(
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


class SinkSettings(ClusterSettings):
    """The settings of the `kafka` sink."""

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
    options: Annotated[dict[str, str], _SINK_OPTIONS, Mark.ADVANCED] = Field(default_factory=dict)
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

"""The `kafka` source."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Literal, Self

from pydantic import Field, model_validator

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.fields import Flag, Mark
from conveyor_connectors.kafka.settings import (
    NEED_REGISTRY,
    REQUIRES,
    ClusterSettings,
    Format,
    RegistrySettings,
    Topic,
    options_among,
)
from conveyor_connectors.shared.queues.settings import Start, parsed_start
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Source

_OPTIONS = options_among(
    *("client.rack", "check.crcs", "isolation.level", "receive.message.max.bytes"),
    *("fetch.min.bytes", "fetch.max.bytes", "fetch.wait.max.ms", "max.partition.fetch.bytes"),
    *("queued.min.messages", "queued.max.messages.kbytes"),
)


class KafkaSource(ClusterSettings, Connector):
    """Reads a Kafka topic as JSON, Avro, Protobuf or raw bytes.

    Each committed message becomes a record with its key, headers and timestamp. Offsets are stable,
    so the source supports exactly-once delivery. A partition stops if retention has deleted unread
    messages or the topic was recreated. `conveyor seek --to` accepts `start`, an offset or a time.

    Avro and Protobuf messages become plain JSON, without union wrappers. Decimals and times are
    strings, bytes are base64, and the header `conveyor-columns` tells a sink the column types.
    Records wait while the registry is unavailable. A message that is corrupt, names an unknown
    schema or contains NaN becomes a dead letter with its bytes.

    Conveyor stores the positions itself, and copies them to a consumer group so that Kafka's tools
    show the lag. Changing the group's offsets does not move the source. The source needs the Read
    ACL on the topic, and on the group to report lag.
    """

    connector_type = ConnectorType("kafka", "source", requires=REQUIRES, extra="kafka")
    guarantee = "exactly once"
    example = (
        'brokers: kafka:9092\ntopic: orders\nformat: avro\nregistry: {url: "http://registry:8081"}'
    )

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
    options: Annotated[dict[str, str], _OPTIONS, Mark.ADVANCED] = Field(default_factory=dict)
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

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.kafka.reading import Reading, TopicReader  # noqa: PLC0415
        from conveyor_connectors.kafka.registry import Registry  # noqa: PLC0415

        reading = Reading(
            topic=self.topic,
            format=self.format,
            key_format=self.key_format,
            start=parsed_start(self.start),
            watch=self.watch,
            skips_tombstones=self.tombstones == "skip",
            group=self._group(stage),
            event_time=self.event_time,
        )
        registry = None if self.registry is None else Registry(self.registry, stage.policy)
        return TopicReader(reading, self.client(stage, self.options), registry, stage).service()

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login, the topic, the group and the registry."""
        from conveyor_connectors.kafka import checks  # noqa: PLC0415
        from conveyor_connectors.kafka.registry import Registry  # noqa: PLC0415

        client = self.client(stage, self.options)
        findings = checks.with_login(
            client,
            self.topic,
            lambda: [
                checks.topic_finding(client, self.topic, "Read"),
                checks.group_finding(
                    client, self._group(stage), is_required=self.start == "latest"
                ),
            ],
        )
        if self.registry is not None:
            registry = Registry(self.registry, stage.policy)
            findings.append(checks.subject_finding(registry, f"{self.topic}-value"))
        return findings

    def _group(self, stage: Stage) -> str:
        return self.group or f"conveyor.{stage.pipeline.replace('/', '.')}.{stage.id}"

"""The `kafka` source."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.kafka.settings import REQUIRES, SourceSettings
from conveyor_connectors.shared.queues.settings import parsed_start
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Source


class KafkaSource(SourceSettings, Connector):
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

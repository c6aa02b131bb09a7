"""The `nats` source."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.nats.settings import REQUIRES, SourceSettings
from conveyor_connectors.shared.queues.streams import stream_source
from conveyor_connectors.stage import Stage
from conveyor_sdk import Source


class NatsSource(SourceSettings, Connector):
    """Reads a NATS JetStream stream.

    Each message becomes a record with its headers and timestamp. Its subject is the record's key
    and the header `conveyor-nats-subject`. A malformed message becomes a dead letter.

    By default the source reads by sequence and leaves the stream unchanged, which supports
    exactly-once delivery. With `consumer`, it acknowledges each message after the pipeline has
    processed it, and delivery is at least once.
    """

    connector_type = ConnectorType("nats", "source", requires=REQUIRES, extra="nats")
    guarantee = "exactly once; at least once with consumer"
    example = "url: nats://nats:4222\nstream: ORDERS\nsubject: orders.eu.>"

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.nats.durable import DurableConsumer  # noqa: PLC0415
        from conveyor_connectors.nats.reading import StreamReader  # noqa: PLC0415
        from conveyor_connectors.shared.queues.consuming import consuming_source  # noqa: PLC0415

        for address in self.addresses:
            stage.policy.check_connect(address.host, address.port)
        if self.consumer is None:
            return stream_source(stage, StreamReader(self, stage.policy).read, watch=self.watch)
        return consuming_source(stage, lambda ctx: DurableConsumer(self, stage.policy, ctx))

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login, the stream and the durable consumer."""
        from conveyor_connectors.nats.checks import check_source  # noqa: PLC0415

        return asyncio.run(check_source(self, stage.policy))

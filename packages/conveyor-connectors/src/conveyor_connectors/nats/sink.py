"""The `nats` sink."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.nats.settings import REQUIRES, SinkSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk import Sink, sink


class NatsSink(SinkSettings, Connector):
    """Publishes records to NATS JetStream.

    Each record becomes a message with its headers, and counts as written once a stream has stored
    it. The stream discards a redelivered record within its duplicate window. Records wait while the
    stream is missing or full. A record that is too large becomes a dead letter.
    """

    connector_type = ConnectorType("nats", "sink", requires=REQUIRES, extra="nats")
    guarantee = "at least once"
    example = 'url: nats://nats:4222\nsubject: "orders.{region}"'

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""
        from conveyor_connectors.nats.writing import Publisher  # noqa: PLC0415

        for address in self.addresses:
            stage.policy.check_connect(address.host, address.port)
        publisher = Publisher(self, stage)
        stage.resources.push_async_callback(publisher.aclose)
        return sink(name=stage.service, batch=1000, concurrency=1, timeout=120)(publisher.write)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login and the stream. Only publishing could test the permission to publish."""
        from conveyor_connectors.nats.checks import check_sink  # noqa: PLC0415

        return asyncio.run(check_sink(self, stage.policy))

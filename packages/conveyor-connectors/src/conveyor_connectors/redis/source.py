"""The `redis` source."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.redis.settings import SourceSettings
from conveyor_connectors.shared.queues.streams import stream_source
from conveyor_connectors.stage import Stage
from conveyor_sdk import Source


class RedisSource(SourceSettings, Connector):
    """Reads a Redis stream.

    Each entry becomes a JSON object of strings, unless `field` selects one field as the record.
    A malformed entry becomes a dead letter.

    The source uses no consumer group and leaves the stream unchanged. It needs Redis 7 or later.
    """

    connector_type = ConnectorType("redis", "source", requires=("redis",), extra="redis")
    guarantee = "exactly once"
    example = "url: redis://cache:6379\nstream: clicks"

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.redis.reading import StreamReader  # noqa: PLC0415

        stage.policy.check_connect(self.address.host, self.address.port)
        service = stream_source(stage, StreamReader(self, stage.policy).read, watch=self.watch)
        service.origin = f"database {int(self.address.path or 0)}"
        return service

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login, the privileges, the stream and the server's durability."""
        from conveyor_connectors.redis.checks import check_source  # noqa: PLC0415

        return asyncio.run(check_source(self, stage.policy))

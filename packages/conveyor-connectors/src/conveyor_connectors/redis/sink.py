"""The `redis` sink."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.redis.settings import SinkSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk import Sink, sink


class RedisSink(SinkSettings, Connector):
    """Appends records to a Redis stream, which it creates if needed.

    Each field of a JSON object becomes a field of the entry: a string as it is, and another value
    as JSON. Null fields are omitted. With `field`, the entry holds the unchanged record and its
    headers instead. Records wait while Redis is unavailable, read-only or out of memory.
    """

    connector_type = ConnectorType("redis", "sink", requires=("redis",), extra="redis")
    guarantee = "at least once"
    example = "url: redis://cache:6379\nstream: clicks\nmaxLength: 1000000"

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""
        from conveyor_connectors.redis.client import Client  # noqa: PLC0415
        from conveyor_connectors.redis.writing import StreamWriter  # noqa: PLC0415

        stage.policy.check_connect(self.address.host, self.address.port)
        client = Client(self, stage.policy)
        stage.resources.push_async_callback(client.aclose)
        declare = sink(name=stage.service, batch=1000, concurrency=1, timeout=120)
        return declare(StreamWriter(self, client).write)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login, the privileges, the key and the server's durability."""
        from conveyor_connectors.redis.checks import check_sink  # noqa: PLC0415

        return asyncio.run(check_sink(self, stage.policy))

"""The `http` sink."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from urllib.parse import urlsplit

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.http.settings import SinkSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk import Context, Record, Sink, sink


class HttpSink(SinkSettings, Connector):
    """Sends records to an HTTP endpoint, one per request or in batches.

    Records wait while the endpoint is unreachable, redirects, or responds with 401, 403, 404, 405,
    407, 408, 429 or 502 to 504, and no request is sent before `Retry-After` has passed. Other 5xx
    responses are retried. After any other 4xx response, a batch is split until the rejected records
    are found, and those become dead letters. Delivery is at least once.
    """

    connector_type = ConnectorType("http", "sink", requires=("aiohttp",), extra="http")
    guarantee = "at least once; effectively once with `idempotent`"
    example = 'url: https://api.example.com/v1/events\nauth: {token: "${env:API_TOKEN}"}'

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""
        from conveyor_connectors.http.sending import Sender  # noqa: PLC0415

        sender = Sender(self, stage.policy)
        stage.resources.push_async_callback(sender.aclose)
        declare = sink(
            name=stage.service,
            batch=0 if self.format == "record" else self.batch_size,
            concurrency=self.concurrency,
            idempotent=self.idempotent,
            timeout=min(600, 1.5 * self.request_timeout_ms / 1000),
        )

        async def send_one(record: Record[bytes], ctx: Context) -> None:
            await sender.send(record.value, [ctx.record_id])

        async def send_batch(records: list[Record[bytes]], ctx: Context) -> None:
            await sender.send_batch([record.value for record in records], ctx.record_ids)

        return declare(send_one if self.format == "record" else send_batch)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Connect to the endpoint. Only a real request could test the credentials."""
        url = urlsplit(self.url)
        host, port = url.hostname or "", url.port or (443 if url.scheme == "https" else 80)
        problem = ""
        for address in stage.policy.addresses(host, port):
            try:
                socket.create_connection((address, port), self.request_timeout_ms / 1000).close()
            except OSError as error:
                problem = f"cannot connect to {host}:{port}: {error}"
            else:
                return [Finding("connection", "ok", f"{host}:{port} accepts connections")]
        return [
            Finding("connection", "error", problem, "check url, and that the server is running")
        ]

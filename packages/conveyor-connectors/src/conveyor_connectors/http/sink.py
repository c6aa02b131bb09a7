"""The `http` sink."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Annotated, Literal, Self
from urllib.parse import urlsplit

from pydantic import Field, model_validator

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.fields import Count, Flag, Mark
from conveyor_connectors.shared.http.settings import ClientSettings, HeaderName, Url
from conveyor_connectors.stage import Stage
from conveyor_sdk import Context, Record, Sink, sink

Action = Literal["accept", "wait", "retry", "reject"]
_WAITS = frozenset({401, 403, 404, 405, 407, 408, 429, 502, 503, 504})


class HttpSink(ClientSettings, Connector):
    """Sends records to an HTTP endpoint, one per request or in batches.

    Records wait while the endpoint is unreachable, redirects, or responds with 401, 403, 404, 405,
    407, 408, 429 or 502 to 504, and no request is sent before `Retry-After` has passed. Other 5xx
    responses are retried. After any other 4xx response, a batch is split until the rejected records
    are found, and those become dead letters. Delivery is at least once.
    """

    connector_type = ConnectorType("http", "sink", requires=("aiohttp",), extra="http")
    guarantee = "at least once; effectively once with `idempotent`"
    example = 'url: https://api.example.com/v1/events\nauth: {token: "${env:API_TOKEN}"}'

    url: Annotated[Url, Mark.ADDRESS]
    """The endpoint."""
    method: Literal["POST", "PUT", "PATCH"] = "POST"
    """The request method."""
    format: Literal["record", "array", "jsonl"] = "record"
    """The body: one record unchanged, or several as a JSON array or as JSON lines."""
    batch_size: Annotated[Count, Field(ge=1, le=10_000)] = 100
    """With `array` or `jsonl`, the maximum number of records per request."""
    concurrency: Annotated[Count, Field(ge=1, le=256)] = 4
    """The maximum number of requests in flight."""
    idempotent: Flag = False
    """Declares that the endpoint ignores a request whose idempotency key it has seen, which allows
    `effectively-once` delivery. It needs `format: record`, because batches can be regrouped.
    """
    idempotency_header: Annotated[HeaderName, Mark.ADVANCED] = "Idempotency-Key"
    """The header that carries the record ID, or for a batch a digest of its record IDs."""
    statuses: Annotated[dict[Annotated[Count, Field(ge=200, le=599)], Action], Mark.ADVANCED] = (
        Field(default_factory=dict)
    )
    """Overrides what a status code means, as in `{409: accept, 404: reject}`."""

    @model_validator(mode="after")
    def _check_idempotent(self) -> Self:
        if self.idempotent and self.format != "record":
            raise ValueError("idempotent needs format: record")
        return self

    def action_for(self, status: int) -> Action:
        """Return what a response means for its records."""
        if status in self.statuses:
            return self.statuses[status]
        if 200 <= status < 300:
            return "accept"
        if status in _WAITS or status < 400:
            return "wait"
        return "retry" if status >= 500 else "reject"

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

"""The `http` source, which polls an API or receives webhooks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from typing import Annotated, Any, Self

from pydantic import Field, field_validator, model_validator

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.fields import ByteCount, DurationMs, Flag, Mark
from conveyor_connectors.http.paging import Cursor, Paging
from conveyor_connectors.http.signatures import Signature
from conveyor_connectors.shared.http.settings import ClientSettings, HeaderName, Url
from conveyor_connectors.stage import Stage
from conveyor_registry.model.names import split_endpoint
from conveyor_registry.model.units import Within
from conveyor_sdk import source
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.handlers.push_source import PushContext

_POLLING_ONLY = {"parameters", "paging", "cursor", "interval_ms", "headers", "auth", "ca"}
_WEBHOOKS_ONLY = {"path", "signature", "copy_headers", "max_body", "raw"}


class HttpSource(ClientSettings, Connector):
    """Polls a JSON API (`url`), or receives webhooks (`listen`).

    Delivery is at least once. After a restart, polling repeats the current page. A webhook gets
    status 200 only when all its records are written, filtered or stored as dead letters, and
    otherwise 503, so that the sender retries.
    """

    connector_type = ConnectorType("http", "source", requires=("aiohttp",), extra="http")
    guarantee = "at least once"
    example = """\
url: https://api.example.com/v1/tickets
auth: {token: "${env:API_TOKEN}"}
records: data
paging: {type: link, next: links.next}
cursor: {field: updated_at, parameter: updated_since}
interval: 1m"""

    url: Annotated[Url | None, Mark.ADDRESS, Mark.ORIGIN] = None
    """The URL to poll. Give either `url` or `listen`."""
    parameters: dict[str, str] = Field(default_factory=dict)
    """Query parameters to add to `url`, such as the page size. Put those that select the input in
    `url`, because a change here keeps the stored cursor.
    """
    paging: Paging | None = None
    """How to request further pages. If unset, each poll is one request."""
    cursor: Cursor | None = None
    """How to request only new records. If unset, each poll emits all records again."""
    interval_ms: Annotated[DurationMs, Within("10ms", "7d")] | None = None
    """The pause between polls. If unset, the source finishes after one poll."""
    listen: Annotated[str | None, Mark.ADDRESS] = None
    """The address on which to receive webhooks, as `HOST:PORT`. It serves plain HTTP, so put a
    proxy with TLS in front of it.
    """
    path: Annotated[str, Field(pattern=r"^/[^{}?#\s]*$")] = "/"
    """The path that accepts POST and PUT requests."""
    signature: Signature | None = None
    """Rejects webhooks that are not signed with a shared secret."""
    copy_headers: tuple[HeaderName, ...] = ()
    """Request headers to copy to the records of a webhook, with their names in lower case."""
    max_body: Annotated[ByteCount, Within("1KiB", "64MiB"), Mark.ADVANCED] = 1 << 20
    """The size limit of a webhook's body. A larger request gets status 413."""
    raw: Annotated[Flag, Mark.ADVANCED] = False
    """Emit a webhook's body unchanged as one record, instead of parsing it as JSON."""
    records: str = ""
    """The field of the body that holds the records, such as `data.items`. Defaults to the whole
    body. Each element of an array becomes a record.
    """
    key: str | None = None
    """The field that holds a record's key."""
    event_time: str | None = None
    """The field that holds a record's event time: ISO 8601 with an offset, or Unix seconds."""

    @field_validator("listen")
    @classmethod
    def _check_listen(cls, address: str | None) -> str | None:
        if address is not None and not split_endpoint(address)[1]:
            raise ValueError("listen needs a port other than 0")
        return address

    @model_validator(mode="after")
    def _check_mode(self) -> Self:
        if (self.url is None) == (self.listen is None):
            raise ValueError("give either url, to poll an API, or listen, to receive webhooks")
        other, needed = (_WEBHOOKS_ONLY, "listen") if self.url else (_POLLING_ONLY, "url")
        for name in sorted(other & self.model_fields_set):
            raise ValueError(f"{type(self).model_fields[name].alias} applies only with {needed}")
        if self.raw and (self.records or self.key or self.event_time):
            raise ValueError("records, key and eventTime do not apply with raw")
        return self

    def build(self, stage: Stage) -> Service:
        """Return a source that polls, or a push source that receives webhooks."""
        from conveyor_connectors.http import polling, webhooks  # noqa: PLC0415
        from conveyor_connectors.shared.http import client  # noqa: PLC0415

        if (url := self.url) is None:
            host, port = split_endpoint(self.listen or "")
            stage.policy.check_listen(host, port)

            @source.push(name=stage.service)
            async def receive(ctx: PushContext) -> None:
                await webhooks.WebhookServer(self, ctx.emit).serve(host, port)

            return receive

        @source(name=stage.service, bounded=self.interval_ms is None)
        async def poll(resume: Any) -> AsyncIterator[object]:
            async with aclosing(client.Client(url, self, stage.policy)) as session:
                async for event in polling.Poller(self, session).read(resume):
                    yield event

        return poll

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Request the first page, or check that the address may be listened on."""
        if self.url is not None:
            return asyncio.run(self._check_first_page(self.url, stage))
        stage.policy.check_listen(*split_endpoint(self.listen or ""))
        if self.signature is None:
            message = f"any client that can reach {self.listen} can send records"
            return [Finding("signature", "warning", message, "add signature")]
        return [Finding("listen", "ok", f"the policy allows {self.listen}")]

    async def _check_first_page(self, url: str, stage: Stage) -> Sequence[Finding]:
        from conveyor_connectors.http import polling  # noqa: PLC0415
        from conveyor_connectors.shared.http import client  # noqa: PLC0415

        async with aclosing(client.Client(url, self, stage.policy)) as session:
            poller = polling.Poller(self, session)
            first = poller.first_position()
            items, page = poller.parsed(await session.request("GET", poller.url_of(first)), first)
        message = f"it has {len(items)} records"
        if self.paging is not None and page is None:
            remedy = "if the API has more records, check the settings under paging"
            return [Finding("first page", "warning", f"{message} and no next page", remedy)]
        return [Finding("first page", "ok", message)]

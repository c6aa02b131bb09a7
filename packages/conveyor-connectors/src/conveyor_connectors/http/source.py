"""The `http` source, which polls an API or receives webhooks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from typing import Any

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.http.settings import SourceSettings
from conveyor_connectors.stage import Stage
from conveyor_registry.model.names import split_endpoint
from conveyor_sdk import source
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.handlers.push_source import PushContext


class HttpSource(SourceSettings, Connector):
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

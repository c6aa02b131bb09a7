"""Polls the routers for the data of each open dashboard page.

A follower queries the leader, as the CLI does. The router itself may read everything, so each poll
is limited to the namespace that its viewers may see.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Literal

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError, NotFoundError
from conveyor_grpc.wire.admin_pb2 import Event
from conveyor_operations.overview.cluster import ClusterView, ask_all, view_of
from conveyor_operations.overview.diagnosis import diagnose
from conveyor_operations.overview.figures import Data
from conveyor_router.dashboard.flow_figures import FlowFigures
from conveyor_router.dashboard.page_data import (
    changes_item,
    cluster_item,
    encoded,
    explanation_item,
    pipeline_items,
    pipeline_row,
    sidecar_items,
)
from conveyor_router.dashboard.shared_poller import Items, SharedPoller

CHANGES_SHOWN = 50
SLICE_ROWS = 25
"""The number of pipelines to process before yielding to the event loop."""


NewestEvents = Callable[[str, int], Sequence[Event]]
"""Returns the latest events of a namespace (all if empty), newest first, up to a limit."""


@dataclass(frozen=True, slots=True)
class Page:
    """A dashboard page. An empty namespace means all namespaces."""

    kind: Literal["pipelines", "pipeline", "cluster", "sidecars"]
    namespace: str = ""
    name: str = ""


class PagePollers:
    """The pollers of the pages that are currently open.

    Args:
        client: A client that calls the routers with this router's identity.
        endpoints: Router addresses. One is enough, because it reports the others.
        events: Returns the events that this router applied most recently.
    """

    def __init__(
        self, client: RouterAdminClient, endpoints: Sequence[str], events: NewestEvents
    ) -> None:
        self._client = client
        self._endpoints = endpoints
        self._events = events
        self._closing = asyncio.Event()
        self._open: dict[Page, SharedPoller] = {}

    def close(self) -> None:
        """Stop polling and wake all waiting viewers."""
        self._closing.set()

    @property
    def closed(self) -> bool:
        """Whether polling has stopped."""
        return self._closing.is_set()

    @contextmanager
    def at(self, page: Page) -> Iterator[SharedPoller]:
        """Yield a page's shared poller, which lives for as long as it has viewers."""
        poller = self._open.get(page)
        if poller is None:
            fetcher = _PageFetcher(self._client, self._endpoints, self._events, page)
            poller = self._open[page] = SharedPoller(fetcher.ask, self._closing)
        poller.viewers += 1
        try:
            yield poller
        finally:
            poller.viewers -= 1
            if not poller.viewers:
                del self._open[page]


class _PageFetcher:
    """Fetches the items of one page.

    While there is no leader, it keeps the last data from the leader. The routers' own statuses are
    always current.
    """

    def __init__(
        self,
        client: RouterAdminClient,
        endpoints: Sequence[str],
        events: NewestEvents,
        page: Page,
    ) -> None:
        self._events = events
        self._client = client
        self._endpoints = endpoints
        self._page = page
        self._flow = FlowFigures()
        self._told: Items = {}
        self._trouble = ""
        self._troubled = False

    async def ask(self) -> Items:
        """Return the current items of the page."""
        if self._page.kind == "pipeline":
            view = await self._diagnosed()
        else:
            view, _ = await asyncio.gather(self._routers(), self._listed())
        cluster = cluster_item(view, everything=not self._page.namespace)
        return {**self._told, **encoded({"cluster": {**cluster, "trouble": self._trouble}})}

    def _note(self, trouble: str) -> None:
        """Record an error. A single failed poll is hidden if there is earlier data to show."""
        lasts = self._troubled or not self._told
        self._trouble = trouble if lasts else ""
        self._troubled = bool(trouble)

    async def _routers(self) -> ClusterView:
        return view_of(await ask_all(self._client, self._endpoints))

    async def _listed(self) -> None:
        """Fetch the items of a list page."""
        lists: Mapping[str, Callable[[], Awaitable[Mapping[str, Data]]]] = {
            "pipelines": self._pipelines,
            "sidecars": self._sidecars,
            "cluster": self._changes,
        }
        ask = lists[self._page.kind]
        try:
            self._told = encoded(await ask())
        except ControlError as error:
            self._note(error.message)
        else:
            self._note("")

    async def _pipelines(self) -> Mapping[str, Data]:
        listed = await self._client.list_pipelines(namespace=self._page.namespace, problems=False)
        items = {}
        for place, resource in enumerate(listed, start=1):
            items[f"pipeline {resource.status.pipeline}"] = pipeline_row(resource.status)
            if place % SLICE_ROWS == 0:
                await asyncio.sleep(0)
        return items

    async def _sidecars(self) -> Mapping[str, Data]:
        sidecars, services = [
            (await self._client.list(kind, namespace=self._page.namespace)).resources
            for kind in ("Sidecar", "Service")
        ]
        return dict(sidecar_items(sidecars, services, time.time()))

    async def _changes(self) -> Mapping[str, Data]:
        return {"changes": changes_item(self._events(self._page.namespace, CHANGES_SHOWN))}

    async def _diagnosed(self) -> ClusterView:
        """Fetch one pipeline and its diagnosis."""
        page = self._page
        try:
            found = await diagnose(self._client, self._endpoints, page.name, page.namespace)
        except NotFoundError as error:
            self._told = encoded({"missing": {"sentence": error.message}})
            return await self._routers()
        except ControlError as error:
            self._note(error.message)
            return await self._routers()
        self._note(found.view.trouble)
        items = {"why": explanation_item(found.explanation)}
        for status in found.view.pipelines:
            figures = self._flow.measure(status, time.monotonic())
            items.update(pipeline_items(status, found.explanation, figures))
        self._told = {**(self._told if found.view.trouble else {}), **encoded(items)}
        return found.view

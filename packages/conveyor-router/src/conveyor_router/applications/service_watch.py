"""The `WatchServices` stream, which any router serves.

A response is the difference between two revisions. It is computed from the shared change history,
so a slow watcher builds no backlog and a watch can resume on another router. If the history does
not cover the watcher's revision, the response is the complete list instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping

from conveyor_grpc.convert.services import service_message
from conveyor_grpc.errors import BusyError, NotReadyError
from conveyor_grpc.wire import registry_pb2 as wire
from conveyor_raft.router import RouterState, Table
from conveyor_registry.model import DEFAULT_NAMESPACE
from conveyor_registry.watch import WATCHERS_MAX
from conveyor_router.applications.confirmed_state import confirmed_state
from conveyor_router.control_plane import ControlPlane

PROGRESS_S = 3.0
"""The interval at which a watch proves that its router still reaches a quorum."""
COALESCE_S = 0.1
"""The pause between two checks, because every offset commit advances the revision."""


class ServiceWatches:
    """The open service watches of one router."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._open = 0

    async def stream(
        self, request: wire.WatchServicesRequest
    ) -> AsyncGenerator[wire.WatchServicesResponse]:
        """Yield changes until the caller cancels or this router loses its quorum."""
        if self._open >= WATCHERS_MAX:
            raise BusyError(f"this router has {WATCHERS_MAX} watchers; use another router")
        plane, now = self._plane, asyncio.get_running_loop().time
        resumes = request.HasField("since") and request.cluster_id in ("", plane.node.cluster_id)
        seen, due_s = request.since if resumes else None, now()
        self._open += 1
        try:
            while not plane.feed.revision.closed:
                is_due = now() >= due_s
                state = await (confirmed_state(plane) if is_due else plane.node.state())
                response = difference(state, request, seen)
                seen = response.revision
                if is_due:
                    due_s = now() + PROGRESS_S
                    response.router_addresses.extend(plane.member_addresses())
                if is_due or response.reset or response.changed or response.removed:
                    response.cluster_id = plane.node.cluster_id or ""
                    yield response
                await asyncio.sleep(COALESCE_S)
                await plane.feed.revision.wait_above(seen, due_s - now())
        finally:
            self._open -= 1
        raise NotReadyError("this router is stopping; reconnect to another router")


def difference(
    state: RouterState, request: wire.WatchServicesRequest, since: int | None
) -> wire.WatchServicesResponse:
    """Return how the matching services differ from those at revision `since`."""

    def matches(namespace: str, name: str, labels: Mapping[str, str]) -> bool:
        return (
            namespace == (request.namespace or DEFAULT_NAMESPACE)
            and request.name in ("", name)
            and all(labels.get(key) == value for key, value in request.labels.items())
        )

    response = wire.WatchServicesResponse(revision=state.revision)
    if since == state.revision:
        return response
    changes = None if since is None or since > state.revision else state.changes_since(since)
    response.reset = changes is None
    # In reverse, so that each service's first change tells what it was at `since`.
    before = {
        str(one.key): one.listed_as
        for one in reversed(changes or ())
        if one.table is Table.SERVICES
    }
    for service_id in sorted(state.services if response.reset else before):
        record = state.services.get(service_id)
        if record is not None and matches(record.namespace, record.service_name, record.labels):
            response.changed.append(service_message(record))
        elif (old := before.get(service_id)) and matches(*old):
            response.removed.append(service_id)
    return response

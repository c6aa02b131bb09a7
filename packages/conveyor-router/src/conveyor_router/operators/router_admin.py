"""The `RouterAdmin` service, which operators and the CLI call."""

from __future__ import annotations

from collections.abc import AsyncIterator

from conveyor_grpc.errors import FellBehindError, NotReadyError
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.admin_pb2_grpc import RouterAdminServicer as _Servicer
from conveyor_router.control_plane import ControlPlane
from conveyor_router.operators import resources, status
from conveyor_router.operators.apply import Applier
from conveyor_router.operators.pipeline_status import PipelineStatuses, page_of_statuses
from conveyor_router.operators.reset_state import reset_state
from conveyor_router.operators.seek import seek

BOOKMARK_INTERVAL_S = 5.0


class RouterAdminServicer(_Servicer):
    """Serves `RouterAdmin`. Only `ClusterStatus` and `WatchEvents` work on followers."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._applier = Applier(plane)

    async def Apply(self, request: wire.ApplyRequest, context: Context) -> wire.ApplyResponse:  # noqa: N802
        """Apply documents atomically."""
        return await self._applier.apply(request)

    async def Delete(self, request: wire.DeleteRequest, context: Context) -> wire.DeleteResponse:  # noqa: N802
        """Delete one document."""
        return await self._applier.delete(request)

    async def List(self, request: wire.ListRequest, context: Context) -> wire.ListResponse:  # noqa: N802
        """List the resources of a kind."""
        state = await self._plane.leader_state()
        if request.with_status and request.kind == "Pipeline":
            return await page_of_statuses(self._plane, state, request)
        revision = state.revision
        listed = await resources.listed(state, self._plane, request.kind, request.namespace)
        return wire.ListResponse(resources=listed, revision=revision)

    async def Get(self, request: wire.GetRequest, context: Context) -> wire.GetResponse:  # noqa: N802
        """Return one resource."""
        state = await self._plane.leader_state()
        resource = resources.found(
            state, self._plane, request.kind, request.namespace, request.name
        )
        return wire.GetResponse(resource=resource, revision=state.revision)

    async def ClusterStatus(  # noqa: N802
        self, request: wire.ClusterStatusRequest, context: Context
    ) -> wire.ClusterStatusResponse:
        """Return this router's own view of the cluster."""
        return status.cluster_status(self._plane, await self._plane.node.state(), request)

    async def PipelineStatus(  # noqa: N802
        self, request: wire.PipelineStatusRequest, context: Context
    ) -> wire.PipelineStatusResponse:
        """Return a pipeline's phase, assignments, counters and positions."""
        state = await self._plane.leader_state()
        record = status.pipeline_record(state, request.namespace, request.name)
        return PipelineStatuses(self._plane, state).status(record)

    async def Audit(self, request: wire.AuditRequest, context: Context) -> wire.AuditResponse:  # noqa: N802
        """Return the audit results for a pipeline's edges."""
        state = await self._plane.leader_state()
        return status.audit(self._plane, state, request)

    async def Seek(self, request: wire.SeekRequest, context: Context) -> wire.SeekResponse:  # noqa: N802
        """Move the positions of source partitions."""
        return await seek(self._plane, request)

    async def ResetState(  # noqa: N802
        self, request: wire.ResetStateRequest, context: Context
    ) -> wire.ResetStateResponse:
        """Give transforms an empty state."""
        return await reset_state(self._plane, request)

    async def ReportCheckpoints(  # noqa: N802
        self, request: wire.ReportCheckpointsRequest, context: Context
    ) -> wire.ReportCheckpointsResponse:
        """Store the reported status of a pipeline's checkpoints."""
        plane = self._plane
        state = await plane.leader_state()
        record = status.pipeline_record(state, request.namespace, request.name)
        plane.checkpoints.keep_only(state.pipelines)
        plane.checkpoints.take(record, request.report, plane.now_ms())
        return wire.ReportCheckpointsResponse()

    async def WatchEvents(  # noqa: N802
        self, request: wire.WatchEventsRequest, context: Context
    ) -> AsyncIterator[wire.Event]:
        """Stream the changes that this router applies from now on."""
        level = self._plane.feed.revision
        seen = (await self._plane.node.state()).revision
        yield wire.Event(revision=seen, type=wire.EVENT_TYPE_BOOKMARK)
        while True:
            moved = await level.wait_above(seen, BOOKMARK_INTERVAL_S)
            if level.closed:
                raise NotReadyError("this router is stopping; reconnect to another router")
            if moved:
                state = await self._plane.node.state()
                changes, revision = state.changes_since(seen), state.revision
                if changes is None:
                    raise FellBehindError(
                        f"changes since revision {seen} are no longer available; list the "
                        "resources again and start a new watch"
                    )
                for change in changes:
                    event = status.event_of(change)
                    if event is not None and status.concerns(event, request):
                        yield event
                seen = revision  # The last entries may not have produced any event.
            else:
                yield wire.Event(revision=seen, type=wire.EVENT_TYPE_BOOKMARK)

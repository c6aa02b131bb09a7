"""The client for the routers' administration API."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing

from conveyor_grpc.channel import TIMEOUT_S, LeaderChannel
from conveyor_grpc.clients.shadows import ShadowsClient
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.admin_pb2_grpc import RouterAdminStub
from conveyor_grpc.wire.checkpoint_pb2 import Position

WATCH_SILENCE_S = 15.0


class RouterAdminClient:
    """Calls `RouterAdmin` on the leader, except where a method says that any router serves it."""

    def __init__(self, channel: LeaderChannel, *, timeout_s: float = TIMEOUT_S) -> None:
        """Create a client with a timeout per unary call. The caller closes `channel`."""
        self._channel = channel
        self._timeout_s = timeout_s

    @property
    def shadows(self) -> ShadowsClient:
        """A client for the same routers' directory of shadows."""
        return ShadowsClient(self._channel, timeout_s=self._timeout_s)

    async def apply(
        self,
        documents: Sequence[bytes],
        *,
        dry_run: bool = False,
        expected_revision: int = 0,
        forecast: bool = False,
        nothing_under_way: bool = False,
        allow_reset: Sequence[str] = (),
        renames: Mapping[str, str] | None = None,
        incompatible_state: Mapping[str, str] | None = None,
    ) -> wire.ApplyResponse:
        """Apply documents atomically.

        Args:
            documents: Documents of any kind as canonical JSON, in any order.
            dry_run: Report the result without changing anything.
            expected_revision: Reject the request if anything was applied after this revision. 0
                skips the check.
            forecast: With `dry_run`, also predict the effect on running pipelines.
            nothing_under_way: Allow any change to the stages and edges of an exactly-once pipeline.
                Honored with `dry_run`, or if the pipeline stays stopped and the caller rewinds it.
            allow_reset: Stages whose state or positions may be discarded, each as
                `namespace/pipeline/stage`. `*` allows all.
            renames: When restoring a checkpoint, maps stage IDs in the document to current stage
                IDs.
            incompatible_state: Why a transform cannot use its state with its new config, by
                `namespace/pipeline/stage`. The state is reset if `allow_reset` confirms that.

        Returns:
            One entry per document. A rejected document has problems in its entry and does not
                raise. Routers of an older release omit the forecast.

        Raises:
            ConflictError: The revision is no longer the expected one.
        """
        return await self._channel.call(
            lambda channel: RouterAdminStub(channel).Apply,
            wire.ApplyRequest(
                documents=documents,
                dry_run=dry_run,
                expected_revision=expected_revision,
                forecast=forecast,
                nothing_under_way=nothing_under_way,
                allow_reset=allow_reset,
                renames=renames,
                incompatible_state=incompatible_state,
            ),
            timeout_s=self._timeout_s,
            repeatable=expected_revision == 0,
        )

    async def delete(
        self,
        kind: str,
        name: str,
        *,
        namespace: str = "",
        dry_run: bool = False,
        forecast: bool = False,
    ) -> wire.DeleteResponse:
        """Delete a pipeline or a service document.

        A running pipeline is listed as draining until its last stage has stopped, and is then
        removed. With `dry_run` nothing is deleted, and `forecast` predicts the effect on running
        pipelines.
        """
        return await self._channel.call(
            lambda channel: RouterAdminStub(channel).Delete,
            wire.DeleteRequest(
                kind=kind, namespace=namespace, name=name, dry_run=dry_run, forecast=forecast
            ),
            timeout_s=self._timeout_s,
            repeatable=False,
        )

    async def drain_sidecar(self, sidecar_id: str, *, cancel: bool = False) -> None:
        """Move a sidecar's assignments to other sidecars, or cancel the drain."""
        from conveyor_grpc.clients.sidecar import SidecarClient  # noqa: PLC0415 - seldom needed

        reason = "it has work again" if cancel else "an operator drains it"
        sidecars = SidecarClient(self._channel, timeout_s=self._timeout_s)
        await sidecars.drain_sidecar(sidecar_id, reason, cancel=cancel)

    async def list(self, kind: str, *, namespace: str = "") -> wire.ListResponse:
        """List the resources of one kind.

        The kinds are Pipeline, Source, Transform, Sink, Lookup, Service, Sidecar and Group.
        """
        return await self._channel.call(
            lambda channel: RouterAdminStub(channel).List,
            wire.ListRequest(kind=kind, namespace=namespace),
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def list_pipelines(
        self, *, namespace: str = "", problems: bool = True, in_full_max: int = 0
    ) -> Sequence[wire.Resource]:
        """List the pipelines with their statuses. Routers of an older release omit the statuses.

        Args:
            namespace: The namespace to list. Empty lists all.
            problems: Whether to include problems in the statuses. Omitting them is faster.
            in_full_max: With more pipelines than this, the statuses omit instances and positions,
                which halves the time. 0 means no limit.
        """
        found: list[wire.Resource] = []
        after = ""
        while True:
            page = await self._channel.call(
                lambda channel: RouterAdminStub(channel).List,
                wire.ListRequest(
                    kind="Pipeline",
                    namespace=namespace,
                    with_status=True,
                    after=after,
                    without_problems=not problems,
                    in_full_max=in_full_max,
                ),
                timeout_s=self._timeout_s,
                repeatable=True,
            )
            found += page.resources
            after = page.next
            if not after:
                return found

    async def get(self, kind: str, name: str, *, namespace: str = "") -> wire.Resource:
        """Return one resource.

        Raises:
            NotFoundError: It does not exist. The message suggests the most similar name.
        """
        return (await self.get_at_revision(kind, name, namespace=namespace)).resource

    async def get_at_revision(
        self, kind: str, name: str, *, namespace: str = ""
    ) -> wire.GetResponse:
        """Return one resource and the revision to pass to `apply` as `expected_revision`.

        Raises:
            NotFoundError: It does not exist. The message suggests the most similar name.
        """
        return await self._channel.call(
            lambda channel: RouterAdminStub(channel).Get,
            wire.GetRequest(kind=kind, namespace=namespace, name=name),
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def cluster_status(
        self, *, endpoint: str | None = None, brief: bool = False
    ) -> wire.ClusterStatusResponse:
        """Return the cluster status as seen by `endpoint`, or by the first router to respond.

        `brief` omits the list of tables that the router has sent to sidecars.
        """
        response = await self._channel.call_any(
            lambda channel: RouterAdminStub(channel).ClusterStatus,
            wire.ClusterStatusRequest(brief=brief),
            endpoint=endpoint,
            timeout_s=self._timeout_s,
        )
        self._channel.learn(member.client_address for member in response.members)
        return response

    async def pipeline_status(
        self, name: str, *, namespace: str = ""
    ) -> wire.PipelineStatusResponse:
        """Return a pipeline's phase, assignments, stage counters and positions."""
        return await self._channel.call(
            lambda channel: RouterAdminStub(channel).PipelineStatus,
            wire.PipelineStatusRequest(namespace=namespace, name=name),
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def audit(
        self, name: str, *, namespace: str = "", since_s: float | None = None
    ) -> wire.AuditResponse:
        """Return the audit results for the edges of a pipeline.

        Args:
            name: The pipeline's name.
            namespace: The pipeline's namespace. Empty means `default`.
            since_s: How far back to report. None returns the leader's whole history.
        """
        request = wire.AuditRequest(namespace=namespace, name=name)
        if since_s is not None:
            request.since.FromMilliseconds(round(since_s * 1000))
        return await self._channel.call(
            lambda channel: RouterAdminStub(channel).Audit,
            request,
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def seek(
        self,
        name: str,
        *,
        namespace: str = "",
        stage: str = "",
        partitions: Sequence[str] = (),
        offset: int | None = None,
        position: bytes | None = None,
        positions: Sequence[Position] = (),
        dry_run: bool = False,
        reset_state: bool = False,
    ) -> wire.SeekResponse:
        """Move the positions of a source's partitions, by default to the beginning.

        Args:
            name: The pipeline's name. A completed pipeline starts again.
            namespace: The pipeline's namespace. Empty means `default`.
            stage: The source stage. May be empty if there is only one.
            partitions: The partitions to move. Empty means all.
            offset: The next offset to read, for one partition with stable offsets.
            position: An opaque position that the source reported, for one partition.
            positions: A position for each of several partitions.
            dry_run: Report the current positions without changing them.
            reset_state: Also give the transforms downstream an empty state. Routers before 0.3.0
                ignore it, so check `reset_state` in the response to a dry run first.

        Returns:
            The previous positions.

        Raises:
            NotFoundError: The pipeline, source or partition does not exist.
            InvalidRequestError: The position is invalid for this source, or the selection is
                ambiguous.
        """
        request = wire.SeekRequest(
            namespace=namespace, name=name, stage=stage, partitions=partitions, dry_run=dry_run
        )
        request.reset_state, request.knows_storage_ids = reset_state, True
        request.positions.extend(positions)
        if offset is not None:
            request.offset = offset
        elif position is not None:
            request.position = position
        return await self._channel.call(
            lambda channel: RouterAdminStub(channel).Seek,
            request,
            timeout_s=self._timeout_s,
            repeatable=dry_run,
        )

    async def reset_state(
        self, name: str, stages: Sequence[str], *, namespace: str = "", dry_run: bool = False
    ) -> wire.ResetStateResponse:
        """Give transforms of a pipeline an empty state. Source positions are unchanged.

        Raises:
            NotFoundError: The pipeline or transform does not exist.
            RefusedError: A router or sidecar runs a release that does not support it.
        """
        return await self._channel.call(
            lambda channel: RouterAdminStub(channel).ResetState,
            wire.ResetStateRequest(namespace=namespace, name=name, stages=stages, dry_run=dry_run),
            timeout_s=self._timeout_s,
            repeatable=dry_run,
        )

    async def seek_back(
        self, name: str, *, namespace: str, stage: str, positions: Sequence[Position]
    ) -> wire.SeekResponse:
        """Rewind each partition of a source to an earlier position.

        Args:
            name: The pipeline's name.
            namespace: The pipeline's namespace.
            stage: The source stage.
            positions: Positions as the routers reported them. An entry without a position rewinds
                its partition to the beginning.

        Raises:
            NotFoundError: The pipeline, source or partition does not exist.
        """
        request = wire.SeekRequest(namespace=namespace, name=name, stage=stage, positions=positions)
        request.knows_storage_ids = True
        return await self._channel.call(
            lambda channel: RouterAdminStub(channel).Seek,
            request,
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def report_checkpoints(
        self, name: str, *, namespace: str, report: wire.CheckpointReport
    ) -> None:
        """Report the status of a pipeline's checkpoints in one storage location.

        Raises:
            NotFoundError: The pipeline does not exist.
        """
        await self._channel.call(
            lambda channel: RouterAdminStub(channel).ReportCheckpoints,
            wire.ReportCheckpointsRequest(namespace=namespace, name=name, report=report),
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def watch_events(
        self, *, kind: str = "", namespace: str = "", name: str = ""
    ) -> AsyncGenerator[wire.Event, None]:
        """Yield future change events, with bookmarks in between. Any router serves the watch.

        Raises:
            ControlError: The stream failed. After `FellBehindError`, list the resources again and
                start a new watch.
        """
        stream = self._channel.stream_any(
            lambda channel: RouterAdminStub(channel).WatchEvents,
            wire.WatchEventsRequest(kind=kind, namespace=namespace, name=name),
            silence_s=WATCH_SILENCE_S,
        )
        async with aclosing(stream):
            async for event in stream:
                yield event

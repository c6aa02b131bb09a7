"""What operators and the command line ask of the routers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing

from conveyor_grpc.channel import TIMEOUT_S, LeaderChannel
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.admin_pb2_grpc import RouterAdminStub
from conveyor_grpc.wire.checkpoint_pb2 import Position

WATCH_SILENCE_S = 15.0


class RouterAdminClient:
    """Calls `RouterAdmin`: the leader, save `cluster_status`, which any router answers for
    itself.
    """

    def __init__(self, channel: LeaderChannel, *, timeout_s: float = TIMEOUT_S) -> None:
        """Use `channel`, which stays the caller's to close; `timeout_s` bounds each unary call."""
        self._channel = channel
        self._timeout_s = timeout_s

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
    ) -> wire.ApplyResponse:
        """Apply documents, all or none.

        Args:
            documents: canonical JSON, one document each, of any kinds, in any order.
            dry_run: tell what would happen, change nothing.
            expected_revision: refuse if anything was applied since this revision; 0 takes any.
            forecast: with `dry_run`, also tell what would become of what runs.
            nothing_under_way: stages and edges of an exactly-once pipeline may change in any case:
                with `dry_run`, or if it is stopped and stays so, and the caller sets it back.
            allow_reset: stages whose state or positions may be discarded, each as
                `namespace/pipeline/stage`; `*` allows all.
            renames: when restoring a checkpoint, the current ID of a stage by the document's ID.

        Returns:
            One entry per document. Refused documents are entries with problems, not exceptions.
            Routers of an older release leave the forecast out.

        Raises:
            ConflictError: the revision is no longer the expected one.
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

        A pipeline that runs drains first and is gone when its last stage has stopped; until then
        it is listed as draining. With `dry_run` nothing is deleted, and a `forecast` tells what
        would become of what runs.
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
        """Give the sidecar's work to others, or let it have some again; see `SidecarClient`."""
        from conveyor_grpc.clients.sidecar import SidecarClient  # noqa: PLC0415 - seldom needed

        reason = "it has work again" if cancel else "an operator drains it"
        sidecars = SidecarClient(self._channel, timeout_s=self._timeout_s)
        await sidecars.drain_sidecar(sidecar_id, reason, cancel=cancel)

    async def list(self, kind: str, *, namespace: str = "") -> wire.ListResponse:
        """List what there is of a kind: Pipeline, Source, Transform, Sink, Lookup,
        Service, Sidecar, Group.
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
        """List the pipelines with their statuses; routers of an older release leave these out.

        Args:
            namespace: Only those in it; all if empty.
            problems: Whether statuses have them; without them they come sooner.
            in_full_max: Of more pipelines than these the statuses have no instances and no
                positions, which takes half the time. 0: they always have them.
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
            NotFoundError: there is none; the message names the nearest.
        """
        return (await self.get_at_revision(kind, name, namespace=namespace)).resource

    async def get_at_revision(
        self, kind: str, name: str, *, namespace: str = ""
    ) -> wire.GetResponse:
        """Do the same, and tell the revision, which `apply` can expect.

        Raises:
            NotFoundError: there is none; the message names the nearest.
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
        """Return the view that one router has of the cluster: of `endpoint`, else of the
        first to answer; a `brief` one leaves out what it told each sidecar.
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
        """Return phase, assignments, counters per stage and positions of a pipeline."""
        return await self._channel.call(
            lambda channel: RouterAdminStub(channel).PipelineStatus,
            wire.PipelineStatusRequest(namespace=namespace, name=name),
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def audit(
        self, name: str, *, namespace: str = "", since_s: float | None = None
    ) -> wire.AuditResponse:
        """Return what the ledger has found on the edges of a pipeline.

        Args:
            name: of the pipeline.
            namespace: where it is; empty is the default one.
            since_s: how far back; None is as far as the leader remembers.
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
        dry_run: bool = False,
        reset_state: bool = False,
    ) -> wire.SeekResponse:
        """Have partitions of a source read on from elsewhere: by default from the beginning.

        Args:
            name: of the pipeline; one that had completed runs again.
            namespace: where it is; empty is the default one.
            stage: the source; empty is the only one.
            partitions: which; empty is all.
            offset: of one partition: the next one to read, where offsets are stable.
            position: of one partition, as its source has given it.
            dry_run: tell where they stand, change nothing.
            reset_state: also give the transforms downstream an empty state. Routers before 0.3.0
                ignore it: check `reset_state` in the response to a dry run first.

        Returns:
            Where they stood before.

        Raises:
            NotFoundError: there is no such pipeline, source or partition.
            InvalidRequestError: the position is not one of this source, or more than one is meant.
        """
        request = wire.SeekRequest(
            namespace=namespace, name=name, stage=stage, partitions=partitions, dry_run=dry_run
        )
        request.reset_state, request.knows_storage_ids = reset_state, True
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
        """Give transforms of a pipeline an empty state; source positions stay.

        Raises:
            NotFoundError: there is no such pipeline or transform.
            RefusedError: a router or sidecar runs a release that does not support it.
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
        """Have each partition of a source read on from a position that it had before.

        Args:
            name: of the pipeline.
            namespace: where it is.
            stage: the source.
            positions: as they were told; a partition whose position has none begins anew.

        Raises:
            NotFoundError: there is no such pipeline, source or partition.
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
        """Tell the leader how the checkpoints of a pipeline fare in one place.

        Raises:
            NotFoundError: there is no such pipeline.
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
        """Yield what changes from now on, and bookmarks between; any router serves it.

        Ends with an exception when the stream breaks (`FellBehindError`: read again, then watch
        again).
        """
        stream = self._channel.stream_any(
            lambda channel: RouterAdminStub(channel).WatchEvents,
            wire.WatchEventsRequest(kind=kind, namespace=namespace, name=name),
            silence_s=WATCH_SILENCE_S,
        )
        async with aclosing(stream):
            async for event in stream:
                yield event

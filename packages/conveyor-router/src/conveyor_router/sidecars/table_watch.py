"""The `WatchTable` stream of `SidecarService`.

The table is the authority on what a sidecar runs. Any router serves it from its applied state, and
sends it only when it changes. Progress messages in between carry the router's revision, so the
sidecar can tell a lagging router from a quiet cluster.

A sidecar that requests deltas gets the changes since the last message or, after a reconnect, since
the digests that it reports. Other sidecars get whole tables.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

from conveyor_grpc.errors import NotReadyError
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2
from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceServicer
from conveyor_raft.router import RouterState
from conveyor_router.control_plane import ControlPlane
from conveyor_router.identity.visibility import require_sidecar
from conveyor_router.sidecars.table_book import TableBook
from conveyor_router.sidecars.table_parts import PipelinePart

PROGRESS_INTERVAL_S = 5.0
CATCH_UP_MAX_S = 10.0
"""How long a router may lag behind a sidecar's revision before it rejects the watch."""


class TableWatchServicer(SidecarServiceServicer):
    """The part of `SidecarService` that every router serves, leader or not."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane

    async def WatchTable(  # noqa: N802
        self, request: wire.WatchTableRequest, context: Context
    ) -> AsyncIterator[wire.TableUpdate]:
        """Stream the table, its changes, and progress messages."""
        await require_sidecar(self._plane, request.sidecar_id)
        plane, tables = self._plane, self._plane.feed.tables
        applied = (await plane.node.state()).table_revision
        known = request.revision_known
        caught_up = await tables.revision.wait_above(max(known, applied) - 1, CATCH_UP_MAX_S)
        if not caught_up and tables.revision.value < known:
            raise NotReadyError(
                f"this router is behind: it has routing table revision {tables.revision.value}, "
                f"but the sidecar already has revision {known}; watch another router"
            )
        builder: _UpdateBuilder = (
            Differences(request) if request.differences else WholeTables(request)
        )
        with tables.listener(request.sidecar_id, always=not request.differences) as listener:
            woken = False
            while not tables.revision.closed:
                state = await plane.node.state()
                update = builder.update(tables.book, state)
                if update is not None and not (woken and _says_nothing(update, listener.told)):
                    plane.told_table(request.sidecar_id, update.revision)
                    tables.told(listener, update.revision)
                    yield update
                woken = await listener.wait(PROGRESS_INTERVAL_S)
        raise NotReadyError("this router is stopping; watch another router")


def _says_nothing(update: wire.TableUpdate, told: int) -> bool:
    """Return whether an update has nothing new for the sidecar."""
    news = update.HasField("table") or update.HasField("difference")
    return not news and update.revision <= told


class _UpdateBuilder(Protocol):
    """Builds one stream's updates, and tracks what it has sent."""

    def update(self, book: TableBook, state: RouterState) -> wire.TableUpdate | None:
        """Return the next update, or None if the book has not caught up with the state yet."""
        ...


class Differences:
    """Builds updates for sidecars that accept deltas."""

    def __init__(self, request: wire.WatchTableRequest) -> None:
        self._sidecar_id, self._boot_id = request.sidecar_id, request.boot_id
        self._known = {one.pipeline: one.digest for one in request.known}
        self._keeps_own = request.keeps_own
        self._told: dict[str, PipelinePart] | None = None
        self._told_boot = ""

    def update(self, book: TableBook, state: RouterState) -> wire.TableUpdate | None:
        """See `_UpdateBuilder`."""
        sidecar_id = self._sidecar_id
        boot_id = book.boots.get(sidecar_id, "")
        update = wire.TableUpdate(revision=book.revision, registered=boot_id == self._boot_id != "")
        told = {} if self._told is None else self._told
        present = {one: book.parts[one] for one in book.pipelines_of(sidecar_id)}
        difference = table_pb2.TableDifference(
            boot_id=boot_id, gone=sorted((self._known.keys() | told.keys()) - present.keys())
        )
        for pipeline_id, part in present.items():
            old = told.get(pipeline_id)
            if old is part or (old is not None and not part.differs_for(sidecar_id, old)):
                continue
            partitions = part.partitions(state, sidecar_id)
            if partitions is None:
                return None
            shared = part.surroundings(sidecar_id).since(
                None if old is None else old.surroundings(sidecar_id),
                self._known.get(pipeline_id, 0),
            )
            own_kept = self._keeps_own and old is not None and part.runs_as(sidecar_id, old)
            difference.pipelines.add(
                pipeline=pipeline_id,
                shared=shared.data,
                deflated=shared.deflated,
                own=() if own_kept else part.own_instances(sidecar_id),
                own_kept=own_kept,
                partitions=partitions,
            )
        first = self._told is None
        if first or difference.pipelines or difference.gone or boot_id != self._told_boot:
            update.difference.CopyFrom(difference)
        self._told, self._told_boot = present, boot_id
        self._known.clear()
        return update


class WholeTables:
    """Builds updates for sidecars that accept only whole tables."""

    def __init__(self, request: wire.WatchTableRequest) -> None:
        self._sidecar_id, self._boot_id = request.sidecar_id, request.boot_id
        self._told: dict[str, PipelinePart] | None = None
        self._told_boot = ""

    def update(self, book: TableBook, state: RouterState) -> wire.TableUpdate | None:
        """See `_UpdateBuilder`."""
        sidecar_id = self._sidecar_id
        boot_id = book.boots.get(sidecar_id, "")
        update = wire.TableUpdate(revision=book.revision, registered=boot_id == self._boot_id != "")
        present = {one: book.parts[one] for one in book.pipelines_of(sidecar_id)}
        if boot_id == self._told_boot and self._equal(present):
            return update
        table = table_pb2.SidecarTable(
            revision=book.revision, sidecar_id=sidecar_id, boot_id=boot_id
        )
        for part in present.values():
            partitions = part.partitions(state, sidecar_id)
            if partitions is None:
                return None
            pipeline = table.pipelines.add()
            pipeline.MergeFromString(part.whole)
            pipeline.partitions.extend(partitions)
        update.table.CopyFrom(table)
        self._told, self._told_boot = present, boot_id
        return update

    def _equal(self, present: dict[str, PipelinePart]) -> bool:
        told = self._told
        return (
            told is not None
            and told.keys() == present.keys()
            and not any(
                part is not told[one]
                and (part.differs_for(self._sidecar_id, told[one]) or part.whole != told[one].whole)
                for one, part in present.items()
            )
        )

"""The `DeadLetters` gRPC service, which the CLI and other sidecars call."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import contextmanager
from hashlib import sha256

from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_grpc.errors import ConflictError, InvalidRequestError, NotFoundError, RefusedError
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_grpc.wire.dead_letters_pb2_grpc import DeadLettersServicer as _Servicer
from conveyor_sidecar.audit_log import CallAudit
from conveyor_sidecar.dead_letters.dead_letter import DeadLetter
from conveyor_sidecar.dead_letters.edits import edited
from conveyor_sidecar.dead_letters.groups import group_of
from conveyor_sidecar.dead_letters.redelivery_requests import RedeliveryRequests
from conveyor_sidecar.dead_letters.redrive import Redrive, Release
from conveyor_sidecar.dead_letters.selection import Selection
from conveyor_sidecar.dead_letters.store import DeadLetterStore, KeptLetter
from conveyor_sidecar.errors import DeadLetterError
from conveyor_sidecar.owned_tasks import OwnedTasks
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.routing_table import RoutingTable

GROUPS_MAX = 1_000
PAGE_BYTES = 4 * 1024 * 1024
PROGRESS_INTERVAL_S = 0.5


class DeadLettersServicer(_Servicer):
    """Serves the dead letters on this sidecar's disk."""

    def __init__(
        self,
        store: DeadLetterStore,
        table: RoutingTable,
        peers: ClientPool,
        redelivery_requests: RedeliveryRequests,
        release: Release,
        *,
        on_redrive: Callable[[], None],
        sidecar_id: str,
    ) -> None:
        self._store = store
        self._table = table
        self._peers = peers
        self._redelivery_requests = redelivery_requests
        self._release = release
        self._on_redrive = on_redrive
        self._sidecar_id = sidecar_id
        self._redrives: dict[str, Redrive] = {}
        self._tasks = OwnedTasks()

    @property
    def redriving(self) -> Collection[str]:
        """The pipelines with a redrive in progress."""
        return self._redrives.keys()

    async def close(self) -> None:
        """Cancel redrives. Their sent dead letters stay marked and can be redriven again."""
        await self._tasks.close()

    async def ListGroups(  # noqa: N802
        self, request: wire.ListGroupsRequest, context: Context
    ) -> wire.ListGroupsResponse:
        """Group the selected dead letters, excluding any that arrive during the call."""
        groups: dict[str, wire.LetterGroup] = {}
        asked = request.selection
        end = self._store.next_number(asked.pipeline)
        asked.below = min(asked.below, end) if asked.HasField("below") else end
        response = wire.ListGroupsResponse(next_number=asked.below)
        with _from_disk():
            async for page, damaged in Selection(asked).of(self._store):
                response.unreadable += damaged
                for kept in page:
                    _count(groups, kept)
        found = sorted(groups.values(), key=lambda group: (-group.letters, group.group))
        response.groups.extend(found[:GROUPS_MAX])
        return response

    async def Read(  # noqa: N802
        self, request: wire.ReadLettersRequest, context: Context
    ) -> wire.ReadLettersResponse:
        """Return a page of complete dead letters."""
        response = wire.ReadLettersResponse()
        size = 0
        with _from_disk():
            async for page, _ in Selection(request.selection).of(self._store, request.from_number):
                for kept in page:
                    message = _message(kept, original=request.original)
                    size += message.ByteSize()
                    full = size > PAGE_BYTES or len(response.letters) == request.letters_max > 0
                    if response.letters and full:
                        response.next_number = kept.number
                        return response
                    response.letters.append(message)
        return response

    async def Drop(  # noqa: N802
        self, request: wire.DropLettersRequest, context: Context
    ) -> wire.DropLettersResponse:
        """Delete the selected dead letters permanently."""
        selection = Selection(request.selection)
        self._require_quiet(selection.pipeline)
        response = wire.DropLettersResponse()
        numbers: list[int] = []
        with _from_disk():
            async for page, _ in selection.of(self._store):
                numbers += [kept.number for kept in page]
                response.dropped += sum([kept.letter.rows for kept in page])
            await self._store.remove(selection.pipeline, numbers)
        return response

    async def Edit(  # noqa: N802
        self, request: wire.EditLetterRequest, context: Context
    ) -> wire.EditLetterResponse:
        """Replace the record of a dead letter, unless it has changed or may be in flight."""
        audit, pipeline = CallAudit("Edit", context), request.pipeline
        name = f"dead letter {request.number}@{self._sidecar_id} of {pipeline:.200}"

        def change(kept: KeptLetter) -> DeadLetter:
            if kept.replay:
                raise RefusedError(
                    f"an unfinished redrive may have delivered {name}, so an edit could be ignored "
                    "as a duplicate; redrive it, and edit the new dead letter if it fails again"
                )
            return edited(kept.letter, request, audit.who, time.time_ns() // 1_000_000)

        digests = f"sha256 {request.expected_sha256:.64} to {sha256(request.record).hexdigest()}"
        with audit.recorded("edit", f"{name} from {digests}"), _from_disk():
            # The store works in order, so a redrive that starts after this check reads the edit.
            self._require_quiet(pipeline)
            limits = self._table.routes.dead_letters.get(pipeline)
            kept = await self._store.edit(pipeline, request.number, change, limits=limits)
            if kept is None:
                raise NotFoundError(f"{name} does not exist; it may have been redriven or dropped")
        return wire.EditLetterResponse(letter=_message(kept))

    async def Redrive(  # noqa: N802
        self, request: wire.RedriveRequest, context: Context
    ) -> AsyncIterator[wire.RedriveProgress]:
        """Redrive the selected dead letters, or count them in a dry run."""
        if not request.replay:
            raise InvalidRequestError("a redrive requires a replay ID")
        redrive = Redrive(
            request,
            self._store,
            self._table,
            self._peers,
            self._release,
            sidecar_id=self._sidecar_id,
        )
        pipeline = request.selection.pipeline
        self._require_quiet(pipeline)
        task = self._tasks.start(redrive.run(), f"redrive of {pipeline}")
        if not request.dry_run:
            self._redrives[pipeline] = redrive
            self._on_redrive()
            task.add_done_callback(lambda _: self._over(pipeline))
        try:
            while not task.done():
                yield redrive.progress
                await asyncio.wait([task], timeout=PROGRESS_INTERVAL_S)
            yield redrive.progress
        finally:
            redrive.stop()

    async def Redeliver(  # noqa: N802
        self, request: wire.RedeliverRequest, context: Context
    ) -> wire.RedeliverResponse:
        """Deliver a dead letter to a local stage, and respond once it is acknowledged."""
        await self._redelivery_requests.take(request)
        return wire.RedeliverResponse()

    def _over(self, pipeline: str) -> None:
        del self._redrives[pipeline]
        self._on_redrive()

    def _require_quiet(self, pipeline: str) -> None:
        if pipeline in self._redrives:
            raise ConflictError(
                f"dead letters of {pipeline} are being redriven from this sidecar; wait for that "
                "to finish"
            )


@contextmanager
def _from_disk() -> Iterator[None]:
    """Convert storage errors to control-plane errors."""
    try:
        yield
    except DeadLetterError as error:
        raise RefusedError(str(error)) from error


def _count(groups: dict[str, wire.LetterGroup], kept: KeptLetter) -> None:
    letter, name = kept.letter, group_of(kept.letter)
    group = groups.get(name)
    if group is None:
        group = groups[name] = wire.LetterGroup(
            group=name, stage=letter.stage, kind=letter.kind, first_at=_timestamp(letter.at_ms)
        )
    group.letters += letter.rows
    group.sent += letter.rows if kept.replay else 0
    group.reason = letter.reason
    group.last_number = kept.number
    group.last_at.CopyFrom(_timestamp(letter.at_ms))


def _message(kept: KeptLetter, *, original: bool = False) -> wire.Letter:
    letter, edit = kept.letter, None
    if letter.unedited:
        edit = wire.LetterEdit(by=letter.edited_by, at=_timestamp(letter.edited_at_ms))
    return wire.Letter(
        number=kept.number,
        pipeline=letter.pipeline,
        stage=letter.stage,
        kind=letter.kind,
        reason=letter.reason,
        detail=letter.detail,
        group=group_of(letter),
        attempts=letter.attempts,
        at=_timestamp(letter.at_ms),
        service=letter.service,
        source_stage=letter.source_stage,
        partition=letter.partition,
        ordinal=letter.ordinal,
        lineage=letter.lineage,
        traceparent=letter.traceparent,
        record=letter.unedited if original and edit else letter.record,
        edit=edit,
        size=letter.size,
        sha256=letter.sha256,
        replay=kept.replay,
    )


def _timestamp(at_ms: int) -> Timestamp:
    stamp = Timestamp()
    stamp.FromMilliseconds(at_ms)
    return stamp

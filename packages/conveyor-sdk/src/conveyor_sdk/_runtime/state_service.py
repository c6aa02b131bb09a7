"""`conveyor.service.v1.StageState`: checkpoints read and replace state, and purges delete it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Any, TypeVar

import grpc

from conveyor_sdk.destinations.database import ANSWERS, TABLE, SqlTransaction
from conveyor_sdk.destinations.deduplication.written_records import has_handled
from conveyor_sdk.destinations.stored_stages import PurgeUnsupportedError, StageKey, stored_stages
from conveyor_sdk.errors import Busy
from conveyor_sdk.handlers.definition import Service
from conveyor_sdk.handlers.transactional.database_service import DatabaseService, noted_stage
from conveyor_sdk.handlers.transactional.database_transforms import DatabaseTransform
from conveyor_sdk.state.backends.state_table import STATE
from conveyor_sdk.state.checkpoints import changes, saved_state
from conveyor_sdk.state.checkpoints.changes import Change, UnknownMoment
from conveyor_sdk.state.checkpoints.saved_state import IncompleteState, SavedEntry
from conveyor_sdk.wire import state_pb2 as wire
from conveyor_sdk.wire import state_pb2_grpc

T = TypeVar("T")
Request = wire.ReadStateRequest | wire.WriteStateRequest | wire.MarkStateRequest
Context = grpc.aio.ServicerContext[Any, Any]
_fields = attrgetter(*SavedEntry._fields)


def add_stage_states(services: Sequence[Service], server: grpc.aio.Server) -> None:
    """Add the `StageState` service for the transforms and sinks that have a database."""
    transforms = {one.name: one for one in services if isinstance(one, DatabaseTransform)}
    with_database = [one for one in services if isinstance(one, DatabaseService)]
    servicer = StageStateServicer(transforms, with_database)
    state_pb2_grpc.add_StageStateServicer_to_server(servicer, server)


class StageStateServicer(state_pb2_grpc.StageStateServicer):
    """Serves the state of a process's stateful `transforms`, and purges for `services`."""

    def __init__(
        self, transforms: Mapping[str, DatabaseTransform], services: Sequence[DatabaseService] = ()
    ) -> None:
        self._services = services
        self._transforms = transforms
        self._running: dict[bytes, asyncio.Future[Any]] = {}
        """The transactions in progress, by serialized request."""

    async def ReadState(  # noqa: N802 - the name of the RPC
        self, request: wire.ReadStateRequest, context: Context
    ) -> wire.ReadStateResponse:
        """Return one page of entries."""
        after = SavedEntry(*_fields(request.after)) if request.HasField("after") else None
        stage = noted_stage(request)

        def read(transaction: SqlTransaction) -> wire.ReadStateResponse:
            found: Sequence[SavedEntry | Change]
            if request.since:
                found = saved_state.read_changes(transaction, stage, request.since, after)
            else:
                found = saved_state.read(transaction, stage, after)
            response = wire.ReadStateResponse(
                database=self._transforms[request.service].database_name.within(transaction),
                own_tables=self._transforms[request.service].writes_tables,
            )
            # Three times as fast as creating messages and copying them in.
            add = response.entries.add
            for name, key, start, until, value in found:
                if value is None:
                    add(name=name, key=key, start=start, gone=True)
                else:
                    add(name=name, key=key, start=start, until=until, value=value)
            return response

        return await self._done(request, context, read)

    async def WriteState(  # noqa: N802 - the name of the RPC
        self, request: wire.WriteStateRequest, context: Context
    ) -> wire.WriteStateResponse:
        """Stage entries for a restore, or replace the state with the staged entries."""
        stage = noted_stage(request)
        entries = [*map(_fields, request.entries)]

        def write(transaction: SqlTransaction) -> None:
            if entries or request.first:
                saved_state.put_aside(transaction, stage, entries, first=request.first)
            if request.HasField("total") and request.since:
                saved_state.replace_changes(transaction, stage, request.total, request.since)
            elif request.HasField("total"):
                saved_state.replace(transaction, stage, request.total, request.mark)

        await self._done(request, context, write, outlasts=not entries)
        return wire.WriteStateResponse()

    async def MarkState(  # noqa: N802 - the name of the RPC
        self, request: wire.MarkStateRequest, context: Context
    ) -> wire.MarkStateResponse:
        """Create a checkpoint mark, and delete old ones."""
        stage = noted_stage(request)

        def mark(transaction: SqlTransaction) -> wire.MarkStateResponse:
            since = None
            if request.mark and not request.moving:  # A restore also starts this way.
                transaction.fence_calls(stage)
            else:
                transaction.take_state(stage)
            if has_handled(transaction, stage, request.reached):
                return wire.MarkStateResponse(ahead=True)
            # Settle before the mark, or the pending changes would be read twice.
            if request.settle:
                transaction.settle_state()
            if request.mark:
                since = changes.mark(
                    transaction, stage, request.mark, request.known, at_rest=not request.moving
                )
            if request.forget:
                changes.forget(transaction, stage, request.forget)
            return wire.MarkStateResponse(since=since or "", noted=since is not None, patches=True)

        return await self._done(request, context, mark)

    async def PurgeState(  # noqa: N802 - the name of the RPC
        self, request: wire.PurgeStateRequest, context: Context
    ) -> wire.PurgeStateResponse:
        """List what is stored for a pipeline, or delete the data of some stages."""
        # A transform and a sink may have the same name.
        services = [one for one in self._services if one.name == request.service]
        if not services:
            await context.abort(
                grpc.StatusCode.NOT_FOUND,
                f"this process has no service {request.service!r} with a database",
            )
        asked = {StageKey(one.incarnation, one.stage) for one in request.stages}
        delete = set() if request.dry_run else asked
        response = wire.PurgeStateResponse()
        for database, service in {one.database: one for one in services}.items():
            try:
                found = await asyncio.to_thread(stored_stages, database, request.pipeline, delete)
            except PurgeUnsupportedError as error:
                response.unsupported = str(error)
                continue
            except Busy as busy:
                await context.abort(grpc.StatusCode.UNAVAILABLE, busy.reason)
            response.database += await service.database_name.said()
            for key, rows in sorted(found.items()):
                if request.dry_run or key in delete:
                    response.stages.add(
                        **key._asdict(),
                        state_entries=rows[STATE],
                        deduplication_records=rows[TABLE],
                        retained_outputs=rows[ANSWERS],
                    )
        return response

    async def _done(
        self,
        request: Request,
        context: Context,
        work: Callable[[SqlTransaction], T],
        *,
        outlasts: bool = False,
    ) -> T:
        """Run `work` in a transaction of a transform's database.

        With `outlasts`, the transaction survives the call, and a retry of the same request waits
        for it instead of starting another.
        """
        transform = self._transforms.get(request.service)
        if transform is None:
            await context.abort(
                grpc.StatusCode.NOT_FOUND,
                f"this process has no stateful transform {request.service!r}",
            )
        assert transform is not None

        def transacted() -> T:
            with transform.database.transaction() as transaction:
                assert isinstance(transaction, SqlTransaction)
                return work(transaction)

        try:
            if outlasts:
                return await self._once(request.SerializeToString(deterministic=True), transacted)
            return await asyncio.to_thread(transacted)
        except Busy as busy:
            await context.abort(grpc.StatusCode.UNAVAILABLE, busy.reason)
        except (IncompleteState, UnknownMoment) as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))
        raise AssertionError("abort has raised")

    async def _once(self, request: bytes, work: Callable[[], T]) -> T:
        running = self._running.get(request)
        if running is None:
            running = self._running[request] = asyncio.create_task(asyncio.to_thread(work))
            running.add_done_callback(lambda _: self._running.pop(request))
        found: T = await asyncio.shield(running)
        return found

"""Responds to `TraceRecord` from the engine's journal and the stored dead letters."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from conveyor_grpc.errors import InvalidRequestError
from conveyor_grpc.wire import accounts_pb2 as wire
from conveyor_grpc.wire.dead_letters_pb2 import LetterSelection
from conveyor_sidecar.core.engine import Engine
from conveyor_sidecar.core.journal.search import Query, Snapshot
from conveyor_sidecar.core.redrive_ids import unwrapped
from conveyor_sidecar.dead_letters.selection import Selection
from conveyor_sidecar.dead_letters.store import DeadLetterStore, KeptLetter
from conveyor_sidecar.errors import DeadLetterError

OFFSETS_MAX = 64
PATHS_MAX = 200_000
STEPS_MAX = 2_000
"""The limit on the journal's steps in a response, and separately on its dead letters."""
_REASON_CHARACTERS_MAX = 200


class RecordTraces:
    """Searches for records, one at a time, because a search takes CPU time from the data path.

    Args:
        engine: Returns the engine, or None before the sidecar has registered.
        store: The dead letters.
    """

    def __init__(self, engine: Callable[[], Engine | None], store: DeadLetterStore) -> None:
        self._engine = engine
        self._store = store
        self._lock = asyncio.Lock()

    async def trace(self, request: wire.TraceRecordRequest) -> wire.TraceRecordResponse:
        """Return what this sidecar knows about a record."""
        if not 0 < len(request.offsets) <= OFFSETS_MAX:
            raise InvalidRequestError(f"a trace requires 1 to {OFFSETS_MAX} offsets")
        query, letters = query_of(request), Selection(LetterSelection(pipeline=request.pipeline))
        async with self._lock:
            engine = self._engine()
            snapshot = Snapshot(query) if engine is None else engine.snapshot(query)
            now_ms = int(asyncio.get_running_loop().time() * 1000)
            response = await asyncio.to_thread(searched, snapshot, now_ms)
            end = len(response.steps) + STEPS_MAX
            try:
                async for page, damaged in letters.of(self._store):
                    response.steps.extend(filter(None, (letter_step(query, one) for one in page)))
                    response.truncated |= damaged > 0 or len(response.steps) > end
                    del response.steps[end:]
            except DeadLetterError:
                response.truncated = True
        return response


def query_of(request: wire.TraceRecordRequest) -> Query:
    """Convert a request for the engine."""
    offsets = tuple(request.offsets)
    return Query(request.pipeline, request.incarnation, request.source, request.partition, offsets)


def searched(snapshot: Snapshot, now_ms: int) -> wire.TraceRecordResponse:
    """Search a snapshot that was taken at `now_ms` on the engine's clock."""
    response, paths = wire.TraceRecordResponse(), 0
    if snapshot.reader is not None:
        response.reader.CopyFrom(wire.TracedReader(**snapshot.reader._asdict()))
    for batch in snapshot.batches():
        table = response.batches.add(
            term=batch.term, previous=batch.previous, next=batch.next
        ).table
        if batch.cut is not None:
            table.first_offset, table.rows = batch.cut.first, batch.cut.rows
            table.offsets.extend(batch.offsets)
    for step in snapshot.steps():
        paths += len(step.records)
        if paths > PATHS_MAX or len(response.steps) >= STEPS_MAX:
            response.truncated = True
            break
        response.steps.add(
            kind=step.kind,
            stage=step.stage,
            producer=step.producer,
            term=unwrapped(step.origin).term,
            offset=step.offset,
            paths=list(step.records),
            rows=list(step.records.values()) if any(step.records.values()) else (),
            is_row=step.origin.partition != snapshot.query.partition,
            redrive=step.origin.replay_id,
            age_ms=None if step.at_ms is None else max(0, now_ms - step.at_ms),
        )
    return response


def letter_step(query: Query, kept: KeptLetter) -> wire.TraceStep | None:
    """Describe a stored dead letter, if it derives from the queried record."""
    letter = kept.letter
    if (
        letter.ordinal not in query.offsets
        or not query.covers(letter.source_stage, letter.partition)
        or letter.incarnation not in (None, query.incarnation)
    ):
        return None
    return wire.TraceStep(
        kind="dead-letter",
        stage=letter.stage,
        term=letter.origin_term,
        offset=letter.ordinal,
        paths=[letter.path],
        rows=[letter.rows] if letter.rows > 1 else (),
        is_row=letter.partition != query.partition,
        age_ms=max(0, time.time_ns() // 1_000_000 - letter.at_ms),
        letter=kept.number,
        reason=letter.reason[:_REASON_CHARACTERS_MAX],
    )

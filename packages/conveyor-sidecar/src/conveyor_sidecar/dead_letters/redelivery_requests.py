"""Passes redriven dead letters to a local stage and waits for the engine's result.

A caller's timeout does not cancel the delivery. When the caller retries, it joins the delivery in
flight instead of starting another.
"""

from __future__ import annotations

import asyncio
import itertools
import zlib
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from google.protobuf.message import DecodeError

from conveyor_grpc.errors import BusyError, InvalidRequestError, NotReadyError
from conveyor_grpc.wire import dead_letters_pb2 as wire
from conveyor_sdk.carrier import record_field
from conveyor_sdk.carrier.columns import write_u32, write_u64
from conveyor_sdk.carrier.frame import RECORD_BYTES_MAX, Frame, from_records
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sidecar.core.effects import Redelivered
from conveyor_sidecar.core.events import Event, Redeliver
from conveyor_sidecar.core.redrive_ids import wrapped
from conveyor_sidecar.core.stage.bad_rows import table_rows
from conveyor_sidecar.dead_letters.dead_letter import DeadLetter
from conveyor_sidecar.routing.routing_table import RoutingTable

ORIGIN_STAGE = "dead-letters"
"""The source stage name in the origin of records that are redriven under a new ID."""
RETURNS_MAX = 1_024
RETURNS_BYTES_MAX = 64 * 1024 * 1024
"""The limit on their total size, needed because no lane's credit covers them."""


class _Return(NamedTuple):
    pipeline: str
    stage: str
    replay: str
    holder: str
    number: int


class _Open(NamedTuple):
    ended: asyncio.Future[str]
    size: int
    edited: wire.RedeliverRequest | None
    """The request, if its record has been edited."""
    origin: Origin
    offset: int


class RedeliveryRequests:
    """The redriven dead letters that are in flight in the engine."""

    def __init__(self, table: RoutingTable, post: Callable[[Event], None]) -> None:
        self._table = table
        self._post = post
        self._numbers = itertools.count(1)
        self._open: dict[_Return, _Open] = {}
        self._by_number: dict[int, _Return] = {}
        self._bytes = 0

    async def take(self, request: wire.RedeliverRequest) -> None:
        """Deliver a dead letter to its stage, and return once it is acknowledged.

        Raises:
            NotReadyError: It was not acknowledged, and may be resent to any instance.
            BusyError: Too many redriven records are in flight.
            InvalidRequestError: The request is invalid.
        """
        if not request.record or not request.replay:
            raise InvalidRequestError("a redelivery requires a record and a replay ID")
        if len(request.record) > RECORD_BYTES_MAX:
            raise InvalidRequestError(
                f"the record has {len(request.record)} bytes; the limit is {RECORD_BYTES_MAX}"
            )
        letter = _Return(
            request.pipeline, request.stage, request.replay, request.holder, request.number
        )
        found = self._open.get(letter) or self._begin(letter, request)
        reason = await asyncio.shield(found.ended)
        if reason:
            raise NotReadyError(f"{request.stage}: {reason}")

    def finish(self, effect: Redelivered) -> None:
        """Complete a request with the engine's result."""
        letter = self._by_number.pop(effect.request_id)
        found = self._open.pop(letter)
        self._bytes -= found.size
        found.ended.set_result(effect.reason)

    def with_originals(self, frame: Frame, letters: list[DeadLetter]) -> list[DeadLetter]:
        """Add the original record to each of a frame's dead letters that is a failed edit."""
        edits = {(one.origin, one.offset): one.edited for one in self._open.values() if one.edited}
        letters = list(letters)
        for place, index in enumerate(frame.origin_indexes if edits else ()):
            letter = letters[place]
            request = edits.get((frame.origins[index], letter.ordinal))
            if request is not None and _marked(request.record) == letter.record:
                letters[place] = replace(
                    letter,
                    unedited=request.unedited_record,
                    edited_by=request.edit.by,
                    edited_at_ms=request.edit.at.ToMilliseconds(),
                )
        return letters

    def _begin(self, letter: _Return, request: wire.RedeliverRequest) -> _Open:
        if letter.pipeline not in self._table.routes.table.pipelines:
            raise NotReadyError(f"this sidecar runs no stage of {letter.pipeline}")
        size = len(request.record) + len(request.unedited_record)
        if len(self._open) >= RETURNS_MAX or self._bytes + size > RETURNS_BYTES_MAX:
            raise BusyError(
                f"cannot accept another redriven record: {len(self._open)} ({self._bytes} bytes) "
                "are already in flight on this sidecar; retry when they are acknowledged"
            )
        self._bytes += size
        number = next(self._numbers)
        self._by_number[number] = letter
        event = self._event(number, request)
        found = self._open[letter] = _Open(
            asyncio.get_running_loop().create_future(),
            size,
            request if request.unedited_record else None,
            event.frame.origins[0],
            event.frame.offsets[0],
        )
        self._post(event)
        return found

    def _event(self, number: int, request: wire.RedeliverRequest) -> Redeliver:
        """Give the record its original ID if that is still valid, and a new one otherwise."""
        pipeline, original = request.pipeline, request.original
        facts = self._table.routes.stages.get((pipeline, request.stage))
        if request.HasField("original") and facts and facts.incarnation == original.incarnation:
            source = Origin(pipeline, original.source_stage, original.partition, term=original.term)
            origin = wrapped(source, _replay_id(request.replay, request.holder, request.number))
            offset, path, ended_below = original.offset, original.path, 0
        else:
            origin = Origin(pipeline, ORIGIN_STAGE, request.holder, _replay_id(request.replay))
            offset, path, ended_below = request.number, 0, request.ended_below
        body = record_field(_marked(request.record))
        frame = from_records(
            body, write_u32([len(body)]), origin, [offset], traceparent=request.traceparent
        )
        if path:
            frame = replace(frame, paths_column=write_u64([path]))
        if (table := table_rows(request.record)).total:
            frame = replace(frame, rows_column=write_u32([max(1, table.remaining)]))
        return Redeliver(number, pipeline, request.stage, frame, ended_below)


def _marked(record: bytes) -> bytes:
    """Mark a change record as redriven, so that its sink knows that it is out of order."""
    try:
        headers = Record.FromString(record).headers
    except DecodeError:
        return record
    if "conveyor-op" not in headers or "conveyor-redriven" in headers:
        return record
    marked = record + Record(headers={"conveyor-redriven": "true"}).SerializeToString()
    return marked if len(marked) <= RECORD_BYTES_MAX else record


def _replay_id(*names: object) -> int:
    """Return an odd number, because 0 denotes live records."""
    return zlib.crc32(" ".join(map(str, names)).encode()) | 1

"""The `Taps` service: streams samples of the records that local services receive.

Without an open tap, the cost per call is one check of an empty set. Decoding records takes CPU time
from the data path, so a tap samples at most `SHOWN_PER_S` records per second, from the start of
each call. A tap stops sampling while its client does not read. A table counts as its rows, and is
sent whole. If the filter reads a field that differs between rows, the client applies it to them.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator
from itertools import accumulate

from conveyor_grpc.errors import BusyError, InternalError, InvalidRequestError
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import taps_pb2 as wire
from conveyor_grpc.wire.taps_pb2_grpc import TapsServicer
from conveyor_registry.model import PredicateError, parse_predicate
from conveyor_sdk.wire import closed_pb2
from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.routing.services.record_inspector import event_time_ms
from conveyor_sidecar.routing.table_outputs import PER_ROW

_log = logging.getLogger(__name__)

SERVICE = "conveyor.control.v1.Taps"
TAPS_MAX = 8
SHOWN_PER_S = 500
WAITING_BYTES_MAX = 4 * 1024 * 1024
TOGETHER_S = 0.1
"""Records sampled within this interval are sent in one message."""
SAYS_NOTHING_S = 1.0
"""The interval at which counts are sent while no record is sampled."""


class _Tap:
    """The filter and the pending samples of one client."""

    def __init__(self, asked: wire.TapRequest) -> None:
        try:
            predicate = parse_predicate(asked.filter) if asked.filter else None
        except PredicateError as error:
            raise InvalidRequestError(f"invalid filter: {error}") from error
        self._matches = None if predicate is None else predicate.matches
        self._is_per_row = predicate is not None and not PER_ROW.isdisjoint(predicate.fields)
        self._pipeline = asked.pipeline
        self._stages = frozenset(asked.stages)
        self._next = wire.TappedRecords()
        self._bytes = 0
        self._left, self._counted_s = SHOWN_PER_S, time.monotonic()
        self.seen = asyncio.Event()
        self.failed = False

    def look(self, call: CallService) -> None:
        """Sample the records of a call, up to the rate limit."""
        pipeline, stage, _ = call.instance
        if pipeline != self._pipeline or (self._stages and stage not in self._stages):
            return
        frame = call.frame
        self._next.passed += frame.rows
        count = min(frame.count, self._allowed())
        if not count or self._bytes > WAITING_BYTES_MAX:
            return
        if frame.rows_column:
            totals = accumulate([rows or 1 for rows in frame.table_rows[: count - 1]])
            count = 1 + sum([total < self._left for total in totals])
        sample = frame.select(range(count))
        self._left = max(0, self._left - sample.rows)
        body = sample.body
        self._bytes += len(body)
        self._next.looked_at += sample.rows
        for record in closed_pb2.RecordRun.FromString(body).records:
            matches = None if self._is_per_row and record.HasField("table") else self._matches
            if matches and not matches(
                record.key, record.type, event_time_ms(record), record.headers
            ):
                continue
            shown = self._next.records.add(stage=stage, attempt=call.attempt, record=record)
            shown.at.GetCurrentTime()
            self.seen.set()

    def take(self) -> wire.TappedRecords:
        """Return and clear the pending samples."""
        taken, self._next = self._next, wire.TappedRecords()
        self._bytes = 0
        self.seen.clear()
        return taken

    def _allowed(self) -> int:
        now_s = time.monotonic()
        if now_s - self._counted_s >= 1:
            self._left, self._counted_s = SHOWN_PER_S, now_s
        return self._left


class RecordTaps(TapsServicer):
    """The open taps. Must be used from the sidecar's event loop."""

    def __init__(self) -> None:
        self._taps: set[_Tap] = set()

    def look(self, call: CallService) -> None:
        """Offer a call that is about to start to each open tap."""
        if not self._taps:
            return
        for tap in tuple(self._taps):
            try:
                tap.look(call)
            except Exception:  # A failing tap must not affect delivery.
                _log.exception("closing the tap on %s after an error", "/".join(call.instance[:2]))
                self._taps.discard(tap)
                tap.failed = True
                tap.seen.set()

    async def Tap(  # noqa: N802
        self, request: wire.TapRequest, context: Context
    ) -> AsyncIterator[wire.TappedRecords]:
        """Stream sampled records until the client cancels."""
        if not request.pipeline:
            raise InvalidRequestError("a pipeline is required, as namespace/name")
        if len(self._taps) >= TAPS_MAX:
            raise BusyError(
                f"this sidecar already has the maximum of {TAPS_MAX} open taps", retry_after_s=5
            )
        tap = _Tap(request)
        self._taps.add(tap)
        try:
            while not tap.failed:
                yield tap.take()  # The first message confirms that the tap is active.
                await asyncio.sleep(TOGETHER_S)
                try:
                    async with asyncio.timeout(SAYS_NOTHING_S):
                        await tap.seen.wait()
                except TimeoutError:
                    pass
        finally:
            self._taps.discard(tap)
        raise InternalError("cannot sample a record; see the sidecar's log")

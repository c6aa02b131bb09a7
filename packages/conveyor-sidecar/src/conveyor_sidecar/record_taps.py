"""The `Taps` service: streams samples of the records that local services receive.

Without an open tap, the cost per call is one check of an empty set. Decoding records takes CPU time
from the data path, so a tap samples at most `SHOWN_PER_S` records per second, from the start of
each call. A tap stops sampling while its client does not read. A table counts as its rows, and is
sent whole. If the filter reads a field that differs between rows, the client applies it to them.

The audit log gets the offsets of the records that a tap sends, never their content or the filter.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from itertools import accumulate

from conveyor_grpc.errors import BusyError, InternalError, InvalidRequestError
from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import taps_pb2 as wire
from conveyor_grpc.wire.taps_pb2_grpc import TapsServicer
from conveyor_registry.model import PredicateError, parse_predicate
from conveyor_registry.model.table_edges import PER_ROW
from conveyor_sdk.carrier.columns import neighbour_runs, write_u64
from conveyor_sdk.carrier.edge_selection import event_time_ms
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.wire import closed_pb2
from conveyor_sidecar.audit_log import CallAudit
from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.redrive_ids import unwrapped

_log = logging.getLogger(__name__)

SERVICE = "conveyor.control.v1.Taps"
TAPS_MAX = 8
SHOWN_PER_S = 500
WAITING_BYTES_MAX = 4 * 1024 * 1024
TOGETHER_S = 0.1
"""Records sampled within this interval are sent in one message."""
SAYS_NOTHING_S = 1.0
"""The interval at which counts are sent while no record is sampled."""
AUDIT_INTERVAL_S = 5.0
_RANGES_PER_LINE = 16


class _SentRecords:
    """Collects the records that a tap sends, and audits them at intervals."""

    def __init__(self, audit: CallAudit) -> None:
        self._audit = audit
        self._offsets: defaultdict[tuple[str, Origin], set[int]] = defaultdict(set)
        self._due_s = 0.0

    def add(self, records: list[tuple[str, Origin, int]]) -> None:
        """Add records, each as its stage, origin and offset."""
        for stage, origin, offset in records:
            self._offsets[stage, unwrapped(origin)].add(offset)
        if self._offsets and time.monotonic() >= self._due_s:
            self.flush()

    def flush(self) -> None:
        """Audit the collected records."""
        for (stage, origin), offsets in self._offsets.items():
            runs = zip(*neighbour_runs(write_u64(sorted(offsets))), strict=True)
            ranges = [
                f"{first}-{end - 1}" if end > first + 1 else str(first) for first, end in runs
            ]
            for start in range(0, len(ranges), _RANGES_PER_LINE):
                listed = ",".join(ranges[start : start + _RANGES_PER_LINE])
                source = f"{origin.stage}/{origin.partition}"
                self._audit.log("tap", f"{origin.pipeline}/{stage}, offsets {listed} of {source}")
        self._offsets.clear()
        self._due_s = time.monotonic() + AUDIT_INTERVAL_S


class _Tap:
    """The filter and the pending samples of one client."""

    def __init__(self, asked: wire.TapRequest, sent: _SentRecords) -> None:
        try:
            predicate = parse_predicate(asked.filter) if asked.filter else None
        except PredicateError as error:
            raise InvalidRequestError(f"invalid filter: {error}") from error
        self._matches = None if predicate is None else predicate.matches
        self._is_per_row = predicate is not None and not PER_ROW.isdisjoint(predicate.fields)
        self._pipeline = asked.pipeline
        self._sent = sent
        self._sampled: list[tuple[str, Origin, int]] = []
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
        records = closed_pb2.RecordRun.FromString(body).records
        for record, index, offset in zip(
            records, sample.origin_indexes, sample.offsets, strict=True
        ):
            matches = None if self._is_per_row and record.HasField("table") else self._matches
            if matches and not matches(
                record.key, record.type, event_time_ms(record), record.headers
            ):
                continue
            shown = self._next.records.add(stage=stage, attempt=call.attempt, record=record)
            shown.at.GetCurrentTime()
            shown.partition, shown.offset = sample.origins[index].partition, offset
            self._sampled.append((stage, sample.origins[index], offset))
            self.seen.set()

    def take(self) -> wire.TappedRecords:
        """Return and clear the pending samples."""
        taken, self._next = self._next, wire.TappedRecords()
        self._bytes = 0
        self.seen.clear()
        self._sent.add(self._sampled)
        self._sampled.clear()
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
        audit = CallAudit("Tap", context)
        sent = _SentRecords(audit)
        tap = _Tap(request, sent)
        stages = ", ".join(request.stages) or "all stages"
        audit.log("open a tap on", f"{request.pipeline} ({stages})")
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
            sent.flush()
        raise InternalError("cannot sample a record; see the sidecar's log")

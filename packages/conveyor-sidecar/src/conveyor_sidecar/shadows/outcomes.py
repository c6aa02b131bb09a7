"""Finds the records whose two outcomes are not identical, without decoding any payload.

`conveyor compare` decodes the mismatches, so a sidecar needs neither the time nor pyarrow for that.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_sdk.carrier.lineage import lineage
from conveyor_sdk.wire import record_pb2
from conveyor_sdk.wire.transform_pb2 import TransformRequest, TransformResponse
from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    Failure,
    FailureKind,
)
from conveyor_sidecar.core.redrive_ids import service_frame

_RECORD_FAULTS = (CallFailureKind.ERROR, CallFailureKind.DEADLINE, CallFailureKind.GARBAGE)
_KINDS = {
    FailureKind.RETRY: record_pb2.FAILURE_KIND_RETRY,
    FailureKind.REJECT: record_pb2.FAILURE_KIND_REJECT,
    FailureKind.ROWS: record_pb2.FAILURE_KIND_ROWS,
}


class StableCall(NamedTuple):
    """A completed call to the stable version, and the indexes of the records to compare."""

    call: CallService
    result: CallFinished
    indexes: Sequence[int]


def settled(
    call: CallService, result: CallFinished | CallFailed, attempts: int, *, is_canary: bool
) -> StableCall:
    """Select the records that will not be retried, so that each is compared once."""
    frame, last = call.frame, call.attempt >= attempts and not is_canary
    if isinstance(result, CallFailed):
        failure = Failure(0, FailureKind.RETRY, result.reason)
        final = last and frame.count == 1 and result.kind in _RECORD_FAULTS
        return StableCall(call, CallFinished(call.call_id, None, (failure,)), range(final))

    def is_final(failure: Failure) -> bool:
        if failure.kind is FailureKind.RETRY:
            return last and not (failure.shared and frame.count > 1)
        if failure.kind is FailureKind.ROWS:
            return len(failure.rows) >= frame.rows_at([failure.index])
        return failure.kind is FailureKind.REJECT

    indexes: Sequence[int] = range(frame.count)
    if retried := {one.index for one in result.failures if is_canary or not is_final(one)}:
        indexes = [index for index in indexes if index not in retried]
    return StableCall(call, result, indexes)


class Expectation:
    """The stable version's outcomes for some records.

    Attributes:
        copies: The records for the shadow, including rows that the stable version rejected.
        rows: Their number, with each table counted as its rows.
    """

    def __init__(self, stable: StableCall) -> None:
        call, result, self._indexes = stable
        self._frame = frame = service_frame(call).select(self._indexes)
        self.copies = TransformRequest.FromString(frame.body)
        self.copies.lineage = frame.lineage()
        self.rows = frame.rows
        self._response = response = TransformResponse()
        if result.outputs is not None:
            response.MergeFromString(result.outputs.body)
            response.parents.extend(result.outputs.parents)
            response.routes.extend(result.outputs.routes)
        for one in result.failures:
            if one.kind in _KINDS:
                rows = [{"row": bad.row} for bad in one.rows]
                kind = _KINDS[one.kind]
                response.failures.add(index=one.index, kind=kind, reason=one.reason, rows=rows)
        self._is_whole = frame.count == call.frame.count
        if frame.rows_column:
            self.rows = sum([record.table.rows or 1 for record in self.copies.records])
            for index, record in zip(self._indexes, self.copies.records, strict=True):
                if rows := [{"row": row} for row in record.skipped_rows]:
                    response.failures.add(index=index, kind=_KINDS[FailureKind.ROWS], rows=rows)
                    record.ClearField("skipped_rows")

    def check(self, response: TransformResponse) -> Iterator[wire.Mismatch | None]:
        """Yield each mismatch, and None for other records that took time to examine."""
        if self._is_whole and response == self._response:
            return
        ours, theirs, frame = _ByInput(self._response), _ByInput(response), self._frame
        places = zip(self._indexes, frame.origin_indexes, frame.offsets, frame.paths, strict=True)
        for place, (index, origin_index, offset, path) in enumerate(places):
            stable, shadow = ours.outcome(index), theirs.outcome(place)
            if stable == shadow:
                yield None
                continue
            origin = frame.origins[origin_index]
            yield wire.Mismatch(
                record_id=lineage(origin, offset, path),
                source=origin.stage,
                partition=origin.partition,
                offset=offset,
                rows=self.copies.records[place].table.rows,
                stable=stable,
                shadow=shadow,
            )


class _ByInput:
    """A response, indexed by input record."""

    def __init__(self, response: TransformResponse) -> None:
        self._records = response.records
        self._routes = response.routes or [""] * len(response.records)
        self._outputs: defaultdict[int, list[int]] = defaultdict(list)
        self._failures: defaultdict[int, list[record_pb2.Failure]] = defaultdict(list)
        for place, parent in enumerate(response.parents):
            self._outputs[parent].append(place)
        for failure in response.failures:
            self._failures[failure.index].append(failure)

    def outcome(self, index: int) -> wire.ShadowOutcome:
        places = self._outputs.get(index, ())
        found = wire.ShadowOutcome(
            outputs=[self._records[place] for place in places],
            # The stack trace in a dead-letter route differs between any two versions.
            routes=[self._routes[place].partition("\n")[0] for place in places],
        )
        for failure in self._failures.get(index, ()):
            if failure.kind == record_pb2.FAILURE_KIND_ROWS:
                rows = {*found.rejected_rows, *[one.row for one in failure.rows]}
                found.rejected_rows[:] = sorted(rows)
            else:
                found.error = failure.reason
                found.rejected = failure.kind == record_pb2.FAILURE_KIND_REJECT
        return found

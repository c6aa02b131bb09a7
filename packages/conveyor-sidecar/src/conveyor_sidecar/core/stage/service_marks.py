"""Tells a transactional service which deduplication records it may delete.

Marks are sent with the next call. If no records follow, a call without records delivers them: after
a second, or immediately for a partition's last mark. Delivery is best effort, because a lost mark
only leaves some rows behind.

A service that does not declare `commit_marks` gets an offset below which it ignores all records.
That offset is also the committed one. If the service ignored a replayed record whose first delivery
was dead-lettered, the source would treat the record as complete, and its redrive would be ignored.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Protocol

from conveyor_sdk.carrier.frame import Frame, from_records
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.effects import CallService, CancelCall
from conveyor_sidecar.core.events import CallFailed, CallFinished, ServiceUp
from conveyor_sidecar.core.lanes.latest_marks import LatestMarks
from conveyor_sidecar.core.lanes.mark_barrier import Barrier
from conveyor_sidecar.core.lanes.stable_marks import StableMarks
from conveyor_sidecar.core.redrive_ids import unwrapped
from conveyor_sidecar.core.table import InstanceKey, Stage
from conveyor_sidecar.core.timers import Timer

IDLE_MS = 1_000
"""How long a mark waits for a call with records."""
OTHER_MARKS_MAX = 1_024
"""The maximum number of marks in a call for partitions that have no record in it."""


class MarksOwner(Protocol):
    """The instance whose service gets the marks (`runner.Runner`)."""

    key: InstanceKey
    term: int
    service_id: str
    stage: Stage
    service: ServiceUp | None

    @property
    def watermark_us(self) -> int | None:
        """See `effects.CallService.watermark_us`."""
        ...

    def settle(self) -> None:
        """See `callbacks.Part`."""
        ...


class ServiceMarks:
    """The marks of one instance.

    Attributes:
        stable: The marks for origins without commit marks: dead letters that are redriven under new
            IDs, and sources whose sidecar is of release 0.2.0 or earlier.
    """

    def __init__(self, context: EngineContext, owner: MarksOwner) -> None:
        self.stable = StableMarks()
        self._context = context
        self._owner = owner
        self._latest = LatestMarks()
        self._before_seek = LatestMarks()  # The cuts of tables that a seek has left in flight.
        self._pending: dict[Origin, CommitMark] = {}
        self._in_calls: dict[int, tuple[int, Sequence[CommitMark]]] = {}
        self._barriers: list[Barrier] = []
        self._is_due = False
        self._timer: Timer | None = None
        self._own_call: int | None = None

    @property
    def is_busy(self) -> bool:
        """Whether a graceful stop should wait for a call without records."""
        return self._own_call is not None

    def update(self, mark: CommitMark) -> None:
        """Accept a mark from upstream."""
        known = self._latest.of_partition(mark.origin)
        if known is not None and known.cuts and known.origin.term < mark.origin.term:
            self._before_seek.update(known._replace(committed=0, complete=()))
        latest = self._latest.update(mark)
        if latest is not None and latest.committed:
            self._pending[latest.origin] = latest
            self._is_due |= latest.is_last
            self._context.touch(self._owner)

    def hold(self, barrier: Barrier) -> None:
        """Deliver the pending marks now, and hold a barrier until that is done or has failed."""
        service = self._owner.service
        if self._pending and service is not None and service.commit_marks:
            barrier.hold()
            self._barriers.append(barrier)
            self._is_due = True
            self._context.touch(self._owner)

    def below(self, origins: Sequence[Origin]) -> Sequence[int]:
        """See `effects.CallService.stable`."""
        service = self._owner.service
        if service is None or not service.transactional:
            return ()
        marks = map(self._latest.of, origins)
        return [
            stable if mark is None else 0 if service.commit_marks else mark.committed
            for mark, stable in zip(marks, self.stable.below(origins), strict=True)
        ]

    def follow_commits(self, origins: Sequence[Origin]) -> bool:
        """Return whether services get only committed offsets for these origins."""
        return all(one.replay_id or self._latest.of_partition(one) for one in origins)

    def for_call(self, call_id: int, frame: Frame) -> Sequence[CommitMark] | None:
        """See `effects.CallService.commit_marks`; `answered` must follow if the call succeeds."""
        service = self._owner.service
        if service is None or not service.commit_marks:
            return None
        marks = dict(islice(self._pending.items(), OTHER_MARKS_MAX))
        for origin in frame.origins:
            # A mark of a newer term tells the service that the record's own term has ended.
            if (mark := self._latest.of_partition(unwrapped(origin))) is None:
                continue
            if (earlier := self._before_seek.of(origin)) is not None:
                marks.setdefault(origin, earlier)
            if mark.origin in self._pending:
                marks[mark.origin] = self._pending[mark.origin]
            elif mark.replays_from is not None or mark.cuts or earlier:
                marks[mark.origin] = mark._replace(committed=0, complete=())
        callers = self._context.callers
        self._in_calls = {one: sent for one, sent in self._in_calls.items() if one in callers}
        self._in_calls[call_id] = frame.count, list(marks.values())
        return list(marks.values())

    def answered(self, event: CallFinished) -> None:
        """Confirm a call's marks, unless all its records failed and it may have rolled back."""
        count, marks = self._in_calls.pop(event.call_id, (0, ()))
        if count and len(event.failures) == count:
            return
        for mark in marks:
            if self._pending.get(mark.origin) is mark:
                del self._pending[mark.origin]
        if not self._pending:
            self._release_barriers()
        if marks and self._own_call is None:
            self._stop_timer()

    def settle(self) -> None:
        """Deliver pending marks if they are due. The caller has no call in flight."""
        service = self._owner.service
        if not self._pending:
            self._is_due = False
        elif service is None or not service.commit_marks or self._own_call is not None:
            return
        elif self._is_due:
            self._call()
        elif self._timer is None:
            self._timer = self._context.timers.at(self._context.now_ms + IDLE_MS, self._time_is_up)

    def close(self) -> None:
        """Stop, because the instance is gone. A call in flight is left to finish."""
        self._end_call()

    def finished(self, event: CallFinished) -> None:
        """See `callbacks.Caller`."""
        self.answered(event)
        self._end_call()
        self._context.touch(self._owner)

    def failed(self, event: CallFailed | None = None) -> None:
        """See `callbacks.Caller`; the marks are retried after `IDLE_MS`."""
        self._is_due = False
        self._release_barriers()
        self._end_call()
        self._context.touch(self._owner)

    def _call(self) -> None:
        context, owner = self._context, self._owner
        call_id = self._own_call = next(context.numbers)
        frame = from_records(b"", b"", next(iter(self._pending)), [])
        timeout_ms = owner.stage.timeout_ms
        context.callers[call_id] = self
        self._stop_timer()
        self._timer = context.timers.at(context.now_ms + timeout_ms, self._time_is_up)
        context.emit(
            CallService(
                call_id,
                owner.key,
                owner.term,
                owner.service_id,
                owner.stage.kind,
                frame,
                attempt=1,
                timeout_ms=timeout_ms,
                config=owner.stage.config,
                watermark_us=owner.watermark_us,
                deadline_ms=timeout_ms,
                commit_marks=self.for_call(call_id, frame),
            )
        )

    def _time_is_up(self) -> None:
        self._timer = None
        if self._own_call is not None:
            self._context.emit(CancelCall(self._own_call))
            self.failed()
        else:
            self._is_due = True
            self._context.touch(self._owner)

    def _end_call(self) -> None:
        if self._own_call is not None:
            del self._context.callers[self._own_call]
            self._own_call = None
        self._stop_timer()

    def _release_barriers(self) -> None:
        while self._barriers:
            self._barriers.pop().release()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

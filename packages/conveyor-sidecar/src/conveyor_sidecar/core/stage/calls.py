"""Schedules an instance's calls to its local service, and handles their failures.

New records wait in `key_order_queue`, which merges them up to the limits of a call and preserves
any order. Records that have failed are not merged with others, so that their attempt counts stay
meaningful and one bad record cannot fail others again. At most `concurrency_max` calls are in
flight, each as large as the service can process in time (`call_pace`). While the service is busy, a
partial call waits for more records until another call ends or `EngineContext.linger_ms` has passed
since the last one started. A full call waits in the same way while the call size is still growing.

The engine enforces its own deadline on each call, so that a service that never responds cannot hold
records forever. A call with several records gets more time than the stage's timeout, because
cancelling it would repeat whatever the service has already processed.

Records that a service held when it crashed are retried in isolation until it is known whether one
of them was the cause (`service_process`). That record never reaches a service of this stage again
(`quarantine`).

A table with bad rows is redelivered without them once they are stored (`bad_rows`).

A canary neither dead-letters nor quarantines what it fails. It returns those records for a stable
instance. If it cannot, it retries them until it can, or until its trial has a verdict.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.requests import OVERTIME
from conveyor_sidecar.core.account.busy_time import BusyTime
from conveyor_sidecar.core.callbacks import Caller
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.effects import CallService, CancelCall
from conveyor_sidecar.core.events import CallFailureKind, Failure, FailureKind, ServiceUp
from conveyor_sidecar.core.lanes.ack_tracking import (
    TrackedFrame,
    cut_to_fit,
    cut_tracked,
    set_apart,
    split_tracked,
)
from conveyor_sidecar.core.lanes.partial_acks import apart
from conveyor_sidecar.core.limits.throttle import Throttle
from conveyor_sidecar.core.protection.breaker import Breaker, BreakerOwner
from conveyor_sidecar.core.protection.retry_budget import RetryBudget
from conveyor_sidecar.core.protection.waiting_records import WaitingRecords
from conveyor_sidecar.core.stage.bad_rows import has_skipped_rows, without_rows
from conveyor_sidecar.core.stage.call_pace import CallPace, late_reason
from conveyor_sidecar.core.stage.call_size import CallSize
from conveyor_sidecar.core.stage.canary_meter import CanaryMeter
from conveyor_sidecar.core.stage.dead_letters import DeadLetterOwner, PendingDeadLetters
from conveyor_sidecar.core.stage.end_of_input import asks_on
from conveyor_sidecar.core.stage.key_order_queue import KeyOrderQueue
from conveyor_sidecar.core.stage.nacks import Nacks
from conveyor_sidecar.core.stage.recent_failures import RecentFailures
from conveyor_sidecar.core.stage.retry import (
    COUNTED,
    backoff_ms,
    fails_records,
    parts_after_failure,
)
from conveyor_sidecar.core.stage.service_marks import ServiceMarks
from conveyor_sidecar.core.stage.service_process import Process, verdict
from conveyor_sidecar.core.table import Stage
from conveyor_sidecar.core.timers import Timer

_ENOUGH_CALLS = 2
"""With one call running and the next one queued, a service never waits for the sidecar."""

_WITH_REST = 1.25
"""A call may exceed its share by this factor, to avoid splitting a frame for a small remainder."""


class CallOwner(Caller, DeadLetterOwner, BreakerOwner, Protocol):
    """The instance that makes the calls (`runner.Runner`)."""

    stage: Stage
    marks: ServiceMarks
    nacks: Nacks
    alone: bool
    """Whether the stage has no other instance."""
    is_canary: bool

    @property
    def watermark_us(self) -> int | None:
        """See `effects.CallService.watermark_us`."""
        ...

    def settle(self) -> None:
        """See `callbacks.Part`."""
        ...

    def discard(self, tracked: TrackedFrame) -> bool:
        """Return whether these records need no further processing."""
        ...


@dataclass(slots=True)
class OpenCall:
    """A call in flight."""

    tracked: TrackedFrame
    deadline: Timer
    since_ms: int
    process: Process


class Calls:
    """The queued records and the calls in flight of one instance.

    Args:
        context: The engine's context.
        letters: Receives the records that are dead-lettered.
        owner: The instance.

    Attributes:
        records: The number of records that are queued or in a call.
        rows: The number of their rows.
    """

    def __init__(
        self, context: EngineContext, letters: PendingDeadLetters, owner: CallOwner
    ) -> None:
        self._context = context
        self._letters = letters
        self._owner = owner
        self._turns = KeyOrderQueue(lambda: context.touch(owner), self._discard)
        self._again: deque[TrackedFrame] = deque()
        self._delayed: dict[Timer, TrackedFrame] = {}
        self._storing: dict[TrackedFrame, None] = {}
        """The tables that wait for the dead letters of their bad rows."""
        self._open: dict[int, OpenCall] = {}
        self._process: Process | None = None
        self._size = CallSize()
        self._busy = BusyTime(context.counters(owner.key))
        self.recent_failures = RecentFailures()
        self._pace = CallPace(context.options.first_call_records, owner.stage.timeout_ms)
        self._service = ServiceUp(owner.service_id)
        self._began_ms = 0
        self._stalled_ms: int | None = None
        self._linger: Timer | None = None
        self.throttle: Throttle | None = None
        self.meter: CanaryMeter | None = None
        self.records = self.rows = 0
        waiting = WaitingRecords(self._turns, self._again, self._give_back)
        self.breaker = Breaker(context, owner, waiting)
        self.retry_budget: RetryBudget | None = None

    @property
    def open(self) -> int:
        """The number of calls in flight."""
        return len(self._open)

    @property
    def since_ms(self) -> int | None:
        """When the oldest call in flight started."""
        return min([call.since_ms for call in self._open.values()], default=None)

    @property
    def stalled_since_ms(self) -> int | None:
        """Since when calls have made no progress, across timeouts and retries."""
        return self._stalled_ms if self.records else None

    @property
    def queued(self) -> int:
        """The number of records that are neither in a call nor waiting for a retry."""
        return sum([one.frame.count for one in (*self._turns.tracked_frames, *self._again)])

    @property
    def put_off(self) -> int:
        """The number of rows waiting for a retry."""
        if self.breaker.blocks:
            return self.rows
        return sum([tracked.frame.rows for tracked in self._delayed.values()])

    @property
    def empty(self) -> bool:
        """Whether no records are queued or in a call."""
        waiting = self._turns.tracked_frames or self._again or self._delayed or self._storing
        return not (waiting or self._open)

    def held(self) -> Iterator[tuple[str, Frame]]:
        """Yield the records that are queued or in a call, with their state."""
        for state, tracked_frames in (
            ("queued", self._turns.tracked_frames),
            ("in-call", [call.tracked for call in self._open.values()]),
            ("retrying", [*self._again, *self._delayed.values(), *self._storing]),
        ):
            yield from ((state, tracked.frame) for tracked in tracked_frames)

    def account_busy_time(self) -> None:
        """Bring the stage's busy time up to date, for calls that are still in flight."""
        self._busy.change(self._context.now_ms, 0, self._service.concurrency_max)

    def holds_tables_for(self, service: ServiceUp) -> bool:
        """Return whether the next call has tables, which this service does not accept."""
        return not service.accepts_tables and any(one.frame.rows_column for one in self._again)

    @property
    def within_reach(self) -> int:
        """How many records should be held here so that the service is never idle."""
        calls = max(2, self._service.concurrency_max)
        wanted = calls * min(self._pace.records, self._owner.stage.batch.records)
        return wanted if self.throttle is None else self.throttle.reach(wanted, calls)

    def add(self, tracked: TrackedFrame) -> None:
        """Queue records for their first delivery."""
        if not self.records:
            self._stalled_ms = None
        self._count(tracked.frame, 1)
        if self.breaker.outage is not None:
            self.breaker.arrived(tracked)
        for part in set_apart(
            tracked, self._context.suspects.among(self._owner.key, tracked.frame)
        ):
            self._turns.add(part)
        self._context.touch(self._owner)

    def requeue(self, change: Callable[[TrackedFrame], Frame]) -> None:
        """Change the records that wait for their first delivery, and keep their order."""
        waiting = self._turns.tracked_frames
        self._turns.clear()
        for tracked in waiting:
            self._count(tracked.frame, -1)
            tracked.frame = change(tracked)
            self.add(tracked)

    def start(self, service: ServiceUp) -> None:
        """Start as many calls as the service accepts."""
        process = self._context.process(service.process or service.service_id)
        if self._process is None:
            self._pace = process.take_pace(self._owner.key) or self._pace
        self._process = process
        concurrency = max(1, service.concurrency_max)
        is_probe = self.breaker.outage is not None
        if service is not self._service:
            self.breaker.service_started()
        self._service, self._pace.timeout_ms = service, self._owner.stage.timeout_ms
        batch = self._owner.stage.batch
        records_max = min(batch.records, service.batch_records_max or batch.records)
        records_max = min(records_max, self._pace.records)
        bytes_max = min(batch.bytes, service.batch_bytes_max or batch.bytes)
        bytes_max = self._size.limit(service, bytes_max)
        if is_probe:
            if self._open or not self.breaker.prepare_probe():
                process.stand_back(self._owner)
                return
            records_max = concurrency = 1
        while len(self._open) < concurrency:
            if not (self._again or self._turns.has_some):
                break
            while self._again and self._discard(self._again[0]):
                self._again.popleft()
            if self.throttle is not None:
                records_max = self.throttle.allowance(records_max, self.rows > self.records)
            if not records_max or not self._let_others_first(process, records_max, bytes_max):
                process.stand_back(self._owner)
                return
            suspicious = bool(self._again) and self._again[0].suspicion is not None
            if not process.admits(self._owner, suspicious):
                return
            tracked: TrackedFrame | None
            if self._again:
                tracked = self._cut(self._again.popleft(), records_max, bytes_max)
            else:
                tracked = self._fresh(min(records_max, self._share(service)), bytes_max)
            if tracked is None:
                break
            if tracked.frame.rows_column and not service.accepts_tables:
                self._again.appendleft(tracked)
                process.stand_back(self._owner)
                return
            # A suspect that was queued; it needs an isolated call.
            if tracked.suspicion is not None and not suspicious:
                self._again.append(tracked)
                continue
            tracked = self._without_poison(tracked)
            if tracked is not None:
                self._call(tracked, process)
        if not self._again:
            process.stand_back(self._owner)

    @property
    def waits(self) -> bool:
        """Whether records are waiting for further calls."""
        return bool(self._again) or not self._turns.free_for_all

    def called_with(self, call_id: int) -> Frame | None:
        """Return the records of a call in flight, unless they are abandoned."""
        call = self._open.get(call_id)
        return None if call is None or call.tracked.abandoned else call.tracked.frame

    def call_at_once(self, service: ServiceUp, frame: Frame) -> CallService | None:
        """Predict the call for a single record that is added now; None if uncertain."""
        context = self._context
        if (
            self.waits
            or self.breaker.outage is not None
            or self.throttle is not None
            or (frame.rows_column and not service.accepts_tables)
            or len(self._open) >= min(_ENOUGH_CALLS, max(1, service.concurrency_max))
            or not context.process(service.process or service.service_id).free_for_all
            or context.saves_turns(self.records + 1)
            or context.suspects.present
            or self._owner.stage.quarantine.fingerprints
        ):
            return None
        attempt = min(frame.attempt, self._owner.stage.retry.attempts)
        return self._call_of(frame, attempt, next(context.numbers))

    def pause(self) -> None:
        """Stop waiting for the process, because no call can start for now."""
        if self._process is not None:
            self._process.stand_back(self._owner)

    def take(
        self,
        call_id: int,
        failure: CallFailureKind | None = None,
        untouched: int = 0,
        together: int = 0,
    ) -> TrackedFrame | None:
        """Complete a call and return its records, or None if it is no longer awaited.

        Args:
            call_id: The call's ID.
            failure: Why there is no usable response, or None if there is one.
            untouched: The number of records that the service did not start.
            together: The number of records that failed together, with no single known cause.
        """
        call = self.remove(call_id)
        if call is None:
            return None
        self.learn(call_id, call, failure, untouched, together)
        return call.tracked

    def remove(self, call_id: int) -> OpenCall | None:
        """Remove a finished call, or return None if unknown. `learn` must be called next."""
        call = self._open.pop(call_id, None)
        if call is not None:
            del self._context.callers[call_id]
            call.deadline.cancel()
            records = call.tracked.frame.count
            self._busy.change(self._context.now_ms, -records, self._service.concurrency_max)
        return call

    def learn(
        self,
        call_id: int,
        call: OpenCall,
        failure: CallFailureKind | None = None,
        untouched: int = 0,
        together: int = 0,
    ) -> None:
        """Update the pacing, ordering and suspicion state for a removed call; see `take`."""
        if self.meter is not None:
            self.meter.completed(call.tracked, call.since_ms, self._context.now_ms, failure)
        if failure in (None, CallFailureKind.DEADLINE):
            took_ms = self._context.now_ms - call.since_ms
            self._pace.took(call.tracked.frame.count - untouched, took_ms)
            if self.throttle is not None:
                self.throttle.took(took_ms)
        if together == call.tracked.frame.count or failure is CallFailureKind.ERROR:
            self._pace.failed(call.tracked.frame.count)
        elif failure is None:
            self._pace.answered(call.tracked.frame.count)
        self._turns.free(call.tracked.frame)
        self._context.touch(self._owner)
        if failure is None:
            self._size.answered(len(call.tracked.frame.body))
        if failure in (None, CallFailureKind.ERROR):
            call.process.answered(call_id)
            if call.tracked.suspicion is not None:
                call.tracked.suspicion = None
                self._context.suspects.clear(self._owner.key, call.tracked.frame)
        elif failure is CallFailureKind.LOST:
            call.tracked.suspicion = call.process.died(call_id, call.tracked.suspicion)
        elif failure is CallFailureKind.DEADLINE:
            call.process.let_go(call_id)
        else:
            call.process.ended(call_id)

    def succeeded(self, records: int) -> None:
        """Note that the service has processed this many records of a call."""
        self.recent_failures.successes += records
        if self.retry_budget is not None:
            self.retry_budget.succeeded(records)
        if records:
            self._stalled_ms = self._context.now_ms if self._open else None

    def worked_off(self, tracked: TrackedFrame) -> None:
        """Release records that need no further delivery to this service."""
        self._count(tracked.frame, -1)
        tracked.release()

    def failed(
        self, tracked: TrackedFrame, kind: CallFailureKind, reason: str, detail: str, wish_ms: int
    ) -> None:
        """Retry, split or dead-letter the records of a call without a usable response."""
        self._context.counters(self._owner.key).calls_failed += 1
        if kind is CallFailureKind.DEADLINE:
            self._say_late(tracked, reason)
        if self.meter is not None:
            self.meter.call_failed(tracked, kind, reason)
        if self._owner.is_canary and fails_records(kind, tracked.frame.count):
            tracked.suspicion = None
            if tracked.frame.key_hashes_column and tracked.frame.count > 1:
                tracked, followers = cut_tracked(tracked, 1)
                self._turns.park(followers)
            self._to_stable(tracked, reason)
            return
        if kind is CallFailureKind.TOO_LARGE:
            self._too_large(tracked, reason)
            return
        known = tracked.suspicion
        if not COUNTED[kind] or (
            kind is CallFailureKind.LOST and (known is None or not known.renewed)
        ):
            self._refused(tracked, wish_ms)
            return
        tries = tracked.attempt
        if kind is CallFailureKind.LOST:
            # Only crashes during which the process had no other call count against these records.
            tries = 0 if tracked.suspicion is None else tracked.suspicion.deaths_alone
        if self.breaker.call_failed(tracked, reason, tries):
            self._refused(tracked, wish_ms)
            return
        if tracked.frame.count == 1 and self._given_up(tracked, tries, reason, detail):
            self.worked_off(tracked)
            return
        # The service may still be processing a timed-out call, so retry here once before moving the
        # records.
        here = kind is CallFailureKind.DEADLINE and tracked.attempt % 2 == 1
        if kind is CallFailureKind.DEADLINE and tracked.frame.key_hashes_column:
            # The timed-out call could finish after newer records of its key. Risk that only to
            # avoid a dead letter.
            here = tracked.attempt + 1 < self._owner.stage.retry.attempts
        tries += kind is CallFailureKind.LOST
        self._in_parts(tracked, tries, wish_ms, "" if here else reason, tracked.frame.count == 1)

    def _in_parts(
        self, tracked: TrackedFrame, tries: int, wish_ms: int, failed: str, alone: bool
    ) -> None:
        """Retry records that failed together, splitting them to isolate the cause.

        See `_delay` for `failed`. `alone` means that the call had one record.
        """
        frame, policy = tracked.frame, self._owner.stage.retry
        self._context.counters(self._owner.key).retried += frame.rows
        parts = parts_after_failure(frame.count, tries, policy.attempts)
        size = -(-frame.count // parts)
        attempt = min(tracked.attempt + 1, policy.attempts)
        self.recent_failures.add(frame.count)
        if frame.key_hashes_column and not alone:
            failed = ""  # An ordered record leaves its instance only after failing alone.
            if policy.attempts > 2 and not self._owner.alone:
                # Keep one attempt for another instance.
                attempt = min(attempt, policy.attempts - 1)
        wait = backoff_ms(policy, tracked.attempt, wish_ms, self._context.chance)
        for part in split_tracked(tracked, frame.split(size, len(frame.body)), attempt, 0):
            self._delay(part, wait, failed)

    def failed_records(self, tracked: TrackedFrame, failures: Sequence[Failure]) -> None:
        """Handle the per-record failures of a response. The caller then releases `tracked`."""
        if self.meter is not None:
            self.meter.records_failed(tracked, failures)
        if self._owner.is_canary and (
            errors := [one for one in failures if one.kind is not FailureKind.BUSY]
        ):
            frame = tracked.frame.select(sorted([one.index for one in errors]))
            self._count(frame, 1)
            self._to_stable(tracked.fork(frame, tracked.attempt), errors[0].reason)
            failures = [one for one in failures if one.kind is FailureKind.BUSY]
        if any(failure.kind in (FailureKind.REJECT, FailureKind.ROWS) for failure in failures):
            self._stalled_ms = None  # A rejection is a final result.
        attempts = self._owner.stage.retry.attempts
        groups: dict[FailureKind, list[Failure]] = {kind: [] for kind in FailureKind}
        together: list[Failure] = []
        for failure in sorted(failures, key=lambda failure: failure.index):
            kind = failure.kind
            if kind is FailureKind.RETRY and failure.shared and tracked.frame.count > 1:
                together.append(failure)
                continue
            if kind is FailureKind.RETRY and tracked.attempt >= attempts:
                kind = FailureKind.REJECT
            if kind is FailureKind.REJECT and asks_on(tracked, failure.index):
                kind = FailureKind.BUSY
            groups[kind].append(failure)
        if together:
            frame = tracked.frame.select([failure.index for failure in together])
            self._count(frame, 1)
            again = tracked.fork(frame, tracked.attempt)
            self._in_parts(again, tracked.attempt, 0, together[0].reason, alone=False)
        for failure in groups[FailureKind.ROWS]:
            self._skip_rows(tracked, failure)
        dead = groups[FailureKind.REJECT]
        if dead:
            frame = tracked.frame.select([failure.index for failure in dead])
            reasons = tuple([replace(f, index=place) for place, f in enumerate(dead)])
            self._bury(tracked, frame, reasons)
        for kind in (FailureKind.RETRY, FailureKind.BUSY):
            if groups[kind]:
                self._put_off(tracked, groups[kind], busy=kind is FailureKind.BUSY)

    def deliver_next(self, tracked: TrackedFrame, places: Sequence[int], retried: int) -> None:
        """Requeue records of a completed call ahead of all later records.

        `retried` of their rows were processed too early, after a failed record of their turn, and
        must follow it. The service did not start the others.
        """
        self._context.counters(self._owner.key).retried += retried
        if self.meter is not None:
            self.meter.postponed(tracked, places)
        frame = tracked.frame.select(places)
        self._count(frame, 1)
        self._turns.park(tracked.fork(frame, tracked.attempt, tracked.refusals))

    def close(self) -> None:
        """Cancel all calls and discard all records, because the instance is gone."""
        for call_id, call in self._open.items():
            del self._context.callers[call_id]
            call.deadline.cancel()
            call.process.let_go(call_id)
            self._context.emit(CancelCall(call_id))
        self.breaker.end_wait()
        if self.retry_budget is not None:
            self.retry_budget.close()
        for timer in self._delayed:
            timer.cancel()
        self._context.counters(self._owner.key).abandoned += self.rows
        tracked_frames = [*self._turns.tracked_frames, *self._again, *self._delayed.values()]
        tracked_frames += self._storing
        for tracked in [*tracked_frames, *(call.tracked for call in self._open.values())]:
            self._count(tracked.frame, -1)
            if tracked.suspicion is not None:
                self.breaker.suspend()
                self._context.suspects.remember(self._owner.key, tracked.frame, tracked.suspicion)
        self._turns.clear()
        self._again.clear()
        self._delayed.clear()
        self._storing.clear()
        self._open.clear()
        if self._linger is not None:
            self._linger.cancel()
        self.pause()
        if self._process is not None:
            self._process.keep_pace(self._owner.key, self._pace)

    def _count(self, frame: Frame, times: int) -> None:
        self.records += times * frame.count
        self.rows += times * (frame.rows if frame.rows_column else frame.count)
        self._context.budget.bytes += times * len(frame.body)

    def _share(self, service: ServiceUp) -> int:
        """Return one call's share of the queued records, so that all free calls get some."""
        free = max(1, service.concurrency_max) - len(self._open)
        waiting = self._turns.fresh_records
        share = max(self._pace.quick_records, -(-waiting // free))
        if share < waiting <= share * _WITH_REST:
            share = waiting
        return share if self._pace.ceiling is None else min(share, self._pace.ceiling)

    def _lingers(self, records_max: int, bytes_max: int) -> bool:
        """Return whether the next call should wait for more records."""
        turns = self._turns
        idle = len(self._open) < _ENOUGH_CALLS
        full = turns.fresh_records >= records_max or turns.fresh_bytes >= bytes_max
        if turns.has_parked or (full and (idle or not self._grows(records_max))):
            return False
        if idle and not self._context.saves_turns(self.records):
            return False
        due = self._began_ms + self._context.linger_ms(self.records)
        if due <= self._context.now_ms:
            return False
        if turns.fresh_records and self._linger is None:
            self._linger = self._context.timers.at(due, self._lingered)
        return True

    def _grows(self, records_max: int) -> bool:
        """Return whether calls are small only because larger ones have not been tried yet."""
        pace = self._pace
        return pace.learning and records_max == pace.records < self._owner.stage.batch.records

    def _lingered(self) -> None:
        self._linger = None
        self._context.touch(self._owner)

    def _fresh(self, records_max: int, bytes_max: int) -> TrackedFrame | None:
        """Take the next call's records from those that have not been delivered yet."""
        if self._lingers(records_max, bytes_max):
            return None
        return self._turns.next(records_max, bytes_max)

    def _let_others_first(self, process: Process, records_max: int, bytes_max: int) -> bool:
        """Put other records ahead of a crash suspect. Return False to wait for some.

        Their outcome distinguishes a poison record from a broken service.
        """
        if not self._again or not process.doubts(self._again[0].suspicion):
            return True
        for place, tracked in enumerate(self._again):
            if not process.doubts(tracked.suspicion):
                del self._again[place]
                self._again.appendleft(tracked)
                return True
        fresh = self._turns.next(records_max, bytes_max)
        if fresh is not None:
            self._again.appendleft(fresh)
            return True
        return all(process.doubts(tracked.suspicion) for tracked in self._delayed.values())

    def _discard(self, tracked: TrackedFrame) -> bool:
        """Drop a tracked frame if it is abandoned, and return whether it was dropped."""
        if not self._owner.discard(tracked):
            return False
        self._context.counters(self._owner.key).abandoned += tracked.frame.rows
        self.worked_off(tracked)
        return True

    def _cut(self, tracked: TrackedFrame, records_max: int, bytes_max: int) -> TrackedFrame:
        """Split a tracked frame that is too large for one call; the rest goes next."""
        frame = tracked.frame
        parts = cut_to_fit(tracked, records_max, bytes_max)
        if len(parts) == 1:
            return tracked
        self._turns.free(frame)
        parts = [now for part in parts if (now := self._turns.again(part)) is not None]
        self._again.extendleft(reversed(parts[1:]))
        return parts[0]

    def _call(self, tracked: TrackedFrame, process: Process) -> None:
        owner, context = self._owner, self._context
        call_id = context.call_number(owner.key)
        effect = self._call_of(tracked.frame, tracked.attempt, call_id)
        timeout_ms = effect.deadline_ms
        deadline = context.timers.at(
            context.now_ms + timeout_ms + context.options.call_grace_ms,
            lambda: self._too_late(call_id, timeout_ms),
        )
        self._began_ms = context.now_ms
        if self._stalled_ms is None:
            self._stalled_ms = context.now_ms
        self._open[call_id] = OpenCall(tracked, deadline, context.now_ms, process)
        context.callers[call_id] = owner
        self._busy.change(context.now_ms, tracked.frame.count, self._service.concurrency_max)
        process.began(call_id, tracked.suspicion is not None)
        context.counters(owner.key).called += tracked.frame.rows
        if self.throttle is not None and not (tracked.frame.count == 1 and asks_on(tracked)):
            self.throttle.started(tracked.frame.rows)
        context.call(effect)

    def _call_of(self, frame: Frame, attempt: int, call_id: int) -> CallService:
        owner, stage = self._owner, self._owner.stage
        return CallService(
            call_id,
            owner.key,
            owner.term,
            owner.service_id,
            stage.kind,
            frame,
            attempt,
            stage.timeout_ms,
            stage.config,
            owner.watermark_us,
            stage.timeout_ms if frame.rows == 1 else OVERTIME * stage.timeout_ms,
            owner.marks.below(frame.origins),
            owner.marks.for_call(call_id, frame),
        )

    def _too_late(self, call_id: int, deadline_ms: int) -> None:
        """Handle the engine's deadline. gRPC's may expire first, and also leads to `failed`."""
        tracked = self.take(call_id, CallFailureKind.DEADLINE)
        if tracked is not None:
            reason = late_reason(tracked.frame.rows, deadline_ms)
            self._context.emit(CancelCall(call_id, reason))
            self.failed(tracked, CallFailureKind.DEADLINE, reason, "", 0)

    def _too_large(self, tracked: TrackedFrame, reason: str) -> None:
        """Retry an oversized call immediately in halves, or dead-letter a single record."""
        frame, size = tracked.frame, len(tracked.frame.body)
        if frame.count == 1:
            reason = f"the record ({size} bytes) is too large for the service: {reason}"
            self._bury(tracked, frame, (Failure(0, FailureKind.REJECT, reason),))
            self.worked_off(tracked)
            return
        self._size.refused(size)
        self._context.counters(self._owner.key).retried += frame.rows
        halves = frame.split(-(-frame.count // 2), max(1, size // 2))
        for half in split_tracked(tracked, halves, tracked.attempt, tracked.refusals):
            self._delay(half, 0)

    def _say_late(self, tracked: TrackedFrame, reason: str) -> None:
        key = self._owner.key
        self._context.counters(key).calls_late += 1
        self._context.note(
            "a call timed out; records that the service has already processed may be processed "
            "again",
            pipeline=key.pipeline,
            stage=key.stage,
            service_id=self._owner.service_id,
            attempt=tracked.attempt,
            reason=reason,
        )

    def _refused(self, tracked: TrackedFrame, wish_ms: int) -> None:
        """Retry the same records later, without counting an attempt."""
        self._context.counters(self._owner.key).retried += tracked.frame.rows
        tracked.refusals += 1
        if not self.breaker.is_releasing:
            self.breaker.back_off()
        policy = self._owner.stage.retry
        self._delay(tracked, backoff_ms(policy, tracked.refusals, wish_ms, self._context.chance))

    def _put_off(self, tracked: TrackedFrame, failures: list[Failure], busy: bool) -> None:
        """Schedule a retry of individual records of a call."""
        frame = tracked.frame.select([failure.index for failure in failures])
        if busy:
            again = tracked.fork(frame, tracked.attempt, tracked.refusals + 1)
            tries = again.refusals
        else:
            again = tracked.fork(frame, tracked.attempt + 1)
            tries = tracked.attempt
            self.recent_failures.add(frame.count)
        wish = max([failure.retry_after_ms for failure in failures])
        self._count(frame, 1)
        self._context.counters(self._owner.key).retried += frame.rows
        wait = backoff_ms(self._owner.stage.retry, tries, wish, self._context.chance)
        self._delay(again, wait, "" if busy else failures[0].reason)

    def _to_stable(self, tracked: TrackedFrame, reason: str) -> None:
        """Return records that a canary has failed, as their second attempt."""
        self._context.counters(self._owner.key).retried += tracked.frame.rows
        wait_ms = 0 if tracked.attempt == 1 else self._owner.stage.retry.backoff_ms
        tracked.attempt, tracked.refusals = max(2, tracked.attempt), 0
        self._delay(tracked, wait_ms, reason or "the canary failed")

    def _delay(self, tracked: TrackedFrame, wait_ms: int, failed: str = "") -> None:
        """Retry records after a delay; on another instance, if `failed` gives a reason."""
        now = self._turns.again(tracked)
        if now is None:
            return

        def due() -> None:
            del self._delayed[timer]
            # The last attempt stays here, because a resend could merge unordered records with
            # others that fail.
            moves = now.frame.key_hashes_column or now.attempt < self._owner.stage.retry.attempts
            moves = self._owner.is_canary or (moves and not self._owner.alone)
            if not (failed and moves and self._give_back(now, failed)):
                self._again.append(now)
            self._context.touch(self._owner)

        def backed_off() -> None:
            if self.retry_budget is None or now.refusals or not wait_ms:
                due()
            else:
                self.retry_budget.request(now.frame.count, due)

        timer = self._context.timers.at(self._context.now_ms + wait_ms, backed_off)
        self._delayed[timer] = now

    def _give_back(self, tracked: TrackedFrame, reason: str) -> bool:
        """Return failed records to their producer for another instance, if possible."""
        if has_skipped_rows(tracked.frame):
            return False  # The producer would resend the table with its dead-lettered rows.
        give_back = self._recall if tracked.frame.key_hashes_column else self._owner.nacks.give_back
        if is_returned := not self.breaker.is_releasing and give_back(tracked, reason):
            self._count(tracked.frame, -1)
            if self._owner.is_canary:
                self._stalled_ms = self.since_ms
        return is_returned

    def _recall(self, failed: TrackedFrame, reason: str) -> bool:
        """Return ordered records with their queued successors, if this instance looks broken."""
        retried = [*self._again, *self._delayed.values()]
        # A recall pauses the lane until all its other records end, which a busy record may never
        # do.
        is_suspect = self._owner.is_canary or self.recent_failures.prevail
        if not is_suspect or any(one.refusals for one in self._delayed.values()):
            return False
        turns = set(failed.frame.key_hashes or ())
        for other in [*retried, *(call.tracked for call in self._open.values())]:
            if not turns.isdisjoint(other.frame.key_hashes or ()):
                return False
        returned = self._owner.nacks.recall(failed, reason, self._turns.tracked_frames)
        if returned is None:
            return False
        for tracked, places in returned.items():
            self._count(tracked.frame.select(sorted(places)), -1)
        self._turns.remove(returned)
        self._turns.free(failed.frame)
        return True

    def _given_up(self, tracked: TrackedFrame, tries: int, reason: str, detail: str) -> bool:
        """Dead-letter a single record if it has no attempts left, and return whether it did."""
        if tracked.suspicion is not None and tracked.suspicion.is_poison:
            known = verdict(self._owner.key, tracked.frame.body, reason)
            self._context.emit(known)
            failure = Failure(0, FailureKind.POISON, known.reason, detail)
        elif tries >= self._owner.stage.retry.attempts and not asks_on(tracked):
            failure = Failure(0, FailureKind.RETRY, reason, detail)
        else:
            return False
        self._bury(tracked, tracked.frame, (failure,))
        return True

    def _without_poison(self, tracked: TrackedFrame) -> TrackedFrame | None:
        """Dead-letter quarantined records, and return the others or None."""
        poison = self._owner.stage.quarantine.places(tracked.frame)
        if not poison:
            return tracked
        self._turns.free(tracked.frame)
        reason = "quarantined: this record is known to crash the service of this stage"
        failures = [Failure(place, FailureKind.POISON, reason) for place in range(len(poison))]
        self._bury(tracked, tracked.frame.select(poison), tuple(failures))
        others = sorted(set(range(tracked.frame.count)).difference(poison))
        rest: TrackedFrame | None = None
        if others:
            rest = tracked.fork(tracked.frame.select(others), tracked.attempt, tracked.refusals)
            rest.suspicion = tracked.suspicion
            self._count(rest.frame, 1)
            rest = self._turns.again(rest)
        self.worked_off(tracked)
        return rest

    def _skip_rows(self, tracked: TrackedFrame, failure: Failure) -> None:
        """Dead-letter a table's bad rows, and deliver the rest once they are on disk."""
        table = tracked.frame.select([failure.index])
        rest = without_rows(table, [bad.row for bad in failure.rows])
        self._context.counters(self._owner.key).rejected += table.rows - (rest.rows if rest else 0)
        if rest is None:
            self._letters.add_rows(self._owner, self._ending(tracked, table), failure, lambda: None)
            return
        again = tracked.fork(rest, tracked.attempt)
        self._count(rest, 1)
        self._turns.take(rest)
        self._storing[again] = None

        def stored() -> None:
            del self._storing[again]
            self._again.append(again)
            self._context.touch(self._owner)

        self._letters.add_rows(self._owner, tracked.fork(table, tracked.attempt), failure, stored)

    def _bury(self, tracked: TrackedFrame, frame: Frame, failures: tuple[Failure, ...]) -> None:
        letter = self._ending(tracked, frame)
        self._context.counters(self._owner.key).rejected += frame.rows
        self._letters.add(self._owner, letter, failures)

    def _ending(self, tracked: TrackedFrame, frame: Frame) -> TrackedFrame:
        """Track records that end as dead letters, and that keep their turns until then."""
        letter = apart(tracked, frame)
        if frame.key_hashes_column:
            letter.acks = (*letter.acks, self._turns.hold(frame))
        return letter

"""Schedules an instance's calls to its local service.

New records wait in `key_order_queue`, which merges them up to the limits of a call and preserves
any order. Records that have failed are not merged with others, so that their attempt counts stay
meaningful and one bad record cannot fail others again. At most `concurrency_max` calls are in
flight, each as large as the service can process in time (`call_pace`). While the service is busy, a
partial call waits for more records until another call ends or `EngineContext.linger_ms` has passed
since the last one started. A full call waits in the same way while the call size is still growing.

The engine enforces its own deadline on each call, so that a service that never responds cannot hold
records forever. A call with several records gets more time than the stage's timeout, because
cancelling it would repeat whatever the service has already processed.
"""

from __future__ import annotations

from collections.abc import Callable

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.requests import OVERTIME
from conveyor_sidecar.core.account.busy_time import BusyTime
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.effects import CallService, CancelCall
from conveyor_sidecar.core.events import CallFailureKind, ServiceUp
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame, cut_to_fit, set_apart
from conveyor_sidecar.core.limits.throttle import Throttle
from conveyor_sidecar.core.stage.call_pace import CallPace, late_reason
from conveyor_sidecar.core.stage.call_size import CallSize
from conveyor_sidecar.core.stage.dead_letters import PendingDeadLetters
from conveyor_sidecar.core.stage.end_of_input import asks_on
from conveyor_sidecar.core.stage.failure_handling import FailureHandling
from conveyor_sidecar.core.stage.held_records import CallOwner, HeldRecords, OpenCall
from conveyor_sidecar.core.stage.pending_retries import PendingRetries
from conveyor_sidecar.core.stage.service_process import Process
from conveyor_sidecar.core.timers import Timer

_ENOUGH_CALLS = 2
"""With one call running and the next one queued, a service never waits for the sidecar."""

_WITH_REST = 1.25
"""A call may exceed its share by this factor, to avoid splitting a frame for a small remainder."""


class Calls:
    """Starts and completes the calls of one instance.

    Args:
        context: The engine's context.
        letters: Receives the records that are dead-lettered.
        owner: The instance.
    """

    def __init__(
        self, context: EngineContext, letters: PendingDeadLetters, owner: CallOwner
    ) -> None:
        self._context = context
        self._owner = owner
        self._process: Process | None = None
        self._size = CallSize()
        self._busy = BusyTime(context.counters(owner.key))
        self._pace = CallPace(context.options.first_call_records, owner.stage.timeout_ms)
        self._service = ServiceUp(owner.service_id)
        self._began_ms = 0
        self._linger: Timer | None = None
        self.throttle: Throttle | None = None
        self.held = HeldRecords(context, owner)
        self.retries = PendingRetries(context, owner, self.held)
        self.failures = FailureHandling(
            context, letters, owner, self.held, self.retries, size=self._size
        )

    @property
    def open(self) -> int:
        """The number of calls in flight."""
        return len(self.held.in_calls)

    def account_busy_time(self) -> None:
        """Bring the stage's busy time up to date, for calls that are still in flight."""
        self._busy.change(self._context.now_ms, 0, self._service.concurrency_max)

    def holds_tables_for(self, service: ServiceUp) -> bool:
        """Return whether the next call has tables, which this service does not accept."""
        return not service.accepts_tables and any(one.frame.rows_column for one in self.held.again)

    @property
    def within_reach(self) -> int:
        """How many records should be held here so that the service is never idle."""
        calls = max(2, self._service.concurrency_max)
        wanted = calls * min(self._pace.records, self._owner.stage.batch.records)
        return wanted if self.throttle is None else self.throttle.reach(wanted, calls)

    def add(self, tracked: TrackedFrame) -> None:
        """Queue records for their first delivery."""
        if not self.held.records:
            self.held.stalled_ms = None
        self.held.count(tracked.frame, 1)
        if self.retries.breaker.outage is not None:
            self.retries.breaker.arrived(tracked)
        for part in set_apart(
            tracked, self._context.suspects.among(self._owner.key, tracked.frame)
        ):
            self.held.turns.add(part)
        self._context.touch(self._owner)

    def requeue(self, change: Callable[[TrackedFrame], Frame]) -> None:
        """Change the records that wait for their first delivery, and keep their order."""
        waiting = self.held.turns.tracked_frames
        self.held.turns.clear()
        for tracked in waiting:
            self.held.count(tracked.frame, -1)
            tracked.frame = change(tracked)
            self.add(tracked)

    def start(self, service: ServiceUp) -> None:
        """Start as many calls as the service accepts."""
        process = self._context.process(service.process or service.service_id)
        if self._process is None:
            self._pace = process.take_pace(self._owner.key) or self._pace
        self._process = process
        concurrency = max(1, service.concurrency_max)
        is_probe = self.retries.breaker.outage is not None
        if service is not self._service:
            self.retries.breaker.service_started()
        self._service, self._pace.timeout_ms = service, self._owner.stage.timeout_ms
        batch = self._owner.stage.batch
        records_max = min(batch.records, service.batch_records_max or batch.records)
        records_max = min(records_max, self._pace.records)
        bytes_max = min(batch.bytes, service.batch_bytes_max or batch.bytes)
        bytes_max = self._size.limit(service, bytes_max)
        if is_probe:
            if self.held.in_calls or not self.retries.breaker.prepare_probe():
                process.stand_back(self._owner)
                return
            records_max = concurrency = 1
        while len(self.held.in_calls) < concurrency:
            if not (self.held.again or self.held.turns.has_some):
                break
            while self.held.again and self.held.discard(self.held.again[0]):
                self.held.again.popleft()
            if self.throttle is not None:
                records_max = self.throttle.allowance(
                    records_max, self.held.rows > self.held.records
                )
            if not records_max or not self._let_others_first(process, records_max, bytes_max):
                process.stand_back(self._owner)
                return
            suspicious = bool(self.held.again) and self.held.again[0].suspicion is not None
            if not process.admits(self._owner, suspicious):
                return
            tracked: TrackedFrame | None
            if self.held.again:
                tracked = self._cut(self.held.again.popleft(), records_max, bytes_max)
            else:
                tracked = self._fresh(min(records_max, self._share(service)), bytes_max)
            if tracked is None:
                break
            if tracked.frame.rows_column and not service.accepts_tables:
                self.held.again.appendleft(tracked)
                process.stand_back(self._owner)
                return
            # A suspect that was queued; it needs an isolated call.
            if tracked.suspicion is not None and not suspicious:
                self.held.again.append(tracked)
                continue
            tracked = self.failures.without_poison(tracked)
            if tracked is not None:
                self._call(tracked, process)
        if not self.held.again:
            process.stand_back(self._owner)

    @property
    def waits(self) -> bool:
        """Whether records are waiting for further calls."""
        return bool(self.held.again) or not self.held.turns.free_for_all

    def called_with(self, call_id: int) -> Frame | None:
        """Return the records of a call in flight, unless they are abandoned."""
        call = self.held.in_calls.get(call_id)
        return None if call is None or call.tracked.abandoned else call.tracked.frame

    def call_at_once(self, service: ServiceUp, frame: Frame) -> CallService | None:
        """Predict the call for a single record that is added now; None if uncertain."""
        context = self._context
        if (
            self.waits
            or self.retries.breaker.outage is not None
            or self.throttle is not None
            or (frame.rows_column and not service.accepts_tables)
            or len(self.held.in_calls) >= min(_ENOUGH_CALLS, max(1, service.concurrency_max))
            or not context.process(service.process or service.service_id).free_for_all
            or context.saves_turns(self.held.records + 1)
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
        call = self.held.in_calls.pop(call_id, None)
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
        if self._owner.meter is not None:
            self._owner.meter.completed(call.tracked, call.since_ms, self._context.now_ms, failure)
        if failure in (None, CallFailureKind.DEADLINE):
            took_ms = self._context.now_ms - call.since_ms
            self._pace.took(call.tracked.frame.count - untouched, took_ms)
            if self.throttle is not None:
                self.throttle.took(took_ms)
        if together == call.tracked.frame.count or failure is CallFailureKind.ERROR:
            self._pace.failed(call.tracked.frame.count)
        elif failure is None:
            self._pace.answered(call.tracked.frame.count)
        self.held.turns.free(call.tracked.frame)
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
        self.retries.recent_failures.successes += records
        if self.retries.retry_budget is not None:
            self.retries.retry_budget.succeeded(records)
        if records:
            self.held.stalled_ms = self._context.now_ms if self.held.in_calls else None

    def close(self) -> None:
        """Cancel all calls and discard all records, because the instance is gone."""
        for call_id, call in self.held.in_calls.items():
            del self._context.callers[call_id]
            call.deadline.cancel()
            call.process.let_go(call_id)
            self._context.emit(CancelCall(call_id))
        self.retries.breaker.end_wait()
        if self.retries.retry_budget is not None:
            self.retries.retry_budget.close()
        for timer in self.held.delayed:
            timer.cancel()
        self._context.counters(self._owner.key).abandoned += self.held.rows
        tracked_frames = [
            *self.held.turns.tracked_frames,
            *self.held.again,
            *self.held.delayed.values(),
        ]
        tracked_frames += self.held.storing
        for tracked in [*tracked_frames, *(call.tracked for call in self.held.in_calls.values())]:
            self.held.count(tracked.frame, -1)
            if tracked.suspicion is not None:
                self.retries.breaker.suspend()
                self._context.suspects.remember(self._owner.key, tracked.frame, tracked.suspicion)
        self.held.turns.clear()
        self.held.again.clear()
        self.held.delayed.clear()
        self.held.storing.clear()
        self.held.in_calls.clear()
        if self._linger is not None:
            self._linger.cancel()
        self.pause()
        if self._process is not None:
            self._process.keep_pace(self._owner.key, self._pace)

    def _share(self, service: ServiceUp) -> int:
        """Return one call's share of the queued records, so that all free calls get some."""
        free = max(1, service.concurrency_max) - len(self.held.in_calls)
        waiting = self.held.turns.fresh_records
        share = max(self._pace.quick_records, -(-waiting // free))
        if share < waiting <= share * _WITH_REST:
            share = waiting
        return share if self._pace.ceiling is None else min(share, self._pace.ceiling)

    def _lingers(self, records_max: int, bytes_max: int) -> bool:
        """Return whether the next call should wait for more records."""
        turns = self.held.turns
        idle = len(self.held.in_calls) < _ENOUGH_CALLS
        full = turns.fresh_records >= records_max or turns.fresh_bytes >= bytes_max
        if turns.has_parked or (full and (idle or not self._grows(records_max))):
            return False
        if idle and not self._context.saves_turns(self.held.records):
            return False
        due = self._began_ms + self._context.linger_ms(self.held.records)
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
        return self.held.turns.next(records_max, bytes_max)

    def _let_others_first(self, process: Process, records_max: int, bytes_max: int) -> bool:
        """Put other records ahead of a crash suspect. Return False to wait for some.

        Their outcome distinguishes a poison record from a broken service.
        """
        if not self.held.again or not process.doubts(self.held.again[0].suspicion):
            return True
        for place, tracked in enumerate(self.held.again):
            if not process.doubts(tracked.suspicion):
                del self.held.again[place]
                self.held.again.appendleft(tracked)
                return True
        fresh = self.held.turns.next(records_max, bytes_max)
        if fresh is not None:
            self.held.again.appendleft(fresh)
            return True
        return all(process.doubts(tracked.suspicion) for tracked in self.held.delayed.values())

    def _cut(self, tracked: TrackedFrame, records_max: int, bytes_max: int) -> TrackedFrame:
        """Split a tracked frame that is too large for one call; the rest goes next."""
        frame = tracked.frame
        parts = cut_to_fit(tracked, records_max, bytes_max)
        if len(parts) == 1:
            return tracked
        self.held.turns.free(frame)
        parts = [now for part in parts if (now := self.held.turns.again(part)) is not None]
        self.held.again.extendleft(reversed(parts[1:]))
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
        if self.held.stalled_ms is None:
            self.held.stalled_ms = context.now_ms
        self.held.in_calls[call_id] = OpenCall(tracked, deadline, context.now_ms, process)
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
        """Handle the engine's deadline. gRPC's may expire first, and also counts as a failure."""
        tracked = self.take(call_id, CallFailureKind.DEADLINE)
        if tracked is not None:
            reason = late_reason(tracked.frame.rows, deadline_ms)
            self._context.emit(CancelCall(call_id, reason))
            self.failures.failed(tracked, CallFailureKind.DEADLINE, reason, "", 0)

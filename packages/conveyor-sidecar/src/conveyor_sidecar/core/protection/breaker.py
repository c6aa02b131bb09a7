"""The circuit breaker of one instance, which keeps an outage out of the dead letters.

The breaker acts only on a record that has failed its last attempt. Retries go to other instances,
so one broken instance does not open it, and instances need no coordination. Unless the `evidence`
blames the record, the breaker opens and *holds* it, which to `calls` is the same as a busy service.

An open breaker lets single records through as probes, and offers the others to the remaining
instances, which may have recovered. It closes in one of two ways:

- A held record succeeds. The service was at fault, and all records get their attempts back.
- Other records succeed. The held ones are bad, and are dead-lettered if they fail once more.

At the end of the input or on an ordered key, no other record may be available, and bad records look
exactly like an outage. The breaker therefore *releases* some to the dead letters after each
`hold`, which is longer for a service that has never worked.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Protocol

from conveyor_registry.model.protection import CircuitBreakerPolicy
from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport
from conveyor_sidecar.core.callbacks import Part
from conveyor_sidecar.core.context import FORMER_MAX, EngineContext
from conveyor_sidecar.core.events import Failure, FailureKind
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.lanes.incoming_lanes import IncomingLanes
from conveyor_sidecar.core.lanes.lane import Receipt
from conveyor_sidecar.core.protection.evidence import Evidence
from conveyor_sidecar.core.protection.outage import Outage
from conveyor_sidecar.core.protection.waiting_records import WaitingRecords, is_untried
from conveyor_sidecar.core.stage.end_of_input import asks_on, has_control_records
from conveyor_sidecar.core.table import InstanceKey, Stage
from conveyor_sidecar.core.timers import Timer

PROBE_MIN_MS, PROBE_MAX_MS = 100, 5_000
_QUEUES_AHEAD = 10
_SHOWN_WAIT_MS = 1_000
TAIL_ROWS_MAX = 1_000
"""The most rows that are released together because the input appears to be exhausted."""
_REMEDY = (
    "fix the service, and the held records are retried; if the records are bad, raise `Reject` "
    "for them or set `circuitBreaker: {enabled: false}`"
)


class BreakerOwner(Part, Protocol):
    """The protected instance (`runner.Runner`)."""

    key: InstanceKey
    stage: Stage
    incoming_lanes: IncomingLanes
    alone: bool


class Breaker:
    """Reviews the results of an instance's calls, and schedules its probes.

    Attributes:
        is_watching: Whether `review` must also see the responses without failures.
        outage: None while the breaker is closed.
    """

    def __init__(
        self, context: EngineContext, owner: BreakerOwner, waiting: WaitingRecords
    ) -> None:
        self._evidence, self.outage = context.suspended_breakers.pop(owner.key, (Evidence(0), None))
        self.is_watching = True
        self._has_worked = False
        self._context = context
        self._owner = owner
        self._waiting = waiting
        self._policy: CircuitBreakerPolicy | None = None
        self._instances = 1
        self._next_probe: Timer | None = None
        self._reason = ""
        self._failed_ms = 0
        self._counters = {"opened": int(self.blocks), "failed_probes": 0, "released_records": 0}

    @property
    def is_releasing(self) -> bool:
        """Whether failed records must stay here, since another instance would hold them again."""
        return self.outage is not None and self.outage.quota > 0

    @property
    def blocks(self) -> bool:
        """Whether the instance's records are reported as held."""
        return self.outage is not None and self.outage.is_shown

    def update(self, policy: CircuitBreakerPolicy | None, instances: int) -> None:
        """Apply the stage's current policy, which is None if the breaker is disabled."""
        self._policy, self._instances = policy, max(1, instances)
        self.is_watching = True
        if policy is not None:
            self._evidence.threshold = policy.failures
        elif self.outage is not None:
            self._close("it was disabled")

    def service_started(self) -> None:
        """Note a new process of the service, which may be a bad deploy or its fix."""
        self._has_worked, self.is_watching = False, True
        self.end_wait()

    def review(self, tracked: TrackedFrame, failures: tuple[Failure, ...]) -> tuple[Failure, ...]:
        """Learn from a valid response, and return its failures with the held ones as `BUSY`."""
        faults = {one.index: one for one in failures if _is_fault(tracked, one)}
        is_last = tracked.attempt >= self._owner.stage.retry.attempts
        # Records that have failed together are split before any of them is dead-lettered.
        is_single = tracked.frame.count == 1
        final = {at for at, one in faults.items() if is_last and (is_single or not one.shared)}
        if not self._judge(tracked, failures, faults, final):
            return failures
        return tuple(
            [replace(one, kind=FailureKind.BUSY) if one.index in final else one for one in failures]
        )

    def call_failed(self, tracked: TrackedFrame, reason: str, tries: int) -> bool:
        """Learn from a call that failed as a whole, and return whether to hold its record."""
        if tracked.suspicion is not None and tracked.suspicion.is_poison:
            return False
        count, is_last = tracked.frame.count, tries >= self._owner.stage.retry.attempts
        failures = [Failure(at, FailureKind.RETRY, reason, shared=True) for at in range(count)]
        faults = {one.index: one for one in failures if _is_fault(tracked, one)}
        return self._judge(tracked, failures, faults, set(faults if is_last and count == 1 else ()))

    def arrived(self, tracked: TrackedFrame) -> None:
        """Free the credit of queued records, so that probes can reach beyond a run of bad ones."""
        if self.outage is not None and is_untried(tracked) and not has_control_records(tracked):
            self.outage.input_ms = self._context.now_ms
        if self._owner.incoming_lanes.records >= self._read_ahead:
            return
        for ack in tracked.acks:
            if isinstance(ack, Receipt):
                self._owner.incoming_lanes.worked_off(ack, ack.records)

    def prepare_probe(self) -> bool:
        """Put a probe at the head of the retries if one is due. No call may be in flight."""
        outage, policy = self.outage, self._policy
        if outage is None or policy is None or self._next_probe is not None:
            return False
        shares, outage.shares = outage.shares, False
        if shares and outage.is_shown:
            self._release_if_due(outage, policy)
        shares = shares and not self._owner.alone
        if shares:
            self._waiting.return_retries(self._reason)
        found = self._waiting.choose_probe(
            outage.probes, newest=outage.probes % 2 == 1 and not outage.quota
        )
        if shares and outage.wait_ms >= _probe_max_ms(policy):
            self._waiting.return_queued(self._reason)
        return found

    def back_off(self) -> None:
        """Delay the next probe, if the breaker is open."""
        outage, policy = self.outage, self._policy
        if outage is None or policy is None or self._next_probe is not None:
            return
        outage.wait_ms = min(max(PROBE_MIN_MS, 2 * outage.wait_ms), _probe_max_ms(policy))
        wait_ms = int(outage.wait_ms * (1 - self._context.chance.random() / 5))
        self._next_probe = self._context.timers.at(self._context.now_ms + wait_ms, self._probe_due)

    def end_wait(self) -> None:
        """Cancel the delay before the next probe."""
        if self._next_probe is not None:
            self._next_probe.cancel()
            self._next_probe = None

    def suspend(self) -> None:
        """Keep the state for the next assignment, or a crash loop would keep resetting it."""
        kept = self._context.suspended_breakers
        kept[self._owner.key] = self._evidence, self.outage
        if len(kept) > FORMER_MAX:
            del kept[next(iter(kept))]

    def reports(self, rows: int) -> list[PolicyReport]:
        """Describe a breaker that has opened at least once, and whose instance has `rows`."""
        if not self._counters["opened"]:
            return []
        state, impact, message = "closed", Impact.NONE, "the circuit breaker is closed"
        # Its records may be at the producer, on their way to another instance.
        is_recent = self._context.now_ms - self._failed_ms < 2 * PROBE_MAX_MS
        if blocks := self.blocks and (rows > 0 or (is_recent and not self._owner.alone)):
            state, impact = "open", Impact.BLOCKS
            message = f"the circuit breaker is open because nearly all records fail: {self._reason}"
        elif self.outage is not None:
            state, message = "half-open", "the circuit breaker will probe with the next record"
        report = PolicyReport(
            policy="circuitBreaker",
            state=state,
            message=message,
            impact=impact,
            remedy=_REMEDY if blocks else "",
            counters=dict(self._counters),
            gauges={"held_records": rows if blocks else 0},
        )
        return [report]

    def _judge(
        self,
        tracked: TrackedFrame,
        failures: Sequence[Failure],
        faults: dict[int, Failure],
        final: set[int],
    ) -> bool:
        """Return whether to hold the records at `final`, the faults without attempts left."""
        policy, frame, now_ms = self._policy, tracked.frame, self._context.now_ms
        if policy is None:
            self.is_watching = False
            return False
        stage = self._owner.stage
        if now_ms - self._failed_ms > stage.retry.backoff_max_ms + policy.release_interval_ms():
            self._evidence.explained = 0  # Those records have left for other instances.
        if faults:
            self._failed_ms, self._reason = now_ms, next(iter(faults.values())).reason
        handled = _handled(tracked, failures)
        self._has_worked |= bool(handled)
        self._weigh(tracked, handled, faults)
        if self.outage is not None:
            self.outage.probes += 1
            if not faults:
                self._probe_responded(self.outage, tracked, failures, has_success=bool(handled))
        holds = bool(final) and not _is_overtaken(frame, final, handled)
        if holds := holds and self._holds(frame.rows_at(final), policy):
            tracked.is_held, tracked.refusals = True, 0  # The probes have their own backoff.
        # A record that was found to be bad says nothing about the service.
        if self.outage is not None and faults and (holds or not final):
            self._probe_failed(self.outage, policy, frame)
        self.is_watching = not (
            self.outage is None and self._evidence.is_clear and self._has_worked
        )
        return holds

    def _weigh(
        self, tracked: TrackedFrame, handled: Sequence[int], faults: dict[int, Failure]
    ) -> None:
        frame, evidence, untried = tracked.frame, self._evidence, is_untried(tracked)
        failed_before = tracked.attempt > frame.attempt or tracked.is_held
        if not faults:
            if handled:
                rows = frame.rows if len(handled) == frame.count else frame.rows_at(handled)
                evidence.succeeded(rows, failed_before=failed_before)
            return
        sizes, turns, seen = frame.table_rows, frame.key_hashes, set[int]()
        for place in sorted([*handled, *faults]):
            rows = sizes[place] or 1
            if place not in faults:
                evidence.succeeded(rows, failed_before=failed_before)
                continue
            # The later records of a failed key are redelivered, and are counted then.
            turn = place if turns is None else turns[place]
            if turn not in seen or faults[place].shared:
                evidence.failed(0 if failed_before else rows, is_news=untried and turn not in seen)
            seen.add(turn)

    def _holds(self, rows: int, policy: CircuitBreakerPolicy) -> bool:
        if self._evidence.blames_records(rows, self._share(policy)):
            return False
        if self.outage is None:
            self._open()
        elif self.outage.quota:
            self.outage.quota = max(0, self.outage.quota - rows)
            self._counters["released_records"] += rows
            return False
        return True

    @property
    def _read_ahead(self) -> int:
        """How many records to accept while open. A rate limit must be able to drain them soon."""
        limited = self._owner.stage.queue_records
        return (
            self._context.options.stage_records_max if limited is None else _QUEUES_AHEAD * limited
        )

    def _share(self, policy: CircuitBreakerPolicy) -> int:
        """Return this instance's part of the dead letters that the stage tolerates."""
        return max(1, policy.failures // self._instances)

    def _probe_responded(
        self,
        outage: Outage,
        tracked: TrackedFrame,
        failures: Sequence[Failure],
        *,
        has_success: bool,
    ) -> None:
        kinds = {one.kind for one in failures}
        was_held = not is_untried(tracked) and tracked.attempt >= self._owner.stage.retry.attempts
        # Rejecting a record that it used to fail also shows that the service was fixed.
        if not (has_success or (was_held and kinds & {FailureKind.REJECT, FailureKind.ROWS})):
            if FailureKind.BUSY in kinds:
                self.back_off()
            return
        outage.wait_ms = outage.quota = 0
        self.end_wait()
        if was_held:
            self._evidence = Evidence(self._evidence.threshold)
            self._waiting.restore_attempts()
            self._close("the service has recovered")
        elif not self._evidence.excess:
            failed = sum([one.frame.rows for one in self._waiting if not is_untried(one)])
            self._evidence.explained = max(self._evidence.explained, failed)
            self._close("other records succeed")

    def _probe_failed(self, outage: Outage, policy: CircuitBreakerPolicy, frame: Frame) -> None:
        if outage.quota or self._next_probe is not None:
            return
        outage.rows_max = max(outage.rows_max, frame.rows + self._waiting.rows)
        outage.is_ordered = bool(frame.key_hashes_column)
        is_certain = self._owner.alone or self._evidence.is_failing
        if outage.is_ordered and not is_certain and frame.lineage() not in outage.probed:
            outage.probed.append(frame.lineage())
            outage.wait_ms = 0  # Its key is advancing on another instance.
        is_certain = is_certain or outage.wait_ms >= min(_SHOWN_WAIT_MS, _probe_max_ms(policy))
        if is_certain and not outage.is_shown:
            self._show(outage)
        self._counters["failed_probes"] += outage.probes > 0
        outage.shares = True
        self.back_off()

    def _probe_due(self) -> None:
        self._next_probe = None
        self._context.touch(self._owner)

    def _release_if_due(self, outage: Outage, policy: CircuitBreakerPolicy) -> None:
        now_ms = self._context.now_ms
        hold_ms = policy.release_interval_ms(has_worked=self._has_worked)
        if now_ms - outage.released_ms < hold_ms:
            return
        outage.released_ms = now_ms
        outage.releases += 1
        # No probe can pass a run of bad records on an ordered edge, so its releases grow.
        outage.quota = (
            policy.failures * outage.releases if outage.is_ordered else self._share(policy)
        )
        # Input also stops under backpressure, but then the buffers are full.
        rows = max(outage.rows_max, self._waiting.rows)
        room = min(self._read_ahead, self._context.options.stage_records_max) // (
            2 * self._instances
        )
        is_tail = now_ms - outage.input_ms >= hold_ms / 2 and rows <= min(TAIL_ROWS_MAX, room)
        if is_tail and not outage.has_released_tail:
            outage.has_released_tail, outage.quota = True, max(outage.quota, rows)
        self._note(
            "the circuit breaker is still open; dead-lettering some records in case they are bad",
            records=outage.quota,
            reason=self._reason,
        )

    def _open(self) -> None:
        self.outage = Outage(self._context.now_ms, self._context.now_ms)
        for tracked in self._waiting:
            self.arrived(tracked)

    def _show(self, outage: Outage) -> None:
        outage.is_shown, outage.released_ms = True, self._context.now_ms
        self._counters["opened"] += 1
        self._note(
            "the circuit breaker opened because nearly all records fail; they wait until a probe "
            "succeeds",
            reason=self._reason,
        )

    def _close(self, cause: str) -> None:
        if self.blocks:
            self._note(f"the circuit breaker closed because {cause}", False)
        self.outage = None
        self.end_wait()

    def _note(self, text: str, problem: bool = True, /, **fields: str | int) -> None:
        key = self._owner.key
        self._context.note(text, problem, pipeline=key.pipeline, stage=key.stage, **fields)


def _probe_max_ms(policy: CircuitBreakerPolicy) -> int:
    return min(PROBE_MAX_MS, policy.release_interval_ms() // 4)


def _is_fault(tracked: TrackedFrame, failure: Failure) -> bool:
    """Return whether a failure may be the service's. A redriven record is known to have failed."""
    frame = tracked.frame
    if failure.kind is FailureKind.ROWS:
        # A service blames the only row of a table for any error of the last attempt.
        if tracked.attempt == 1 or frame.table_rows[failure.index] > 1:
            return False
    elif failure.kind is not FailureKind.RETRY:
        return False
    return not (all(one.replay_id for one in frame.origins) or asks_on(tracked, failure.index))


def _handled(tracked: TrackedFrame, failures: Sequence[Failure]) -> Sequence[int]:
    """Return the indexes of the successes, except ticks, which do not reach the handler."""
    places = range(tracked.frame.count)
    if has_control_records(tracked):
        failed = {one.index for one in failures}
        return [place for place in places if not (place in failed or asks_on(tracked, place))]
    return sorted(set(places) - {one.index for one in failures}) if failures else places


def _is_overtaken(frame: Frame, failed: set[int], handled: Sequence[int]) -> bool:
    """Return whether a later record of a failed key has succeeded, which rules out a retry."""
    if (turns := frame.key_hashes) is None:
        return False
    latest = {turns[place]: place for place in handled}
    return any(latest.get(turns[place], -1) > place for place in failed)

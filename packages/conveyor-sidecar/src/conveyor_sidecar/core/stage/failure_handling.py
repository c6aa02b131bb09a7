"""Decides whether failed records are retried, split or dead-lettered.

Records that a service held when it crashed are retried in isolation until it is known whether one
of them was the cause (`service_process`). That record never reaches a service of this stage again
(`quarantine`).

A table with bad rows is redelivered without them once they are stored (`bad_rows`).

A canary neither dead-letters nor quarantines what it fails. It returns those records for a stable
instance. If it cannot, it retries them until it can, or until its trial has a verdict.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.events import CallFailureKind, Failure, FailureKind
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame, cut_tracked, split_tracked
from conveyor_sidecar.core.lanes.partial_acks import apart
from conveyor_sidecar.core.stage.bad_rows import without_rows
from conveyor_sidecar.core.stage.call_size import CallSize
from conveyor_sidecar.core.stage.dead_letters import PendingDeadLetters
from conveyor_sidecar.core.stage.end_of_input import asks_on
from conveyor_sidecar.core.stage.held_records import CallOwner, HeldRecords
from conveyor_sidecar.core.stage.pending_retries import PendingRetries
from conveyor_sidecar.core.stage.retry import (
    COUNTED,
    backoff_ms,
    fails_records,
    parts_after_failure,
)
from conveyor_sidecar.core.stage.service_process import verdict


class FailureHandling:
    """Handles the failed calls and records of one instance."""

    def __init__(
        self,
        context: EngineContext,
        letters: PendingDeadLetters,
        owner: CallOwner,
        held: HeldRecords,
        retries: PendingRetries,
        *,
        size: CallSize,
    ) -> None:
        self._context = context
        self._letters = letters
        self._owner = owner
        self._held = held
        self._retries = retries
        self._size = size

    def failed(
        self, tracked: TrackedFrame, kind: CallFailureKind, reason: str, detail: str, wish_ms: int
    ) -> None:
        """Retry, split or dead-letter the records of a call without a usable response."""
        self._context.counters(self._owner.key).calls_failed += 1
        if kind is CallFailureKind.DEADLINE:
            self._say_late(tracked, reason)
        if self._owner.meter is not None:
            self._owner.meter.call_failed(tracked, kind, reason)
        if self._owner.is_canary and fails_records(kind, tracked.frame.count):
            tracked.suspicion = None
            if tracked.frame.key_hashes_column and tracked.frame.count > 1:
                tracked, followers = cut_tracked(tracked, 1)
                self._held.turns.park(followers)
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
        if self._retries.breaker.call_failed(tracked, reason, tries):
            self._refused(tracked, wish_ms)
            return
        if tracked.frame.count == 1 and self._given_up(tracked, tries, reason, detail):
            self._held.worked_off(tracked)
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

        See `PendingRetries.delay` for `failed`. `alone` means that the call had one record.
        """
        frame, policy = tracked.frame, self._owner.stage.retry
        self._context.counters(self._owner.key).retried += frame.rows
        parts = parts_after_failure(frame.count, tries, policy.attempts)
        size = -(-frame.count // parts)
        attempt = min(tracked.attempt + 1, policy.attempts)
        self._retries.recent_failures.add(frame.count)
        if frame.key_hashes_column and not alone:
            failed = ""  # An ordered record leaves its instance only after failing alone.
            if policy.attempts > 2 and not self._owner.alone:
                # Keep one attempt for another instance.
                attempt = min(attempt, policy.attempts - 1)
        wait = backoff_ms(policy, tracked.attempt, wish_ms, self._context.chance)
        for part in split_tracked(tracked, frame.split(size, len(frame.body)), attempt, 0):
            self._retries.delay(part, wait, failed)

    def failed_records(self, tracked: TrackedFrame, failures: Sequence[Failure]) -> None:
        """Handle the per-record failures of a response. The caller then releases `tracked`."""
        if self._owner.meter is not None:
            self._owner.meter.records_failed(tracked, failures)
        if self._owner.is_canary and (
            errors := [one for one in failures if one.kind is not FailureKind.BUSY]
        ):
            frame = tracked.frame.select(sorted([one.index for one in errors]))
            self._held.count(frame, 1)
            self._to_stable(tracked.fork(frame, tracked.attempt), errors[0].reason)
            failures = [one for one in failures if one.kind is FailureKind.BUSY]
        if any(failure.kind in (FailureKind.REJECT, FailureKind.ROWS) for failure in failures):
            self._held.stalled_ms = None  # A rejection is a final result.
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
            self._held.count(frame, 1)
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
        if self._owner.meter is not None:
            self._owner.meter.postponed(tracked, places)
        frame = tracked.frame.select(places)
        self._held.count(frame, 1)
        self._held.turns.park(tracked.fork(frame, tracked.attempt, tracked.refusals))

    def _too_large(self, tracked: TrackedFrame, reason: str) -> None:
        """Retry an oversized call immediately in halves, or dead-letter a single record."""
        frame, size = tracked.frame, len(tracked.frame.body)
        if frame.count == 1:
            reason = f"the record ({size} bytes) is too large for the service: {reason}"
            self._bury(tracked, frame, (Failure(0, FailureKind.REJECT, reason),))
            self._held.worked_off(tracked)
            return
        self._size.refused(size)
        self._context.counters(self._owner.key).retried += frame.rows
        halves = frame.split(-(-frame.count // 2), max(1, size // 2))
        for half in split_tracked(tracked, halves, tracked.attempt, tracked.refusals):
            self._retries.delay(half, 0)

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
        if not self._retries.breaker.is_releasing:
            self._retries.breaker.back_off()
        policy = self._owner.stage.retry
        self._retries.delay(
            tracked, backoff_ms(policy, tracked.refusals, wish_ms, self._context.chance)
        )

    def _put_off(self, tracked: TrackedFrame, failures: list[Failure], busy: bool) -> None:
        """Schedule a retry of individual records of a call."""
        frame = tracked.frame.select([failure.index for failure in failures])
        if busy:
            again = tracked.fork(frame, tracked.attempt, tracked.refusals + 1)
            tries = again.refusals
        else:
            again = tracked.fork(frame, tracked.attempt + 1)
            tries = tracked.attempt
            self._retries.recent_failures.add(frame.count)
        wish = max([failure.retry_after_ms for failure in failures])
        self._held.count(frame, 1)
        self._context.counters(self._owner.key).retried += frame.rows
        wait = backoff_ms(self._owner.stage.retry, tries, wish, self._context.chance)
        self._retries.delay(again, wait, "" if busy else failures[0].reason)

    def _to_stable(self, tracked: TrackedFrame, reason: str) -> None:
        """Return records that a canary has failed, as their second attempt."""
        self._context.counters(self._owner.key).retried += tracked.frame.rows
        wait_ms = 0 if tracked.attempt == 1 else self._owner.stage.retry.backoff_ms
        tracked.attempt, tracked.refusals = max(2, tracked.attempt), 0
        self._retries.delay(tracked, wait_ms, reason or "the canary failed")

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

    def without_poison(self, tracked: TrackedFrame) -> TrackedFrame | None:
        """Dead-letter quarantined records, and return the others or None."""
        poison = self._owner.stage.quarantine.places(tracked.frame)
        if not poison:
            return tracked
        self._held.turns.free(tracked.frame)
        reason = "quarantined: this record is known to crash the service of this stage"
        failures = [Failure(place, FailureKind.POISON, reason) for place in range(len(poison))]
        self._bury(tracked, tracked.frame.select(poison), tuple(failures))
        others = sorted(set(range(tracked.frame.count)).difference(poison))
        rest: TrackedFrame | None = None
        if others:
            rest = tracked.fork(tracked.frame.select(others), tracked.attempt, tracked.refusals)
            rest.suspicion = tracked.suspicion
            self._held.count(rest.frame, 1)
            rest = self._held.turns.again(rest)
        self._held.worked_off(tracked)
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
        self._held.count(rest, 1)
        self._held.turns.take(rest)
        self._held.storing[again] = None

        def stored() -> None:
            del self._held.storing[again]
            self._held.again.append(again)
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
            letter.acks = (*letter.acks, self._held.turns.hold(frame))
        return letter

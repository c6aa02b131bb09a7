"""Delays retries, and returns failed records to their producer for another instance."""

from __future__ import annotations

from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.protection.breaker import Breaker
from conveyor_sidecar.core.protection.retry_budget import RetryBudget
from conveyor_sidecar.core.protection.waiting_records import WaitingRecords
from conveyor_sidecar.core.stage.bad_rows import has_skipped_rows
from conveyor_sidecar.core.stage.held_records import CallOwner, HeldRecords
from conveyor_sidecar.core.stage.recent_failures import RecentFailures


class PendingRetries:
    """Decides when and where one instance's failed records are delivered again."""

    def __init__(self, context: EngineContext, owner: CallOwner, held: HeldRecords) -> None:
        self._context = context
        self._owner = owner
        self._held = held
        self.recent_failures = RecentFailures()
        waiting = WaitingRecords(held.turns, held.again, self._give_back)
        self.breaker = Breaker(context, owner, waiting)
        self.retry_budget: RetryBudget | None = None

    @property
    def put_off(self) -> int:
        """The number of rows waiting for a retry."""
        if self.breaker.blocks:
            return self._held.rows
        return sum([tracked.frame.rows for tracked in self._held.delayed.values()])

    def delay(self, tracked: TrackedFrame, wait_ms: int, failed: str = "") -> None:
        """Retry records after a delay; on another instance, if `failed` gives a reason."""
        now = self._held.turns.again(tracked)
        if now is None:
            return

        def due() -> None:
            del self._held.delayed[timer]
            # The last attempt stays here, because a resend could merge unordered records with
            # others that fail.
            moves = now.frame.key_hashes_column or now.attempt < self._owner.stage.retry.attempts
            moves = self._owner.is_canary or (moves and not self._owner.alone)
            if not (failed and moves and self._give_back(now, failed)):
                self._held.again.append(now)
            self._context.touch(self._owner)

        def backed_off() -> None:
            if self.retry_budget is None or now.refusals or not wait_ms:
                due()
            else:
                self.retry_budget.request(now.frame.count, due)

        timer = self._context.timers.at(self._context.now_ms + wait_ms, backed_off)
        self._held.delayed[timer] = now

    def _give_back(self, tracked: TrackedFrame, reason: str) -> bool:
        """Return failed records to their producer for another instance, if possible."""
        if has_skipped_rows(tracked.frame):
            return False  # The producer would resend the table with its dead-lettered rows.
        give_back = self._recall if tracked.frame.key_hashes_column else self._owner.nacks.give_back
        if is_returned := not self.breaker.is_releasing and give_back(tracked, reason):
            self._held.count(tracked.frame, -1)
            if self._owner.is_canary:
                self._held.stalled_ms = self._held.since_ms
        return is_returned

    def _recall(self, failed: TrackedFrame, reason: str) -> bool:
        """Return ordered records with their queued successors, if this instance looks broken."""
        retried = [*self._held.again, *self._held.delayed.values()]
        # A recall pauses the lane until all its other records end, which a busy record may never
        # do.
        is_suspect = self._owner.is_canary or self.recent_failures.prevail
        if not is_suspect or any(one.refusals for one in self._held.delayed.values()):
            return False
        turns = set(failed.frame.key_hashes or ())
        for other in [*retried, *(call.tracked for call in self._held.in_calls.values())]:
            if not turns.isdisjoint(other.frame.key_hashes or ()):
                return False
        returned = self._owner.nacks.recall(failed, reason, self._held.turns.tracked_frames)
        if returned is None:
            return False
        for tracked, places in returned.items():
            self._held.count(tracked.frame.select(sorted(places)), -1)
        self._held.turns.remove(returned)
        self._held.turns.free(failed.frame)
        return True

"""Holds back one instance's calls while its stage is paused or has no permits.

Records wait in the instance's queue, so they keep their order, attempts and timeouts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from conveyor_sdk.carrier.policy_report import Impact, PolicyReport
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.limits.share import KEEP_MS, Share
from conveyor_sidecar.core.table import Stage
from conveyor_sidecar.core.timers import Timer

_GROWTH = 4
_GROWTH_MS = 500
_SHOWN_MS = 5_000
"""How long a wait is still reported, because heartbeats only sample the state."""
_DRAIN_MS = 20_000
"""How long a scheduled checkpoint waits for the records in flight."""


class Pause(NamedTuple):
    """A pause of a stage that a service has requested."""

    until_ms: int
    reason: str


class Throttle:
    """Decides how many records an instance's next call may have.

    Args:
        context: The engine's context.
        stage: The instance's stage.
        wake: Called when calls may be possible again.
        is_blocked: Returns whether the instance's outgoing edges are full.

    Attributes:
        share: The permits, if the stage has a limit.
        pause: The stage's latest pause.
        called_ms: When the latest call started.
    """

    def __init__(
        self,
        context: EngineContext,
        stage: Stage,
        wake: Callable[[], None],
        is_blocked: Callable[[], bool],
    ) -> None:
        self.stage = stage
        self.share: Share | None = None
        self.pause: Pause | None = None
        self.called_ms = 0
        self._context = context
        self._wake = wake
        self._is_blocked = is_blocked
        self._call_rows = self._reach_min = self._busy_ms = 0
        self._sampled_ms = context.now_ms
        self._timer: Timer | None = None
        self._took_ms = (0, 0)
        self._waited_ms: int | None = None
        self._permits = 0
        self._gets_tables = False

    def keep_ms(self, is_behind: bool) -> int:
        """Return how long permits last. If records wait for a call to end, so do their permits."""
        if not is_behind or self._paused_until_ms > self._context.now_ms:
            return KEEP_MS
        return KEEP_MS + 2 * min(self._took_ms)

    def allowance(self, records_max: int, has_tables: bool) -> int:
        """Return the most records for a call now. With 0, `wake` is called later."""
        now_ms, share, limit = self._context.now_ms, self.share, self.stage.rate_limit
        self._gets_tables = has_tables
        due_ms: int | None
        if (due_ms := self._paused_until_ms) <= now_ms:
            if share is None or limit is None:
                return records_max
            if permits := share.available(now_ms):
                if limit.counts_batches:
                    return records_max
                return 1 if has_tables else min(records_max, permits)
            due_ms, self._waited_ms = share.next_permit_ms(), now_ms
        if self._timer is not None:
            self._timer.cancel()
        if due_ms is not None:
            self._timer = self._context.timers.at(due_ms, self._wake)
        return 0

    def started(self, rows: int) -> None:
        """Use the permits for a call."""
        self.called_ms, self._call_rows = self._context.now_ms, rows
        if self.share is not None and self.stage.rate_limit is not None:
            permits = 1 if self.stage.rate_limit.counts_batches else rows
            self.share.spend(permits)
            self._permits += permits

    def took(self, took_ms: int) -> None:
        """Note the duration of a call."""
        self._took_ms = (self._took_ms[1], took_ms)
        self._busy_ms += took_ms
        if (elapsed_ms := self._context.now_ms - self._sampled_ms) < _GROWTH_MS:
            return
        is_idle = 2 * self._busy_ms < elapsed_ms  # Larger calls would only lengthen the queues.
        self._busy_ms, self._sampled_ms = 0, self._context.now_ms
        # Calls may grow until a limit pushes back, which it never does if a filter precedes it.
        if is_idle or self._has_waited or self._is_blocked():
            self._reach_min = 0
        else:
            self._reach_min = max(self._reach_min, _GROWTH * self._call_rows)

    def refund(self, cached: int, records: int) -> None:
        """Return the permits of a lookup's records that did not reach the service."""
        if self.share is not None and self.stage.rate_limit is not None:
            permits = cached // records if self.stage.rate_limit.counts_batches else cached
            # A refund renews its permits, so without a bound, hits would save up a burst of misses.
            permits_max = max(1, int(self.share.per_second * KEEP_MS / 1000))
            self.share.add(min(permits, permits_max), self._context.now_ms)

    def reach(self, wanted: int, calls: int) -> int:
        """Reduce the number of records that the instance queues to what a limit lets through."""
        if self.stage.queue_records is None:
            return wanted
        seconds = 1 + max(self._took_ms) // 1000
        return min(wanted, max(2 * calls, self._reach_min, self.stage.queue_records * seconds))

    def reports(self) -> Iterator[PolicyReport]:
        """Yield the state of the pause and of the limit."""
        now_ms, share, limit = self._context.now_ms, self.share, self.stage.rate_limit
        if (until_ms := self._paused_until_ms) > now_ms:
            own = self.pause if self.pause and self.pause.until_ms > now_ms else None
            yield PolicyReport(
                policy="busy",
                state="paused",
                message=f"its service has paused the stage: {own.reason}"
                if own
                else "a service has paused all stages of its `rateLimitGroup`",
                impact=Impact.SLOWS,
                remedy="the stage resumes automatically; to avoid pauses, set or lower `rateLimit`",
                peaks={"remaining_seconds": (until_ms - now_ms) / 1000},
            )
        if share is None or limit is None:
            is_held = self._is_blocked() and now_ms - self.called_ms > _DRAIN_MS
            if is_held and self._gets_tables and self.stage.queue_records:
                yield PolicyReport(
                    policy="rateLimit",
                    state="holding-tables",
                    message="whole tables wait upstream of a rate limit, so checkpoints cannot "
                    "drain them and a restart redelivers all their rows",
                    impact=Impact.WARNING,
                    remedy="have the source emit single records or smaller tables, for example "
                    "by putting a per-record transform directly after it",
                )
            return
        name = f"the rate limit of {limit.text}"
        if limit.group and 0 < share.grant.per_second < limit.per_second:
            name = f"the rate limit of {share.grant.per_second:.10g}/s that another stage sets"
        name += f" for group {limit.group}" if limit.group else ""
        is_waiting = self._timer is not None and self._timer.due_ms > max(now_ms, until_ms)
        state, message, impact, remedy = "ok", f"{name} is not reached", Impact.NONE, ""
        if self._waited_ms is not None and not share.grant.slots:
            state, message, impact = "waiting", f"a sidecar has no share of {name}", Impact.SLOWS
            remedy = "check that all sidecars of the stage can reach the routers' leader"
        elif is_waiting or self._has_waited:
            state, message, impact = "throttling", f"{name} is reached", Impact.SLOWS
            remedy = "raise `rateLimit` if the destination allows it; more instances do not help"
        yield PolicyReport(
            policy="rateLimit",
            state=state,
            message=message,
            impact=impact,
            remedy=remedy,
            counters={"permits": self._permits},
            peaks={"limit_per_second": share.grant.per_second or limit.per_second},
        )

    @property
    def _has_waited(self) -> bool:
        return self._waited_ms is not None and self._context.now_ms - self._waited_ms < _SHOWN_MS

    @property
    def _paused_until_ms(self) -> int:
        return max(
            self.pause.until_ms if self.pause else 0,
            self.share.paused_until_ms if self.share else 0,
        )

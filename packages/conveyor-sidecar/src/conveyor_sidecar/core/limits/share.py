"""A sidecar's share of one rate limit, and the permits that its slots yield.

See `conveyor_registry.model.rate_shares` for the slots. Unused permits expire quickly, so that an
idle period is not followed by a burst.
"""

from __future__ import annotations

import math
from collections import deque

from conveyor_registry.model.rate_shares import SLOTS, Grant, Usage, owns

KEEP_MS = 100
"""How long a permit stays valid, unless the service's calls take longer."""
_SLOT_MIN_MS = 10
_WINDOW_MS = 500
"""The period over which usage is measured."""
_CLOCK_SLEW_MS, _CLOCK_JUMP_MS = 2, 5_000
_HEADROOM = 1.1
_QUEUE_RECORDS = 1_000
"""Above this rate per second, even a full queue may hold less than a second of records."""


class Share:
    """The permits of one limit on this sidecar. There are none before the first grant.

    Attributes:
        keep_ms: How long a permit stays valid.
        debt: The rows of tables that were sent ahead of their permits.
        paused_until_ms: The end of the limit's pause.
        requested_until_ms: The end of the pause that local services have requested.
    """

    def __init__(self, key: str) -> None:
        self.grant = Grant(key, 0, 0.0)
        self.keep_ms = KEEP_MS
        self.debt = 0
        self.paused_until_ms = self.requested_until_ms = 0
        self._offset_ms = 0
        """The leader's clock minus the engine's."""
        self._slot = 0
        """The latest slot that has been counted."""
        self._next_slot = 0
        self._slot_ms, self._slot_permits = 1.0, 0
        self._permits: deque[tuple[float, int]] = deque()
        """The time and number of the unused permits of each slot, oldest first."""
        self._available = 0
        self._window_ms = self._used = self._expired = 0
        self._used_per_second, self._has_spare = 0.0, False

    @property
    def per_second(self) -> float:
        """The rate of this share."""
        return self.grant.per_second * self.grant.slots.bit_count() / SLOTS

    def update(self, grant: Grant, clock_ms: int, now_ms: int) -> None:
        """Switch to a new grant, which the leader made at `clock_ms`."""
        self.available(now_ms)
        offset_ms = clock_ms - now_ms
        has_jumped = abs(offset_ms - self._offset_ms) > _CLOCK_JUMP_MS
        if has_jumped or grant.per_second != self.grant.per_second:
            self._slot_permits = math.ceil(grant.per_second * _SLOT_MIN_MS / 1000)
            self._slot_ms = 1000 * self._slot_permits / grant.per_second
            self._offset_ms, self._slot = offset_ms, int(clock_ms / self._slot_ms)
        # The response with the least delay has the largest offset.
        self._offset_ms = max(offset_ms, self._offset_ms - _CLOCK_SLEW_MS)
        self.grant, self._next_slot = grant, 0
        if grant.pause_ms:
            self.paused_until_ms = max(self.paused_until_ms, now_ms + grant.pause_ms)

    def available(self, now_ms: int) -> int:
        """Return the number of permits that can be used now."""
        current = int((now_ms + self._offset_ms) / self._slot_ms)
        if self.grant.slots:
            for number in range(max(self._slot, current - SLOTS) + 1, current + 1):
                if owns(self.grant.slots, number):
                    self.add(self._slot_permits, number * self._slot_ms - self._offset_ms)
        self._slot = max(self._slot, current)
        while self._permits and self._permits[0][0] < now_ms - self.keep_ms:
            _, count = self._permits.popleft()
            self._available -= count
            self._expired += count
        return self._available

    def add(self, count: int, at_ms: float) -> None:
        """Add permits, which first repay any debt."""
        repaid = min(count, self.debt)
        self.debt -= repaid
        if count > repaid:
            self._permits.append((at_ms, count - repaid))
            self._available += count - repaid

    def spend(self, count: int) -> None:
        """Use permits, oldest first. Any shortfall becomes debt."""
        while count and self._permits:
            at_ms, had = self._permits.popleft()
            used = min(had, count)
            if used < had:
                self._permits.appendleft((at_ms, had - used))
            count -= used
            self._available -= used
            self._used += used
        self.debt += count

    def next_permit_ms(self) -> int | None:
        """Return when the share's next slot starts, or None if it has no slots."""
        if not self.grant.slots:
            return None
        self._next_slot = max(self._next_slot, self._slot + 1)
        while not owns(self.grant.slots, self._next_slot):
            self._next_slot += 1
        return int(self._next_slot * self._slot_ms) + 1 - self._offset_ms

    def usage(self, waiting: int, now_ms: int) -> Usage:
        """Return the report for the leader, given the permits that queued records need."""
        self.available(now_ms)
        if (elapsed_ms := now_ms - self._window_ms) >= max(_WINDOW_MS, self.keep_ms):
            self._used_per_second = 1000 * self._used / elapsed_ms
            self._has_spare = self._expired > (_HEADROOM - 1) / 2 * self._used
            self._window_ms, self._used, self._expired = now_ms, 0, 0
        waiting += self.debt
        is_saturated = waiting > 0 and not self._has_spare
        # Ask for almost enough to empty the queue in a second; an empty queue wastes its share.
        # The less time a full queue covers, the more the recent usage counts.
        coverage = _QUEUE_RECORDS / max(_QUEUE_RECORDS, self.grant.per_second)
        demand = max(0, waiting - 0.5) + (1 - coverage) * self._used_per_second
        if not is_saturated:
            demand = min(demand, self._used_per_second * _HEADROOM + 0.5)
        pause_ms = max(0, self.requested_until_ms - now_ms)
        return Usage(self.grant.limit, self.grant.slots, demand, is_saturated, pause_ms)

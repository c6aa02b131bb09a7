"""Credit-based flow control, which is independent of acknowledgements.

A receiver grants cumulative totals of records and bytes. A sender may start a frame while it is
below both limits, and that frame may overshoot them, so a large record cannot be blocked forever.
Cumulative totals make lost and repeated grants harmless.

The window is what the receiver drains in `drain_window_ms`. It is at least a fixed floor, or the
smaller amount that the service needs queued (`incoming_lanes.IncomingLanesOwner`), and at most
`lane_window_bytes_max`. A frame takes at most half the window, so frames grow with the receiver's
throughput. The window is halved when the process's budget is above its threshold, and no credit is
granted when the budget is exhausted. A sender with nothing in flight always gets credit for one
frame. Every stage can therefore make progress, and a process that is full of records waiting for
their next stage can drain. The design follows Flink's buffer debloating, and the credit of its
network stack and of HTTP/2.
"""

from __future__ import annotations

from conveyor_sidecar.core.account.budget import Budget
from conveyor_sidecar.core.options import EngineOptions

_SAMPLE_MS = 50
_WEIGHT = 0.3
_BURSTY_MS = 2_000
_WORTH = 1 / 16
"""A grant costs a message, so while records are open it must add this fraction of the window."""
_WORTH_BEYOND = 1 / 8
"""The same fraction for a window that is larger than the receiver's minimum."""
_FLOOR_RECORDS = 2_000
_FLOOR_BYTES = 512 * 1024
"""The floor of the window, however slow the receiver has been.

With less than a full call or frame, the receiver would wait for records that cannot be sent.
"""
_HEAD_BYTES_MAX = 5
"""The maximum size of a record's tag and length prefix, which a source does not count."""


class DrainRate:
    """A receiver's throughput, as an exponentially weighted moving average.

    Attributes:
        is_bursty: Whether to weight samples by their duration. Upstream of a rate limit, records
            end in short bursts that say nothing about the throughput.
    """

    __slots__ = ("_bytes", "_records", "_since", "bytes_per_ms", "is_bursty", "records_per_ms")

    def __init__(self, now_ms: int) -> None:
        self.is_bursty = False
        self.records_per_ms = 0.0
        self.bytes_per_ms = 0.0
        self._records = 0
        self._bytes = 0
        self._since = now_ms

    def add(self, records: int, size: int, now_ms: int) -> None:
        """Count finished records."""
        self._records += records
        self._bytes += size
        elapsed = now_ms - self._since
        if elapsed >= _SAMPLE_MS:
            weight = min(1, elapsed / _BURSTY_MS) if self.is_bursty else _WEIGHT
            self.records_per_ms += weight * (self._records / elapsed - self.records_per_ms)
            self.bytes_per_ms += weight * (self._bytes / elapsed - self.bytes_per_ms)
            self._records = self._bytes = 0
            self._since = now_ms


class Credit:
    """The credit granted to one sender, as cumulative totals.

    Args:
        options: The window sizes.
        budget: The process's budget, which counts unused credit.
        now_ms: The current time.
        records_max: The most records that the receiver may hold, or None for the stage limit.
    """

    __slots__ = (
        "_budget",
        "_options",
        "_records_max",
        "bytes_limit",
        "drain",
        "received_bytes",
        "received_records",
        "records_limit",
        "short",
    )

    def __init__(
        self, options: EngineOptions, budget: Budget, now_ms: int, records_max: int | None = None
    ) -> None:
        self._options = options
        self._records_max = records_max or options.stage_records_max
        self._budget = budget
        self.drain = DrainRate(now_ms)
        self.received_records = 0
        self.received_bytes = 0
        self.records_limit = 0
        self.bytes_limit = 0
        self.short = False
        """Whether the last `renew` granted less than was useful, because others held the room."""

    @property
    def promised_records(self) -> int:
        """The unused credit in records."""
        return max(0, self.records_limit - self.received_records)

    @property
    def promised_bytes(self) -> int:
        """The unused credit in bytes."""
        return max(0, self.bytes_limit - self.received_bytes)

    @property
    def exhausted(self) -> bool:
        """Whether no frame can start, which takes credit in both units."""
        return not (self.promised_records and self.promised_bytes)

    @property
    def used_up(self) -> bool:
        """Whether the sender, by its own count, has reached a limit and may not start a frame."""
        counted_bytes = self.received_bytes - _HEAD_BYTES_MAX * self.received_records
        return self.received_records >= self.records_limit or counted_bytes >= self.bytes_limit

    def receive(self, records: int, size: int) -> None:
        """Count a received frame against the credit and the budget's promises."""
        budget = self._budget
        promised = self.records_limit - self.received_records
        if promised > 0:
            budget.promised_records -= min(promised, records)
        self.received_records += records
        promised = self.bytes_limit - self.received_bytes
        if promised > 0:
            budget.promised_bytes -= min(promised, size)
        self.received_bytes += size

    def close(self) -> None:
        """Return the unused credit to the budget."""
        self._unpromise()
        self.records_limit = min(self.records_limit, self.received_records)
        self.bytes_limit = min(self.bytes_limit, self.received_bytes)

    def renew(
        self,
        waiting_records: int,
        waiting_bytes: int,
        room: int,
        *,
        idle: bool,
        reach: int | None = None,
        speaks: bool = False,
    ) -> bool:
        """Raise the limits if a grant is due, and return whether they rose.

        Args:
            waiting_records: Records received but not yet processed.
            waiting_bytes: The same in bytes.
            room: How many more records the stage may hold.
            idle: Whether this sender has no unacknowledged frames here.
            reach: How many records the service needs queued, or None to use the floor.
            speaks: Whether a message goes to this sender anyway, so that a grant is free.
        """
        self.short = False
        options = self._options
        budget = self._budget
        needed = min(2 * options.frame_records, _FLOOR_RECORDS)
        if reach is not None:
            needed = min(needed, reach)
        drained = int(self.drain.records_per_ms * options.drain_window_ms)
        records = max(needed, min(drained, self._records_max))
        floor_bytes = min(2 * options.frame_bytes, _FLOOR_BYTES)
        size = max(floor_bytes, int(self.drain.bytes_per_ms * options.drain_window_ms))
        size = min(size, options.lane_window_bytes_max)
        if budget.tight:
            records, size = max(1, records // 2), size // 2
        remaining_records = self.promised_records
        remaining_bytes = self.promised_bytes
        enough = 3 / 4 if speaks else 1 / 2
        if remaining_records > records * enough and remaining_bytes > size * enough:
            return False
        wanted_records = records - waiting_records - remaining_records
        wanted_bytes = size - waiting_bytes - remaining_bytes
        more_records = min(wanted_records, room, budget.free_records)
        more_bytes = min(wanted_bytes, budget.free_bytes)
        self.short = budget.tight or more_records < wanted_records or more_bytes < wanted_bytes
        if idle and not (remaining_records and remaining_bytes):
            # An idle sender can always start one frame of any size.
            more_records = max(more_records, 1 - remaining_records)
            more_bytes = max(more_bytes, 1 - remaining_bytes)
        before = min(remaining_records / records, remaining_bytes / size)
        after = min(
            (remaining_records + more_records) / records, (remaining_bytes + more_bytes) / size
        )
        if not idle and after - before < (_WORTH if records == needed else _WORTH_BEYOND):
            return False  # The open records will end and free more room.
        if remaining_records + more_records <= 0 or remaining_bytes + more_bytes <= 0:
            return False  # Credit in only one unit is useless.
        return self._raise(more_records, more_bytes)

    def _raise(self, more_records: int, more_bytes: int) -> bool:
        if more_records <= 0 and more_bytes <= 0:
            return False
        self._unpromise()
        if more_records > 0:
            base = max(self.records_limit, self.received_records)
            self.records_limit = base + more_records
        if more_bytes > 0:
            self.bytes_limit = max(self.bytes_limit, self.received_bytes) + more_bytes
        self._promise()
        return True

    def _promise(self) -> None:
        self._budget.promised_records += self.promised_records
        self._budget.promised_bytes += self.promised_bytes

    def _unpromise(self) -> None:
        self._budget.promised_records -= self.promised_records
        self._budget.promised_bytes -= self.promised_bytes

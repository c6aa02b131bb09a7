"""Tells a reader when downstream services have stored the commit marks sent so far.

A pipeline is shut down as soon as its last partition is committed as finished. The last marks would
race with that, and each lost mark would leave deduplication records behind permanently. In an
exactly-once pipeline a barrier therefore follows the marks along every lane, and the reader commits
the end only when the barrier has come back, or after a timeout.
"""

from __future__ import annotations

from collections.abc import Callable

from conveyor_sidecar.core.lanes.ack_tracking import PendingAck

TIMEOUT_MS = 60_000
"""Long enough for the marks of thousands of partitions. A lost barrier is not resent."""
OPEN_MAX = 64
"""The maximum number of barriers that one lane waits for."""


class Barrier(PendingAck):
    """Invokes a callback when its last hold is released."""

    __slots__ = ("_passed",)

    def __init__(self, passed: Callable[[], None]) -> None:
        super().__init__()
        self._passed = passed

    def on_end(self) -> None:
        """See `PendingAck`."""
        self._passed()


class OpenBarriers:
    """The barriers that were sent on a lane and have not come back, by number."""

    __slots__ = ("_open",)

    def __init__(self) -> None:
        self._open: dict[int, Barrier] = {}

    def add(self, number: int, barrier: Barrier) -> None:
        """Hold a barrier until `passed`."""
        barrier.hold()
        self._open[number] = barrier
        if len(self._open) > OPEN_MAX:
            self.passed(next(iter(self._open)))

    def passed(self, number: int) -> None:
        """Release a barrier."""
        if (barrier := self._open.pop(number, None)) is not None:
            barrier.release()

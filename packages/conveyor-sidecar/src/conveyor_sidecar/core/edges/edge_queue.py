"""Records that wait for a lane."""

from __future__ import annotations

from collections import defaultdict, deque

from conveyor_sidecar.core.account.statistics import Backlog
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame, cut_tracked
from conveyor_sidecar.core.options import EngineOptions


class EdgeQueue:
    """Tracked frames in the order in which they leave, with their totals.

    Attributes:
        tracked_frames: What waits.
        records: Their number.
        bytes: Of their bodies.
        since_ms: Since when the first of them waits.
    """

    __slots__ = ("bytes", "records", "since_ms", "tracked_frames")

    def __init__(self) -> None:
        self.tracked_frames: deque[TrackedFrame] = deque()
        self.records = 0
        self.bytes = 0
        self.since_ms = 0

    def append(self, tracked: TrackedFrame, now_ms: int) -> None:
        """Let a tracked frame wait behind all others."""
        if not self.tracked_frames:
            self.since_ms = now_ms
        tracked.since_ms = now_ms
        self.tracked_frames.append(tracked)
        self.records += tracked.frame.count
        self.bytes += len(tracked.frame.body)

    def append_left(self, tracked: TrackedFrame) -> None:
        """Let a tracked frame go before all others: it has waited before."""
        self.tracked_frames.appendleft(tracked)
        self.records += tracked.frame.count
        self.bytes += len(tracked.frame.body)

    def count_into(self, backlog: Backlog) -> None:
        """Add the queued records to a backlog."""
        if self.tracked_frames:
            backlog.add(self.records, self.tracked_frames[0].since_ms)

    def cut_first(self, records: int) -> None:
        """Have the first tracked frame come to so many records; the rest of it waits behind it."""
        self.tracked_frames.extendleft(
            reversed(cut_tracked(self.tracked_frames.popleft(), records))
        )

    def pop(self) -> TrackedFrame:
        """Take the first."""
        tracked = self.tracked_frames.popleft()
        self.records -= tracked.frame.count
        self.bytes -= len(tracked.frame.body)
        return tracked


class EdgeQueues(defaultdict[int, EdgeQueue]):
    """The lines of one edge: one for all its consumers, or one for each."""

    def __init__(self) -> None:
        super().__init__(EdgeQueue)

    @property
    def occupied(self) -> bool:
        """Anything waits."""
        return any(line.tracked_frames for line in self.values())

    def take_all(self) -> list[TrackedFrame]:
        """Take everything, line by line."""
        tracked_frames: list[TrackedFrame] = []
        for line in self.values():
            while line.tracked_frames:
                tracked_frames.append(line.pop())
        return tracked_frames

    def full(self, options: EngineOptions, share: float = 1) -> bool:
        """Whether they hold this share of what may wait for an edge in memory."""
        records = size = 0
        for line in self.values():
            records += line.records
            size += line.bytes
        return (
            records >= options.stage_records_max * share
            or size >= options.lane_window_bytes_max * share
        )

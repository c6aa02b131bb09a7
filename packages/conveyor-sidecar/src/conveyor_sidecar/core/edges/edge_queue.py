"""The queues of records that are waiting for a lane."""

from __future__ import annotations

from collections import defaultdict, deque

from conveyor_sidecar.core.account.statistics import Backlog
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame, cut_tracked
from conveyor_sidecar.core.options import EngineOptions


class EdgeQueue:
    """A FIFO queue of tracked frames, with totals.

    Attributes:
        tracked_frames: The queued frames.
        records: The number of their records.
        bytes: The size of their bodies.
        since_ms: Since when the first of them has been waiting.
    """

    __slots__ = ("bytes", "records", "since_ms", "tracked_frames")

    def __init__(self) -> None:
        self.tracked_frames: deque[TrackedFrame] = deque()
        self.records = 0
        self.bytes = 0
        self.since_ms = 0

    def append(self, tracked: TrackedFrame, now_ms: int) -> None:
        """Add a frame at the end."""
        if not self.tracked_frames:
            self.since_ms = now_ms
        tracked.since_ms = now_ms
        self.tracked_frames.append(tracked)
        self.records += tracked.frame.count
        self.bytes += len(tracked.frame.body)

    def append_left(self, tracked: TrackedFrame) -> None:
        """Put a frame that was queued before back at the front."""
        self.tracked_frames.appendleft(tracked)
        self.records += tracked.frame.count
        self.bytes += len(tracked.frame.body)

    def count_into(self, backlog: Backlog) -> None:
        """Add the queued records to a backlog."""
        if self.tracked_frames:
            rows = sum([tracked.frame.rows for tracked in self.tracked_frames])
            backlog.add(rows, self.tracked_frames[0].since_ms)

    def cut_first(self, records: int) -> None:
        """Split the first frame after `records` records, keeping the rest next in line."""
        self.tracked_frames.extendleft(
            reversed(cut_tracked(self.tracked_frames.popleft(), records))
        )

    def pop(self) -> TrackedFrame:
        """Remove and return the first frame."""
        tracked = self.tracked_frames.popleft()
        self.records -= tracked.frame.count
        self.bytes -= len(tracked.frame.body)
        return tracked


class EdgeQueues(defaultdict[int, EdgeQueue]):
    """The queues of one edge: one shared by all consumers, or one per consumer."""

    def __init__(self) -> None:
        super().__init__(EdgeQueue)

    @property
    def occupied(self) -> bool:
        """Whether any frame is queued."""
        return any(line.tracked_frames for line in self.values())

    def take_all(self) -> list[TrackedFrame]:
        """Remove and return all frames, queue by queue."""
        tracked_frames: list[TrackedFrame] = []
        for line in self.values():
            while line.tracked_frames:
                tracked_frames.append(line.pop())
        return tracked_frames

    def full(self, options: EngineOptions, share: float = 1) -> bool:
        """Return whether the queues hold this fraction of an edge's in-memory limit."""
        records = size = 0
        for line in self.values():
            records += line.records
            size += line.bytes
        return (
            records >= options.stage_records_max * share
            or size >= options.lane_window_bytes_max * share
        )

"""Spills an edge's records to disk while its consumers are slow (`slow: spill`).

Records that do not fit in the edge's queues wait here in FIFO order, and move to the queues as room
appears. They are written to disk one frame at a time, which frees their memory, and are read back
shortly before they are needed. Spilling acknowledges nothing: the upstream sender still retains
these records, so no guarantee depends on the disk, and its contents are discarded on restart.

If the disk is full or the edge has reached its spill limit, the edge blocks and drops nothing. It
logs that once and retries.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.account.statistics import Backlog
from conveyor_sidecar.core.callbacks import Part
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.edges.edge_queue import EdgeQueue, EdgeQueues
from conveyor_sidecar.core.effects import ForgetSpilled, ReadSpilled, SpillFrame
from conveyor_sidecar.core.events import FrameSpilled, SpilledRead, SpillFailed
from conveyor_sidecar.core.journal.journal import Ids, ids_of
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame, merge_tracked
from conveyor_sidecar.core.table import Edge, InstanceKey
from conveyor_sidecar.core.timers import Timer

READ_AHEAD = 4
"""The number of frames that are read back before there is room for them."""

_NOTHING = Frame(0, b"", b"", b"", b"", b"", (), b"")


class _Spilled:
    """A frame that is on disk, or is being written or read.

    Attributes:
        tracked: Its records; the frame is empty while they are only on disk.
        ids: Their IDs, which stay in memory.
        records: The number of records.
        rows: The number of their rows.
        size: The size of their bodies.
        here: Whether the frame is in memory.
        asked: Whether a read has been requested.
    """

    __slots__ = ("asked", "here", "ids", "records", "rows", "size", "tracked")

    def __init__(self, tracked: TrackedFrame) -> None:
        self.tracked = tracked
        self.ids = ids_of(tracked.frame)
        self.records = tracked.frame.count
        self.rows = tracked.frame.rows
        self.size = len(tracked.frame.body)
        self.here = True
        self.asked = False


class Overflow:
    """The overflow of one edge at one producer instance.

    Args:
        context: The engine's context.
        owner: The producer, which is settled after each write or read.
        edge: The edge, which has the spill limit.
        producer: The producer's key, for counters and log messages.
    """

    def __init__(
        self, context: EngineContext, owner: Part, edge: Edge, producer: InstanceKey
    ) -> None:
        self._context = context
        self._owner = owner
        self._edge = edge
        self._producer = producer
        self._place = (producer, edge.name)
        self._new = EdgeQueue()
        self._spilled: dict[int, _Spilled] = {}
        self._writing = 0
        self._rest: Timer | None = None
        self._bytes = 0

    @property
    def empty(self) -> bool:
        """Whether no records are waiting here."""
        return not self._new.tracked_frames and not self._spilled

    @property
    def blocked(self) -> bool:
        """Whether spilling is not keeping up with new records."""
        options = self._context.options
        records, size = self._new.records, self._new.bytes
        if self._writing:
            records += self._spilled[self._writing].records
            size += self._spilled[self._writing].size
        return (
            records >= options.stage_records_max // 2 or size >= options.lane_window_bytes_max // 2
        )

    def count_into(self, backlog: Backlog) -> None:
        """Add the records that wait here, in memory or on disk, to a backlog."""
        self._new.count_into(backlog)
        if self._spilled:
            oldest = next(iter(self._spilled.values())).tracked.since_ms
            backlog.add(sum([one.rows for one in self._spilled.values()]), oldest)

    def held(self) -> Iterator[tuple[str, Ids]]:
        """Yield the state and the IDs of the waiting records."""
        yield from (("on-edge", ids_of(one.frame)) for one in self._new.tracked_frames)
        yield from (("spilled", one.ids) for one in self._spilled.values())

    def add(self, tracked: TrackedFrame) -> None:
        """Add records at the end."""
        self._new.append(tracked, self._context.now_ms)

    def takes(self, queues: EdgeQueues) -> bool:
        """Return whether new records must wait here, for lack of room or to keep order."""
        return not self.empty or queues.full(self._context.options, 0.5)

    def take(self, queues: EdgeQueues) -> TrackedFrame | None:
        """Take the first records if the queues have room and the records are in memory."""
        if queues.full(self._context.options, 0.5):
            return None
        for number, first in self._spilled.items():
            if not first.here:
                self._read_ahead()
                return None
            self._drop(number, first)
            return first.tracked
        return self._new.pop() if self._new.tracked_frames else None

    def write(self) -> None:
        """Spill one full frame of the records in memory, unless a write is in progress."""
        options = self._context.options
        new = self._new
        full = new.records >= options.frame_records or new.bytes >= options.frame_bytes
        if self.empty:
            self._context.spills_refused.pop(self._place, None)
        if self._writing or self._rest is not None or not full:
            return
        if self._bytes + options.frame_bytes > self._edge.spill_bytes:
            self._trouble("it has reached its spill limit")
            return
        tracked_frames = [new.pop()]
        records, size = tracked_frames[0].frame.count, len(tracked_frames[0].frame.body)
        while new.tracked_frames:
            frame = new.tracked_frames[0].frame
            records += frame.count
            size += len(frame.body)
            if records > options.frame_records or size > options.frame_bytes:
                break
            tracked_frames.append(new.pop())
        tracked = merge_tracked(tracked_frames)
        self._writing = next(self._context.numbers)
        spilled = self._spilled[self._writing] = _Spilled(tracked)
        self._bytes += spilled.size
        self._context.spills[self._writing] = self
        self._context.emit(SpillFrame(self._writing, tracked.frame))

    def answered(self, event: FrameSpilled | SpillFailed | SpilledRead) -> None:
        """See `callbacks.Spiller`."""
        match event:
            case FrameSpilled(number):
                self._on_written(number)
            case SpillFailed(number, reason):
                self._on_failed(number, reason)
            case SpilledRead(number, frame):
                self._on_read(number, frame)

    def _on_written(self, number: int) -> None:
        """Free the memory of a frame that is now on disk."""
        self._writing = 0
        self._context.spills_refused.pop(self._place, None)
        spilled = self._spilled[number]
        self._context.budget.bytes -= spilled.size
        self._context.counters(self._producer).spilled += spilled.rows
        spilled.tracked.frame = _NOTHING
        spilled.here = False
        self._context.touch(self._owner)

    def _on_failed(self, number: int, reason: str) -> None:
        """Keep a frame in memory after a failed write, which may make the edge block."""
        self._writing = 0
        spilled = self._spilled.pop(number)
        del self._context.spills[number]
        self._bytes -= spilled.size
        self._new.append_left(spilled.tracked)
        self._trouble(reason)

    def _on_read(self, number: int, frame: Frame) -> None:
        """Restore a frame that was read back."""
        spilled = self._spilled[number]
        self._context.budget.bytes += spilled.size
        spilled.tracked.frame = frame
        spilled.here = True
        self._context.touch(self._owner)

    def close(self) -> list[TrackedFrame]:
        """Return all waiting records, because the producer is gone."""
        if self._rest is not None:
            self._rest.cancel()
        self._context.spills_refused.pop(self._place, None)
        tracked_frames = [spilled.tracked for spilled in self._spilled.values()]
        for number, spilled in list(self._spilled.items()):
            self._drop(number, spilled)
        while self._new.tracked_frames:
            tracked_frames.append(self._new.pop())
        return tracked_frames

    def _drop(self, number: int, spilled: _Spilled) -> None:
        """Delete a frame's copy on disk."""
        del self._spilled[number]
        del self._context.spills[number]
        self._bytes -= spilled.size
        if self._writing == number:
            self._writing = 0
        self._context.emit(ForgetSpilled(number))

    def _read_ahead(self) -> None:
        for number, spilled in islice(self._spilled.items(), READ_AHEAD):
            if not spilled.here and not spilled.asked:
                spilled.asked = True
                self._context.emit(ReadSpilled(number))

    def _trouble(self, reason: str) -> None:
        """Pause spilling for a while, and log the reason once per episode."""
        if self._place not in self._context.spills_refused:
            self._context.spills_refused[self._place] = reason
            self._context.note(
                "an edge cannot spill to disk and will block when its memory is full",
                pipeline=self._producer.pipeline,
                edge=self._edge.name,
                reason=reason,
            )
        due = self._context.now_ms + self._context.options.dead_letter_retry_ms
        self._rest = self._context.timers.at(due, self._rested)

    def _rested(self) -> None:
        self._rest = None
        self._context.touch(self._owner)

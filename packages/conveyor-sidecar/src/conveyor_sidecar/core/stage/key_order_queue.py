"""The queue of records waiting for a service, which preserves any required order.

On an ordered edge each record carries its turn (`order`). A record may be dispatched when no
earlier record of its turn is in progress: in a call, waiting for a retry, or waiting to be
dead-lettered. Records that must wait are parked, and others pass them. Parked records remain
unacknowledged, so their lanes run out of credit if too many accumulate.

A turn is *taken* when its records are dispatched, and *free* when none of them is in progress.
Records of one turn may share a call, in order. A failed record returns to the front of the parked
records, unless it can be retried on its own.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.lanes.ack_tracking import (
    PendingAck,
    TrackedFrame,
    cut_to_fit,
    merge_tracked,
    split_tracked,
)


class KeyOrderQueue:
    """Decides which of an instance's records are dispatched next.

    Args:
        on_free: Called when turns become free other than by the end of a call.
        discard: Drops a tracked frame if it is abandoned, and returns whether it did.

    Attributes:
        fresh_records: The number of unparked records waiting for their first delivery.
        fresh_bytes: The size of their bodies.
    """

    def __init__(
        self, on_free: Callable[[], None], discard: Callable[[TrackedFrame], bool]
    ) -> None:
        self._fresh: deque[TrackedFrame] = deque()
        self._parked: deque[TrackedFrame] = deque()
        self._taken: set[int] = set()
        self._awaited: set[int] = set()
        self._look_again = False
        self._returned = 0
        self._on_free = on_free
        self._discard = discard
        self.fresh_records = 0
        self.fresh_bytes = 0

    @property
    def has_parked(self) -> bool:
        """Whether any parked records may have become ready."""
        return self._look_again and bool(self._parked)

    @property
    def has_some(self) -> bool:
        """Whether `next` may return records."""
        return bool(self._fresh) or self.has_parked

    @property
    def free_for_all(self) -> bool:
        """Whether no records are waiting and no turn is taken."""
        return not (self._fresh or self._parked or self._taken)

    @property
    def tracked_frames(self) -> list[TrackedFrame]:
        """All waiting frames."""
        return [*self._parked, *self._fresh]

    def add(self, tracked: TrackedFrame) -> None:
        """Queue records for their first delivery."""
        self._fresh.append(tracked)
        self._count_fresh(tracked, 1)

    def clear(self) -> None:
        """Discard all waiting records."""
        self.fresh_records = self.fresh_bytes = 0
        self._fresh.clear()
        self._parked.clear()

    def remove(self, places: Mapping[TrackedFrame, Collection[int]]) -> None:
        """Remove the records at these indexes of waiting frames, keeping the others' order."""
        for queue in (self._parked, self._fresh):
            for _ in range(len(queue)):
                tracked = queue.popleft()
                if tracked not in places:
                    queue.append(tracked)
                    continue
                kept = sorted(set(range(tracked.frame.count)).difference(places[tracked]))
                frames = [tracked.frame.select(kept)] if kept else []
                queue.extend(split_tracked(tracked, frames, tracked.attempt, tracked.refusals))
        self.fresh_records = self.fresh_bytes = 0
        for tracked in self._fresh:
            self._count_fresh(tracked, 1)

    def remove_unordered(self, take: Callable[[TrackedFrame], bool]) -> None:
        """Offer each unordered frame to `take`, and remove those that it accepts."""
        for _ in range(len(self._fresh)):
            tracked = self._fresh.popleft()
            if not tracked.frame.key_hashes_column and take(tracked):
                self._count_fresh(tracked, -1)
            else:
                self._fresh.append(tracked)

    def take_newest(self) -> TrackedFrame | None:
        """Dispatch the last record that need not wait, among those with the fewest attempts."""
        blocked = set(self._taken)
        newest, place = None, 0
        for tracked in self.tracked_frames:
            turns = tracked.frame.key_hashes
            ready = tracked.frame.count - 1 if turns is None else None
            for index, turn in enumerate(turns or ()):
                if turn not in blocked:
                    blocked.add(turn)
                    ready = index
            if ready is not None and (newest is None or tracked.attempt <= newest.attempt):
                newest, place = tracked, ready
        if newest is None:
            return None
        found = newest.fork(newest.frame.select([place]), newest.attempt, newest.refusals)
        if newest.suspicion is not None and newest.frame.count > 1:
            newest.suspicion = newest.suspicion.of_part()
        found.suspicion = newest.suspicion
        self.remove({newest: [place]})
        self.take(found.frame)
        self._look_again = True
        return found

    def next(self, records_max: int, bytes_max: int) -> TrackedFrame | None:
        """Return the next call's records, within both limits or just one, or else None."""
        if len(self._fresh) == 1 and not (self._look_again or self._taken):
            frame = self._fresh[0].frame
            fits = frame.count <= records_max and len(frame.body) <= bytes_max
            if fits and not frame.key_hashes_column:
                tracked = self._fresh.popleft()
                self.fresh_records = self.fresh_bytes = 0
                return None if self._discard(tracked) else tracked
        load = _Load(records_max, bytes_max)
        if self._look_again:
            self._look_again = False
            self._awaited.clear()
            parked, self._parked = self._parked, deque()
            self._gather(parked, load)
            if parked:
                self._parked += parked
                self._look_again = True
        if not self._look_again:
            self._gather(self._fresh, load)
        if not load.tracked_frames:
            return None
        tracked = merge_tracked(load.tracked_frames)
        self._taken.update(tracked.frame.key_hashes or ())
        return tracked

    def free(self, frame: Frame) -> None:
        """Free the turns of a finished call, unless `again` or `hold` retakes them."""
        turns = frame.key_hashes
        self._returned = 0
        if turns is not None:
            self._taken.difference_update(turns)
            self._look_again = self._look_again or not self._awaited.isdisjoint(turns)

    def again(self, tracked: TrackedFrame) -> TrackedFrame | None:
        """Retake the turns of failed records, parking those that must wait for others.

        Call this after `free`, for the parts of a call in their order.
        """
        now, later = self._divide(tracked)
        if later is not None:
            self.park(later)
        if now is not None:
            self._taken.update(now.frame.key_hashes or ())
        return now

    def take(self, frame: Frame) -> None:
        """Retake the turns of records of the finished call that are the first of their turns."""
        self._taken.update(frame.key_hashes or ())

    def park(self, tracked: TrackedFrame) -> None:
        """Park records of the finished call ahead of all later records."""
        self._parked.insert(self._returned, tracked)
        self._returned += 1
        self._look_again = True

    def hold(self, frame: Frame) -> PendingAck:
        """Take the turns of these records until the returned pending ack ends."""
        turns = frozenset(frame.key_hashes or ())
        self._taken |= turns
        return _Hold(self, turns)

    def end_hold(self, turns: frozenset[int]) -> None:
        """Free the turns of a `hold`."""
        self._taken -= turns
        self._look_again = True
        self._on_free()

    def _gather(self, queue: deque[TrackedFrame], load: _Load) -> None:
        """Fill a load with the ready records of a queue, parking the others."""
        fresh = queue is self._fresh
        while queue and not load.full:
            tracked = queue.popleft()
            if fresh:
                self._count_fresh(tracked, -1)
            if self._discard(tracked):
                continue
            now, later = self._divide(tracked)
            if later is not None:
                self._parked.append(later)
                self._awaited.update(later.frame.key_hashes or ())
            if now is not None:
                for left in reversed(load.add(now)):
                    queue.appendleft(left)
                    if fresh:
                        self._count_fresh(left, 1)

    def _count_fresh(self, tracked: TrackedFrame, times: int) -> None:
        self.fresh_records += times * tracked.frame.count
        self.fresh_bytes += times * len(tracked.frame.body)

    def _divide(self, tracked: TrackedFrame) -> tuple[TrackedFrame | None, TrackedFrame | None]:
        """Split `tracked` into the records whose turns are free and the others."""
        taken = self._taken
        turns = tracked.frame.key_hashes
        if not taken or turns is None or taken.isdisjoint(turns):
            return tracked, None
        if taken.issuperset(turns):
            return None, tracked
        free = [place for place, turn in enumerate(turns) if turn not in taken]
        others = [place for place, turn in enumerate(turns) if turn in taken]
        frames = [tracked.frame.select(places) for places in (free, others)]
        now, later = split_tracked(tracked, frames, tracked.attempt, tracked.refusals)
        return now, later


class _Load:
    """The records being collected for one call."""

    def __init__(self, records_max: int, bytes_max: int) -> None:
        self.tracked_frames: list[TrackedFrame] = []
        self.full = False
        self._records_max = records_max
        self._bytes_max = bytes_max
        self._records = 0
        self._bytes = 0

    def add(self, tracked: TrackedFrame) -> Sequence[TrackedFrame]:
        """Add as much of a tracked frame as fits, and return the remainder in order.

        Previously delivered records are not merged with others, nor ordered with unordered ones.
        """
        frame = tracked.frame
        alone = tracked.attempt > 1 or tracked.refusals > 0 or tracked.suspicion is not None
        if self.tracked_frames:
            other = bool(self.tracked_frames[0].frame.key_hashes_column) != bool(
                frame.key_hashes_column
            )
            records, size = self._records + frame.count, self._bytes + len(frame.body)
            if alone or other or records > self._records_max or size > self._bytes_max:
                self.full = True
                return (tracked,)
            self._records, self._bytes = records, size
            self.tracked_frames.append(tracked)
            return ()
        self.full = alone
        head, *rest = cut_to_fit(tracked, self._records_max, self._bytes_max)
        if rest:
            self.full = True
            self.tracked_frames.append(head)
            return rest
        self._records, self._bytes = frame.count, len(frame.body)
        self.tracked_frames.append(tracked)
        return ()


class _Hold(PendingAck):
    """Holds the turns of records that are not in a call."""

    __slots__ = ("_turns", "_which")

    def __init__(self, turns: KeyOrderQueue, which: frozenset[int]) -> None:
        super().__init__()
        self._turns = turns
        self._which = which

    def on_end(self) -> None:
        """Free the turns."""
        self._turns.end_hold(self._which)

"""Keeps a slow instance from holding back the others on an unordered edge.

A source reads only so far beyond its oldest unacknowledged record. Credit lets every consumer queue
a second or two of work, so a slow consumer would use up that distance while the fast ones sit idle.
The producer therefore measures each lane's throughput, and limits a straggler's records in flight
to what it can finish about as soon as the fastest lane finishes its own. If even that takes too
long, because its calls are slow at any size, the straggler gets only an occasional frame.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection

from conveyor_registry.core.strategies import Target
from conveyor_sidecar.core.lanes.lane import LaneProducer

HORIZON_MIN_MS = 20
"""A lane that acknowledges within this time is never a straggler."""
_SLOWER = 0.7
"""A straggler has less than this fraction of the fastest lane's throughput."""
_READ_AHEAD_SHARE = 0.7
_LATE = 1.5
_SMOOTHING = 0.3
_TIMED_MAX = 4_096
_SUSPENSION_GROWTH, _SUSPENSION_MAX_MS = 6, 30_000
"""A straggler that is late even within its limit is suspended, for longer each time."""


class LaneMeter(Target):
    """The measurements of one lane. Its load is in records.

    Attributes:
        lane: The lane.
        per_ms: The records that it acknowledges per millisecond while it has any; 0 if unknown.
        floor_ms: Its shortest latency, which approximates the fixed cost of a call; 0 if unknown.
        active_ms: When it was opened, last acknowledged a frame, or got one after being idle.
        limit: For a straggler, the maximum number of records in flight; otherwise 0.
        late_ms: A straggler that takes longer than this makes the other lanes wait.
    """

    __slots__ = (
        "_in_flight",
        "_resumes_ms",
        "_suspension_ms",
        "active_ms",
        "floor_ms",
        "lane",
        "late_ms",
        "limit",
        "per_ms",
    )

    def __init__(self, lane: LaneProducer, now_ms: int) -> None:
        super().__init__()
        self.lane = lane
        self.per_ms = 0.0
        self.active_ms = now_ms
        self.floor_ms = self.limit = self.late_ms = self._resumes_ms = self._suspension_ms = 0
        self._in_flight: deque[tuple[int, int, int]] = deque(maxlen=_TIMED_MAX)
        """The sequence of each frame, when it was sent, and the load including it."""

    def has_room(self, now_ms: int) -> bool:
        """Return whether the lane's limit, if it has one, allows another frame."""
        return not self.limit or (self.load < self.limit and now_ms >= self._resumes_ms)

    def sent(self, sequence: int, now_ms: int) -> None:
        """Start timing a frame that the lane has just retained."""
        if len(self.lane.retained) == 1:
            self._in_flight.clear()  # Frames may have been withdrawn without an acknowledgement.
        if not self._in_flight:
            self.oldest_ms = self.active_ms = now_ms
        self.load = self.lane.outstanding_records
        self._in_flight.append((sequence, now_ms, self.load))

    def acknowledged(self, now_ms: int) -> None:
        """Measure the leading frames that are no longer retained."""
        in_flight, retained = self._in_flight, self.lane.retained
        self.load, self.active_ms = self.lane.outstanding_records, now_ms
        load = sent_ms = 0
        while in_flight and in_flight[0][0] not in retained:
            _, sent_ms, load = in_flight.popleft()
        if not load:
            return
        took_ms = max(1, now_ms - sent_ms)
        self.observe(took_ms, now_ms)
        self.floor_ms = min(took_ms, self.floor_ms or took_ms)
        if not self.limit:
            self._suspension_ms = 0
        elif load <= self.limit and took_ms > self.late_ms and sent_ms >= self._resumes_ms:
            longer_ms = max(took_ms, _SUSPENSION_GROWTH * self._suspension_ms)
            self._suspension_ms = min(longer_ms, _SUSPENSION_MAX_MS)
            self._resumes_ms = now_ms + self._suspension_ms
        self.per_ms += (load / took_ms - self.per_ms) * (_SMOOTHING if self.per_ms else 1)
        if in_flight:
            self.oldest_ms = in_flight[0][1]


def limit_stragglers(
    meters: Collection[LaneMeter], read_ahead: int, now_ms: int
) -> LaneMeter | None:
    """Update each lane's limit. Return the fastest lane, or None if no lane is limited.

    Args:
        meters: The lanes of an edge.
        read_ahead: How many records the producer may hold.
        now_ms: The current time.
    """
    fastest = max(meters, key=lambda one: one.per_ms)
    if not fastest.per_ms:
        return None
    read_ahead_ms = _READ_AHEAD_SHARE * read_ahead / sum([one.per_ms for one in meters])
    fastest_ms = fastest.delay_ms(now_ms)
    # Where calls have a fixed cost, a lane seems slow merely because it has had few records.
    horizon_ms = max(HORIZON_MIN_MS, 3 * fastest.floor_ms, min(read_ahead_ms, 2 * fastest_ms))
    for one in meters:
        is_slow = 0 < one.per_ms < _SLOWER * fastest.per_ms
        straggles = is_slow and (
            one.limit or one.delay_ms(now_ms) > max(horizon_ms, fastest_ms / _SLOWER)
        )
        one.limit = 1 + int(one.per_ms * horizon_ms) if straggles else 0
        one.late_ms = int(_LATE * max(read_ahead_ms, fastest_ms, horizon_ms))
    return fastest if any(one.limit for one in meters) else None

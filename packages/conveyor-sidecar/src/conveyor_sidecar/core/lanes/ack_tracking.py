"""Custody: who waits for the end of which records.

Rule R1 of the data plane: whoever sends records keeps them until they are done, and they are done
only when every record and everything derived from it has ended. Inside one sidecar this is a count.

A `PendingAck` stands for records that somebody outside waits for: a frame received on a lane (its
producer waits for DONE) or a batch read from a source (its position waits to move). A
`TrackedFrame` is records on their way through the sidecar: in a queue, in a call, on an outgoing
lane or on the way to the dead letters. It holds every pending ack that its records come from. When
the last tracked frame lets go, the pending ack has ended, and that is the only way in which it
ends.

The count is per frame and not per record: what was merged from several frames keeps all of them
open until it has ended. That costs a little latency of DONE under failures and saves all accounting
per record; only of frames that end in parts it is told which records have (`partial_ends`).

An *abandoned* pending ack is one whose end nobody waits for any more: its lane was given up by the
producer, or its partition has another owner. What is abandoned altogether need not be carried on,
except into a sink, where another frame may already wait for it.

Before a pending ack ends, it is told which of its source records led to a dead letter, at any stage
downstream (`PendingAck.report`). Transactional services rely on this: they treat a record without
a report as fully processed, and ignore a redrive of it. So any code that ends records without
knowing their outcome must report the outcome as unknown.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence, Set
from itertools import accumulate

from conveyor_sdk.carrier.frame import Frame, merge_frames
from conveyor_sidecar.core.lanes.record_index import RecordIndex, SourceRecord
from conveyor_sidecar.core.stage.suspects import Suspicion

_NONE: frozenset[SourceRecord] = frozenset()


class PendingAck:
    """Records whose end somebody outside this sidecar waits for.

    It begins with one hold, that of its maker, who lets go when every first tracked frame is made.

    Attributes:
        dead_letters: The source records that were dead-lettered, or whose outputs were.
        outcome_unknown: Other records may not have been written either.
    """

    __slots__ = ("abandoned", "dead_letters", "ended", "outcome_unknown", "pending", "waiters")

    def __init__(self) -> None:
        self.dead_letters: Set[SourceRecord] = _NONE
        self.outcome_unknown = False
        self.pending = 1
        self.ended = False
        self.abandoned = False
        self.waiters: list[PendingAck] = []

    def hold(self) -> None:
        """Keep it open until the matching `release`."""
        self.pending += 1

    def release(self) -> None:
        """Let go; the last one ends it and lets go of those that waited for it."""
        self.pending -= 1
        if self.pending:
            return
        self.ended = True
        self.on_end()
        waiters, self.waiters = self.waiters, []
        for waiter in waiters:
            waiter.share_outcome(self)
            waiter.release()

    def report(self, dead_letters: Set[SourceRecord] = _NONE, *, unknown: bool = False) -> None:
        """Record that some records were not written; the caller still holds the ack."""
        self.outcome_unknown |= unknown
        if isinstance(self.dead_letters, set):
            self.dead_letters.update(dead_letters)
        else:
            self.dead_letters = set(dead_letters)

    def share_outcome(self, first: PendingAck) -> None:
        """Take the outcome of an earlier delivery of the same records."""
        if first.dead_letters or first.outcome_unknown:
            self.report(first.dead_letters, unknown=first.outcome_unknown)

    def wait_for(self, other: PendingAck) -> None:
        """Do not end before `other`: it carries the same records, and it came first."""
        self.hold()
        other.waiters.append(self)

    @property
    def unwanted(self) -> bool:
        """Nobody waits for its end."""
        return self.abandoned

    @property
    def over(self) -> bool:
        """All records that somebody waits for together have ended."""
        return self.ended

    def part_ended(self, index: RecordIndex, open_places: Collection[int]) -> None:
        """Some of its records have ended, others have not; see `partial_ends`."""

    def on_end(self) -> None:
        """Tell whoever waits; called once."""
        raise NotImplementedError


class TrackedFrame:
    """Records on their way, with one hold on each pending ack that they come from.

    Attributes:
        frame: The records.
        acks: Whose end depends on them.
        attempt: Which delivery to the stage comes next, or is under way: from 1.
        refusals: Deliveries in a row that did not count (busy, unreachable); they lengthen the
            back-off.
        since_ms: Since when they are on their out-edge.
        suspicion: What speaks against them, if their service died with them.
        ended: Their consumer has ended them; they are kept for the sake of those before them.
        tried: Instances of the consuming stage at which they have failed, by number.
    """

    __slots__ = (
        "acks",
        "attempt",
        "ended",
        "frame",
        "refusals",
        "since_ms",
        "suspicion",
        "tried",
    )

    def __init__(
        self, frame: Frame, acks: Sequence[PendingAck], attempt: int = 1, refusals: int = 0
    ) -> None:
        self.frame = frame
        self.acks = acks
        self.attempt = attempt
        self.refusals = refusals
        self.since_ms = 0
        self.suspicion: Suspicion | None = None
        self.ended = False
        self.tried: frozenset[int] = frozenset()

    @property
    def abandoned(self) -> bool:
        """Nobody waits for any of it."""
        for ack in self.acks:  # noqa: SIM110 - every record comes by here, and `all` needs frames
            if not ack.unwanted:
                return False
        return True

    def fork(self, frame: Frame, attempt: int = 1, refusals: int = 0) -> TrackedFrame:
        """Return a further tracked frame, for records that come from this one."""
        for ack in self.acks:
            ack.pending += 1
        made = TrackedFrame(frame, self.acks, attempt, refusals)
        made.since_ms, made.tried = self.since_ms, self.tried
        return made

    def report(self, dead_letters: Set[SourceRecord] = _NONE, *, unknown: bool = False) -> None:
        """See `PendingAck.report`."""
        for ack in self.acks:
            ack.report(dead_letters, unknown=unknown)

    def release(self) -> None:
        """Its records have ended, or other tracked frames carry them."""
        for ack in self.acks:
            ack.release()


def merge_tracked(tracked_frames: Sequence[TrackedFrame]) -> TrackedFrame:
    """Return one in the place of all `tracked_frames`, which must not be used any more."""
    if len(tracked_frames) == 1:
        return tracked_frames[0]
    acks = [ack for tracked in tracked_frames for ack in tracked.acks]
    if len(once := dict.fromkeys(acks)) < len(acks):
        acks = _held_once(acks, once)
    merged = TrackedFrame(merge_frames([tracked.frame for tracked in tracked_frames]), acks)
    merged.since_ms = tracked_frames[0].since_ms
    return merged


def _held_once(acks: Sequence[PendingAck], once: Iterable[PendingAck]) -> list[PendingAck]:
    """Let go of what parts of one frame hold more than once, or it doubles whenever they meet."""
    kept = list(once)
    for ack in acks:
        ack.pending -= 1
    for ack in kept:
        ack.pending += 1
    return kept


def split_tracked(
    tracked: TrackedFrame, frames: Iterable[Frame], attempt: int, refusals: int
) -> list[TrackedFrame]:
    """Return one for each frame in the place of `tracked`, which must not be used any more."""
    parts = [tracked.fork(frame, attempt, refusals) for frame in frames]
    if tracked.suspicion is not None:
        for part in parts:
            part.suspicion = tracked.suspicion.of_part() if len(parts) > 1 else tracked.suspicion
    tracked.release()
    return parts


def cut_tracked(tracked: TrackedFrame, records: int) -> list[TrackedFrame]:
    """Return the first `records` of a tracked frame and its rest, in the place of `tracked`."""
    frame = tracked.frame
    frames = [frame.select(range(records)), frame.select(range(records, frame.count))]
    return split_tracked(tracked, frames, tracked.attempt, tracked.refusals)


def cut_to_fit(tracked: TrackedFrame, records_max: int, bytes_max: int) -> list[TrackedFrame]:
    """Return what is within both limits, or one record, and the rest if there is any."""
    frame = tracked.frame
    records, size = min(frame.count, records_max), len(frame.body)
    if size > bytes_max:
        sizes = accumulate(frame.lengths[:records])
        records = max(1, sum(1 for size in sizes if size <= bytes_max))
    return [tracked] if records == frame.count else cut_tracked(tracked, records)


def set_apart(
    tracked: TrackedFrame, runs: Sequence[tuple[Suspicion | None, int]]
) -> list[TrackedFrame]:
    """Return `tracked` in parts, in order, each with what speaks against so many records."""
    if not runs:
        return [tracked]
    parts: list[TrackedFrame] = []
    start = 0
    for suspicion, count in runs:
        frame = tracked.frame.select(range(start, start + count))
        parts.append(tracked.fork(frame, attempt=1 if suspicion is None else 2))
        parts[-1].suspicion = suspicion
        start += count
    tracked.release()
    return parts

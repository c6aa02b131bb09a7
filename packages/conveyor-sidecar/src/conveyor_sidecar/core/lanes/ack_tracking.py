"""Tracks when received records can be acknowledged.

Invariant R1: a sender retains records until they are acknowledged, and a record is acknowledged
only when it and every record derived from it have been written, filtered, dropped by policy or
dead-lettered. The code calls such a record *ended*. Within one sidecar this is implemented by
reference counting.

A `PendingAck` represents records whose acknowledgement is awaited outside the engine: a frame
received on a lane, whose producer waits for DONE, or a batch read from a source, whose position
waits to advance. A `TrackedFrame` holds records as they move through the sidecar: in a queue, in a
call, on an outgoing lane, or on their way to the dead-letter store. It holds a reference to every
pending ack that its records derive from. A pending ack ends when the last tracked frame releases
it, and in no other way.

References are counted per frame, not per record, so a frame merged from several keeps all of them
open until it ends. That delays DONE slightly under failures and avoids all per-record bookkeeping.
Individual records are reported only for frames that end in parts (`partial_acks`).

A pending ack is *abandoned* when its acknowledgement is no longer awaited, because the producer
closed its lane or its partition has another owner. Records whose acks are all abandoned need no
further processing, except at a sink, where a duplicate frame may already be waiting for them.

Before a pending ack ends, `PendingAck.report` tells it which of its source records led to a dead
letter at any downstream stage. Transactional services rely on this: they treat a record without a
report as fully processed, and ignore a redrive of it. Any code that ends records without knowing
their outcome must therefore report the outcome as unknown.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence, Set
from itertools import accumulate

from conveyor_sdk.carrier.frame import Frame, merge_frames
from conveyor_sidecar.core.lanes.record_index import RecordIndex, SourceRecord
from conveyor_sidecar.core.stage.suspects import Suspicion

_NONE: frozenset[SourceRecord] = frozenset()


class PendingAck:
    """Records whose acknowledgement is awaited outside this sidecar.

    It starts with one hold, which its creator releases after creating the first tracked frames.

    Attributes:
        dead_letters: The source records that were dead-lettered, or whose outputs were.
        outcome_unknown: Whether other records may not have been written either.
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
        """Release one hold. The last release ends it and releases its waiters."""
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
        """Record that some records were not written. The caller must still hold the ack."""
        self.outcome_unknown |= unknown
        if isinstance(self.dead_letters, set):
            self.dead_letters.update(dead_letters)
        else:
            self.dead_letters = set(dead_letters)

    def share_outcome(self, first: PendingAck) -> None:
        """Adopt the outcome of an earlier delivery of the same records."""
        if first.dead_letters or first.outcome_unknown:
            self.report(first.dead_letters, unknown=first.outcome_unknown)

    def wait_for(self, other: PendingAck) -> None:
        """Stay open until `other` ends, which carries the same records and came first."""
        self.hold()
        other.waiters.append(self)

    @property
    def unwanted(self) -> bool:
        """Whether its acknowledgement is no longer awaited."""
        return self.abandoned

    @property
    def over(self) -> bool:
        """Whether all the records that are acknowledged together with it have ended."""
        return self.ended

    def part_ended(self, index: RecordIndex, open_places: Collection[int]) -> None:
        """Note that some of its records have ended; see `partial_acks`."""

    def on_end(self) -> None:
        """Deliver the acknowledgement. Called exactly once."""
        raise NotImplementedError


class TrackedFrame:
    """Records in progress, with one hold on each pending ack that they derive from.

    Attributes:
        frame: The records.
        acks: The pending acks that cannot end before these records.
        attempt: The number of the current or next delivery to the stage, from 1.
        refusals: Consecutive deliveries that did not count as attempts (busy or unreachable). They
            lengthen the backoff.
        since_ms: When the records were put on their outgoing edge.
        suspicion: The evidence against the records, if their service crashed while it had them.
        ended: Whether the consumer has acknowledged them. They are still retained until earlier
            frames are acknowledged.
        tried: The numbers of the consumer instances at which they have failed.
        is_held: Whether the circuit breaker has kept them out of the dead letters.
    """

    __slots__ = (
        "acks",
        "attempt",
        "ended",
        "frame",
        "is_held",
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
        self.ended = self.is_held = False
        self.tried: frozenset[int] = frozenset()

    @property
    def abandoned(self) -> bool:
        """Whether none of its acknowledgements is awaited any more."""
        for ack in self.acks:  # noqa: SIM110 - a hot path, and a generator is slower
            if not ack.unwanted:
                return False
        return True

    def fork(self, frame: Frame, attempt: int = 1, refusals: int = 0) -> TrackedFrame:
        """Return a new tracked frame for records derived from this one."""
        for ack in self.acks:
            ack.pending += 1
        made = TrackedFrame(frame, self.acks, attempt, refusals)
        made.since_ms, made.tried, made.is_held = self.since_ms, self.tried, self.is_held
        return made

    def report(self, dead_letters: Set[SourceRecord] = _NONE, *, unknown: bool = False) -> None:
        """See `PendingAck.report`."""
        for ack in self.acks:
            ack.report(dead_letters, unknown=unknown)

    def release(self) -> None:
        """Release its acks, because its records have ended or moved to other frames."""
        for ack in self.acks:
            ack.release()


def merge_tracked(tracked_frames: Sequence[TrackedFrame]) -> TrackedFrame:
    """Merge tracked frames into one. The originals must not be used afterwards."""
    if len(tracked_frames) == 1:
        return tracked_frames[0]
    acks = [ack for tracked in tracked_frames for ack in tracked.acks]
    if len(once := dict.fromkeys(acks)) < len(acks):
        acks = _held_once(acks, once)
    merged = TrackedFrame(merge_frames([tracked.frame for tracked in tracked_frames]), acks)
    merged.since_ms = tracked_frames[0].since_ms
    return merged


def _held_once(acks: Sequence[PendingAck], once: Iterable[PendingAck]) -> list[PendingAck]:
    """Reduce duplicate holds to one, or they would double on each split and merge."""
    kept = list(once)
    for ack in acks:
        ack.pending -= 1
    for ack in kept:
        ack.pending += 1
    return kept


def split_tracked(
    tracked: TrackedFrame, frames: Iterable[Frame], attempt: int, refusals: int
) -> list[TrackedFrame]:
    """Replace `tracked` with one tracked frame per frame. Do not use it afterwards."""
    parts = [tracked.fork(frame, attempt, refusals) for frame in frames]
    if tracked.suspicion is not None:
        for part in parts:
            part.suspicion = tracked.suspicion.of_part() if len(parts) > 1 else tracked.suspicion
    tracked.release()
    return parts


def cut_tracked(tracked: TrackedFrame, records: int) -> list[TrackedFrame]:
    """Replace `tracked` with its first `records` records and the remainder."""
    frame = tracked.frame
    frames = [frame.select(range(records)), frame.select(range(records, frame.count))]
    return split_tracked(tracked, frames, tracked.attempt, tracked.refusals)


def cut_to_fit(tracked: TrackedFrame, records_max: int, bytes_max: int) -> list[TrackedFrame]:
    """Split off the prefix that fits both limits, at least one record, from any rest."""
    frame = tracked.frame
    records, size = min(frame.count, records_max), len(frame.body)
    if size > bytes_max:
        sizes = accumulate(frame.lengths[:records])
        records = max(1, sum(1 for size in sizes if size <= bytes_max))
    return [tracked] if records == frame.count else cut_tracked(tracked, records)


def set_apart(
    tracked: TrackedFrame, runs: Sequence[tuple[Suspicion | None, int]]
) -> list[TrackedFrame]:
    """Split `tracked` into consecutive parts, given as (suspicion, record count)."""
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

"""The two halves of a lane: the producer's retained frames and the consumer's state.

A lane carries frames from one instance to another under gap-free sequence numbers. The producer
retains every frame until DONE. The consumer accepts only the next sequence. It ignores an earlier
one (R4): if that frame is still open it will be acknowledged later, and if it has ended the DONE is
repeated. It never sees a later one, because links deliver in order. After a broken link, the HELLO
names the first sequence that the producer still retains, and the response names the first that the
consumer lacks.

An incarnation of a lane is identified by the producer's boot ID and a number that the producer
never reuses. A consumer resets its state when it sees a newer incarnation. If a consumer has lost
its state, as shown by a new boot ID or a response that contradicts the producer's state, the
producer opens a new incarnation. The retained records are then reframed under new sequences, with
the same record IDs.
"""

from __future__ import annotations

from collections.abc import Collection, Set
from dataclasses import dataclass, replace
from typing import Protocol

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sidecar.core.account.ledger import NOTHING, Account, ProducerAccount
from conveyor_sidecar.core.lanes.ack_tracking import PendingAck, TrackedFrame
from conveyor_sidecar.core.lanes.credit import Credit
from conveyor_sidecar.core.lanes.mark_barrier import OpenBarriers
from conveyor_sidecar.core.lanes.partial_acks import AckedRecords, Ranges, ranges_of
from conveyor_sidecar.core.lanes.record_index import RecordIndex, SourceRecord, index_of
from conveyor_sidecar.core.messages import (
    DeadLetterReport,
    Done,
    LaneCredit,
    LaneOpen,
    Nack,
    PartlyDone,
    StageInstance,
)
from conveyor_sidecar.core.table import Instance, InstanceKey

MARKS_MS = 100
"""The minimum interval between stable marks. A delay only makes a sink track more IDs."""


@dataclass(frozen=True, slots=True)
class LaneName:
    """The endpoints of a lane, independent of its incarnation.

    Attributes:
        pipeline: The pipeline's name.
        version: The pipeline's version.
        edge: The edge's name.
        producer: The producer instance.
        consumer: The consumer instance.
    """

    pipeline: str
    version: int
    edge: str
    producer: InstanceKey
    consumer: InstanceKey


class LaneProducer:
    """The sending half of a lane.

    Attributes:
        number: The number of this incarnation.
        name: The lane's endpoints.
        term: The producer instance's term.
        target: The consumer instance in the routing table.
        local: Whether the consumer is on this sidecar.
        ready: Whether the consumer has accepted the lane on the current link.
        expired: Whether the link has been down longer than the resume timeout.
        heard_ms: When the consumer last sent a DONE or the lane's state.
        retained: The unacknowledged frames, by ascending sequence.
        stale: The stable marks that have not been sent to the consumer yet.
        marked_ms: When stable marks were last sent.
        consumer_is_old: Whether the consumer's release does not support commit marks.
        barriers: The barriers that have not come back.
        book: The account of the frames sent.
        ended: The indexes of acknowledged records in retained frames, by sequence.
        taken_back: The indexes of records that the consumer returned and that were rerouted, by
            sequence.
        takes_nacks: Whether the consumer may return failed records.
        takes_ordered_nacks: The same for an ordered edge.
    """

    __slots__ = (
        "_reports_total",
        "barriers",
        "book",
        "bytes_limit",
        "consumer_boot",
        "consumer_is_old",
        "ended",
        "expired",
        "heard_ms",
        "local",
        "marked_ms",
        "name",
        "next_sequence",
        "number",
        "outstanding_bytes",
        "outstanding_records",
        "ready",
        "records_limit",
        "retained",
        "sent_bytes",
        "sent_ms",
        "sent_records",
        "stale",
        "taken_back",
        "takes_nacks",
        "takes_ordered_nacks",
        "target",
        "term",
    )

    def __init__(
        self, number: int, name: LaneName, term: int, target: Instance, local: bool = False
    ) -> None:
        self.number = number
        self.name = name
        self.term = term
        self.target = target
        self.local = local
        self.ready = False
        self.expired = False
        self.consumer_boot = ""
        self.consumer_is_old = False
        self.barriers = OpenBarriers()
        self.next_sequence = 1
        self.retained: dict[int, TrackedFrame] = {}
        self.outstanding_bytes = 0
        self.outstanding_records = 0
        self.sent_ms = 0
        self.heard_ms = 0
        self.sent_records = 0
        self.sent_bytes = 0
        self.records_limit = 0
        self.bytes_limit = 0
        self.stale: dict[Origin, int] = {}
        self.marked_ms = -MARKS_MS
        self.book = ProducerAccount(local)
        self.ended: dict[int, Ranges] = {}
        self.taken_back: dict[int, set[int]] = {}
        self.takes_nacks = self.takes_ordered_nacks = False
        self._reports_total = 0

    @property
    def may_send(self) -> bool:
        """Whether the lane is accepted and below both credit limits."""
        return (
            self.ready
            and self.sent_records < self.records_limit
            and self.sent_bytes < self.bytes_limit
        )

    def frame_records(self, records_max: int) -> int:
        """Return the maximum number of records in the next frame.

        A frame takes at most half of the consumer's window, so that records which a slow consumer
        does not need yet can go to another instance.
        """
        window = self.records_limit - (self.sent_records - self.outstanding_records)
        return max(1, min(records_max, window // 2))

    @property
    def first_open(self) -> int:
        """The first unacknowledged sequence."""
        return next(iter(self.retained), self.next_sequence)

    def opening(self) -> LaneOpen:
        """Return this lane's entry for a HELLO."""
        name = self.name
        return LaneOpen(
            self.number,
            name.pipeline,
            name.version,
            name.edge,
            StageInstance(name.producer.stage, name.producer.number, self.term),
            StageInstance(name.consumer.stage, name.consumer.number, self.target.term),
            self.first_open,
            self.next_sequence,
            self.book.before(self.first_open),
            self.takes_nacks,
            self.takes_ordered_nacks,
        )

    def keep(self, tracked: TrackedFrame, now_ms: int = 0) -> TrackedFrame:
        """Assign the next sequence to a frame, retain it, and return it ready to send."""
        frame = tracked.frame.on_lane(self.number, self.next_sequence, self.term)
        tracked.frame = frame
        self.book.enter(frame, now_ms)
        self.retained[self.next_sequence] = tracked
        self.next_sequence += 1
        self.sent_ms = now_ms
        self.sent_records += frame.count
        self.sent_bytes += len(frame.body)
        self.outstanding_bytes += len(frame.body)
        self.outstanding_records += frame.count
        return tracked

    def grant(self, credit: LaneCredit) -> None:
        """Apply a grant. An outdated grant has no effect."""
        self.records_limit = max(self.records_limit, credit.records_limit)
        self.bytes_limit = max(self.bytes_limit, credit.bytes_limit)

    def take_done(self, done: Done, in_order: bool = False) -> list[TrackedFrame]:
        """Remove and return the newly acknowledged frames.

        A DONE that covers a sequence which was never sent is ignored entirely.

        Args:
            done: The consumer's acknowledgement.
            in_order: Retain acknowledged frames until their predecessors are acknowledged. A
                redelivery is then a suffix of what was sent, so the newest record of a key is
                applied last.
        """
        retained = self.retained
        if max([done.low, *[last for _, last in done.ranges]]) >= self.next_sequence:
            return []
        if done.reports or done.reports_total != self._reports_total:
            self._take_reports(done)
        for part in done.parts:
            kept = retained.get(part.sequence)
            if kept is not None and part.places and part.places[-1][1] < kept.frame.count:
                self.ended[part.sequence] = part.places
        sequences: list[int] = []
        for sequence in retained:
            if sequence > done.low:
                break
            sequences.append(sequence)
        for first, last in done.ranges:
            first_used = max(first, done.low + 1)
            if last - first_used >= len(retained):
                sequences += [s for s in retained if first_used <= s <= last]
            else:
                sequences += [s for s in range(first_used, last + 1) if s in retained]
        if in_order:
            for sequence in sequences:
                retained[sequence].ended = True
            sequences = [sequence for sequence in sequences if sequence <= done.low]
        tracked_frames = [self._let_go(sequence) for sequence in dict.fromkeys(sequences)]
        for tracked in tracked_frames:
            self.book.done(tracked.frame)
        if tracked_frames:
            self.book.before(self.first_open)
        return tracked_frames

    def _take_reports(self, done: Done) -> None:
        """Pass reports upstream. A lost report makes every retained frame's outcome unknown."""
        if done.reports_total != self._reports_total + len(done.reports):
            for tracked in self.retained.values():
                tracked.report(unknown=True)
        self._reports_total = done.reports_total or 0
        self.consumer_is_old = done.reports_total is None
        for report in done.reports:
            if (kept := self.retained.get(report.sequence)) is not None:
                kept.report(report.dead_letters, unknown=report.unknown)

    @property
    def given_back(self) -> int:
        """The number of records in retained frames that were returned and rerouted."""
        return sum([len(places) for places in self.taken_back.values()]) if self.taken_back else 0

    @property
    def elsewhere(self) -> dict[int, Ranges]:
        """The indexes of records in retained frames that need no resend, by sequence."""
        if not self.taken_back:
            return self.ended
        found = dict(self.ended)
        for sequence, places in self.taken_back.items():
            ended = [p for first, last in found.get(sequence, ()) for p in range(first, last + 1)]
            found[sequence] = ranges_of(sorted(places.union(ended)))
        return found

    @property
    def open_rows(self) -> int:
        """The number of rows in retained frames that would need a resend."""
        rows = sum([tracked.frame.rows for tracked in self.retained.values()])
        for sequence, ranges in self.elsewhere.items():
            if (kept := self.retained.get(sequence)) is not None:
                rows -= sum([kept.frame.rows_at(range(first, last + 1)) for first, last in ranges])
        return rows

    def take_nack(self, nack: Nack) -> TrackedFrame | None:
        """Return a tracked frame for a nack's records, or None for a duplicate nack."""
        tracked = self.retained.get(nack.sequence)
        if tracked is None or nack.places[-1] >= tracked.frame.count:
            return None
        known = self.taken_back.setdefault(nack.sequence, set())
        if not known.isdisjoint(nack.places):
            return None
        known.update(nack.places)
        frame = replace(tracked.frame.select(nack.places), attempt=nack.attempt)
        returned = tracked.fork(frame)
        returned.tried = tracked.tried | {self.target.index}
        return returned

    def take_older(self, since_ms: int) -> list[TrackedFrame]:
        """Remove the leading frames that were put on the edge at or before `since_ms`."""
        tracked_frames: list[TrackedFrame] = []
        while self.retained:
            sequence, tracked = next(iter(self.retained.items()))
            if tracked.since_ms > since_ms:
                break
            tracked_frames.append(self._let_go(sequence))
            (self.book.done if tracked.ended else self.book.give_up)(tracked.frame)
        self.book.before(self.first_open)
        return tracked_frames

    def take_retained(self) -> list[TrackedFrame]:
        """Remove all retained frames, in order, to reroute all records not in `elsewhere`."""
        tracked_frames = list(self.retained.values())
        self.retained.clear()
        self.ended, self.taken_back = {}, {}
        self.book.settle()
        self.outstanding_bytes = self.outstanding_records = 0
        return tracked_frames

    def _let_go(self, sequence: int) -> TrackedFrame:
        tracked = self.retained.pop(sequence)
        if self.ended:
            self.ended.pop(sequence, None)
        if self.taken_back:
            self.taken_back.pop(sequence, None)
        self.outstanding_bytes -= len(tracked.frame.body)
        self.outstanding_records -= tracked.frame.count
        return tracked

    def to_resend(self, next_wanted: int) -> list[TrackedFrame] | None:
        """Return the frames that the consumer lacks, or None if some are not retained."""
        missing = [
            tracked for sequence, tracked in self.retained.items() if sequence >= next_wanted
        ]
        if next_wanted > self.next_sequence:
            return None
        return missing if len(missing) == self.next_sequence - next_wanted else None


class LaneOwner(Protocol):
    """Is notified when frames of a lane end."""

    def frame_ended(self, lane: LaneConsumer, receipt: Receipt) -> None:
        """Note that `receipt` has ended."""
        ...

    def part_ended(self, lane: LaneConsumer) -> None:
        """Note that some records of an open frame have ended."""
        ...


class Receipt(PendingAck):
    """A frame received on a lane, which stays open until all its records have ended.

    Attributes:
        lane: The lane that it arrived on.
        sequence: Its sequence on that lane.
        records: The number of its records.
        rows: The number of their rows.
        size: The size of its body.
        since_ms: When it arrived.
        waiting_records: How many of its records the service has not processed yet.
        waiting_bytes: The same in bytes.
    """

    __slots__ = (
        "_ended",
        "_index",
        "_source_records",
        "lane",
        "records",
        "rows",
        "sequence",
        "since_ms",
        "size",
        "waiting_bytes",
        "waiting_records",
    )

    def __init__(self, lane: LaneConsumer, frame: Frame) -> None:
        super().__init__()
        self.lane = lane
        self.sequence = frame.sequence
        self.records = frame.count
        self.rows = frame.rows
        self.size = len(frame.body)
        self.since_ms = 0
        self.waiting_records = self.records
        self.waiting_bytes = self.size
        self._index = index_of(frame)
        self._ended: AckedRecords | None = None
        self._source_records: Set[SourceRecord] | None = None

    def report(
        self, dead_letters: Set[SourceRecord] = frozenset(), *, unknown: bool = False
    ) -> None:
        """Report only this frame's records, since a merged frame reports to all its parts."""
        if dead_letters:
            if self._source_records is None:
                self._source_records = self._index.source_records()
            dead_letters = dead_letters & self._source_records
        if dead_letters or (unknown and not self.outcome_unknown):
            super().report(dead_letters, unknown=unknown)
            self.lane.reports.append(DeadLetterReport(self.sequence, dead_letters, unknown))

    def part_ended(self, index: RecordIndex, open_places: Collection[int]) -> None:
        """See `ack_tracking.PendingAck`."""
        if self._ended is None:
            self._ended = AckedRecords()
        self._ended.add(index, open_places)
        self.lane.part_ended(self)

    @property
    def ended_places(self) -> Ranges:
        """The indexes of the records that have ended while the frame is still open."""
        return [] if self._ended is None else self._ended.ranges_in(self._index)

    @property
    def can_go_back(self) -> bool:
        """Whether its failed records can be returned to the producer."""
        lane = self.lane
        return lane.takes_nacks and lane.link is not None and not self.waiters

    def match(self, frame: Frame) -> tuple[list[int], list[int]]:
        """Return the indexes of the shared records, first in `frame` and then in this one."""
        own, others = AckedRecords(), AckedRecords()
        own.add(self._index, ())
        others.add(index_of(frame), ())
        return own.places_in(index_of(frame)), others.places_in(self._index)

    def on_end(self) -> None:
        """Mark the frame for acknowledgement to its producer."""
        self.lane.finish(self)


class LaneConsumer:
    """The receiving half of one incarnation of a lane.

    Attributes:
        boot_id: The boot ID of the producer's process.
        number: The number of the incarnation.
        name: The lane's endpoints.
        producer_term: The producer instance's term.
        link: The producer's current link, or None.
        takes_nacks: Whether the producer takes failed records back.
        takes_ordered_nacks: The same for an ordered edge.
        closed: Whether the producer ended the lane or it was replaced. Later frames are ignored.
        newer_term: The current producer's term, if the lane was replaced.
        account: The account of the accepted frames.
        told: The sequence of the last account sent to the producer.
        credit: The producer's credit.
        open: The frames that have not ended, by sequence.
        unsaid: How many frames or parts of frames have ended since the last DONE.
        unsaid_since_ms: When the first of those ended.
        repeat: Whether an earlier DONE may have been lost, so that everything must be resent.
        reports: The dead-letter reports for the next DONE.
    """

    __slots__ = (
        "_ended_above",
        "_ended_low",
        "_partly",
        "_reports_total",
        "account",
        "boot_id",
        "closed",
        "credit",
        "link",
        "name",
        "newer_term",
        "next_sequence",
        "number",
        "open",
        "owner",
        "producer_term",
        "repeat",
        "reports",
        "takes_nacks",
        "takes_ordered_nacks",
        "told",
        "unsaid",
        "unsaid_since_ms",
        "waiting_bytes",
        "waiting_records",
    )

    def __init__(
        self,
        owner: LaneOwner,
        name: LaneName,
        credit: Credit,
        *,
        boot_id: str,
        number: int,
        producer_term: int,
    ) -> None:
        self.owner = owner
        self.name = name
        self.boot_id = boot_id
        self.number = number
        self.producer_term = producer_term
        self.credit = credit
        self.account = NOTHING
        self.told = 0
        self.link: str | None = None
        self.next_sequence = 1
        self.open: dict[int, Receipt] = {}
        self._ended_low = 0
        self._ended_above: set[int] = set()
        self._partly: set[int] = set()
        self.waiting_records = 0
        self.waiting_bytes = 0
        self.closed = False
        self.newer_term = 0
        self.unsaid = 0
        self.unsaid_since_ms = 0
        self.repeat = False
        self.takes_nacks = self.takes_ordered_nacks = False
        self.reports: list[DeadLetterReport] = []
        self._reports_total = 0

    def resume(self, first_open: int, before: Account = NOTHING) -> list[Receipt]:
        """Adopt the producer's first retained sequence, and return the open frames below it."""
        given_up = [self.open[sequence] for sequence in self.open if sequence < first_open]
        if self._ended_low < first_open - 1:
            self._ended_low = first_open - 1
            self._close_gap()
        if self.next_sequence < first_open:
            self.next_sequence = first_open
            self.account = before
        return given_up

    def accept(self, frame: Frame) -> Receipt | None:
        """Accept the next frame and return its receipt, or None for a duplicate.

        The caller must ensure that its sequence is not above `next_sequence`.
        """
        sequence = frame.sequence
        if sequence < self.next_sequence:
            self.repeat = self.repeat or sequence not in self.open
            return None
        self.next_sequence += 1
        receipt = self.open[sequence] = Receipt(self, frame)
        self.credit.receive(receipt.records, receipt.size)
        self.waiting_records += receipt.records
        self.waiting_bytes += receipt.size
        return receipt

    def finish(self, receipt: Receipt) -> None:
        """Note that a frame has ended."""
        del self.open[receipt.sequence]
        if receipt.sequence > self._ended_low:
            self._ended_above.add(receipt.sequence)
            self._close_gap()
        self.unsaid += 1
        self.owner.frame_ended(self, receipt)

    def part_ended(self, receipt: Receipt) -> None:
        """Note that some records of an open frame have ended."""
        self._partly.add(receipt.sequence)
        self.unsaid += 1
        self.owner.part_ended(self)

    def say_done(self, everything: bool = False) -> Done:
        """Build a DONE for all ended frames. It is cumulative, so repeating it is harmless.

        Args:
            everything: Include the ended records of all open frames, not only of those that have
                changed.
        """
        done = Done(self.number, self._ended_low, ranges_of(sorted(self._ended_above)))
        if self.reports:
            done.reports, self.reports = tuple(self.reports), []
            self._reports_total += len(done.reports)
        done.reports_total = self._reports_total
        if self._partly or everything:
            done.parts = tuple(
                PartlyDone(receipt.sequence, places)
                for receipt in self.open.values()
                if (everything or receipt.sequence in self._partly)
                and (places := receipt.ended_places)
            )
            self._partly.clear()
        self.unsaid = 0
        self.repeat = False
        return done

    def limits(self) -> LaneCredit:
        """Return the producer's cumulative credit."""
        return LaneCredit(self.number, self.credit.records_limit, self.credit.bytes_limit)

    def _close_gap(self) -> None:
        above = self._ended_above
        while self._ended_low + 1 in above:
            self._ended_low += 1
            above.discard(self._ended_low)
        if above and min(above) <= self._ended_low:
            self._ended_above = {s for s in above if s > self._ended_low}

"""The two halves of a lane: what its producer keeps and what its consumer knows.

A lane carries frames from one instance to one instance under gap-free sequences. Its producer
keeps every frame until DONE; its consumer accepts exactly the next sequence, ignores an earlier
one (it is either open, then its end will be told, or ended, then DONE is said again: R4), and
never sees a later one, because links deliver in order. After a broken link a HELLO names the first
sequence that the producer still keeps, and its answer the first that the consumer does not hold.

An incarnation of a lane is named by its producer's boot id and a number that the producer never
uses twice. A consumer that hears of a newer incarnation begins anew. A consumer that has lost its
memory, which its boot id or an answer that contradicts the producer's memory shows, gets a newer
incarnation: what was kept is framed again, under new sequences, with the same lineage.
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
"""Frames bring stable marks so often at most: until then a sink remembers a little more."""


@dataclass(frozen=True, slots=True)
class LaneName:
    """What a lane connects, apart from its incarnation.

    Attributes:
        pipeline: Name of the pipeline.
        version: Its version.
        edge: Name of the edge.
        producer: Producing instance.
        consumer: Consuming instance.
    """

    pipeline: str
    version: int
    edge: str
    producer: InstanceKey
    consumer: InstanceKey


class LaneProducer:
    """The sending half.

    Attributes:
        number: Of this incarnation.
        name: What it connects.
        term: Of the producing instance.
        target: The consuming instance, as the table has it.
        local: It is on this very sidecar.
        ready: The consumer has accepted the lane on the link that stands.
        expired: The link has been down for longer than a resume may take.
        heard_ms: When its consumer last said what is done, or where the lane stands.
        retained: Frames that are not done, by sequence, ascending.
        stale: Stable marks that the consumer does not know yet.
        marked_ms: When it was told the others.
        consumer_is_old: Its sidecar is of a release that knows no commit marks.
        barriers: Those that have not come back.
        book: The account of what was sent.
        ended: Records of retained frames that have ended, as places by sequence.
        taken_back: Those that were given back and have gone elsewhere, likewise.
        takes_nacks: Records may be given back on it.
        takes_ordered_nacks: The same on an ordered edge.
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
        """Accepted, and below both limits."""
        return (
            self.ready
            and self.sent_records < self.records_limit
            and self.sent_bytes < self.bytes_limit
        )

    def frame_records(self, records_max: int) -> int:
        """How many records the next frame may have.

        A consumer that wants little at a time gets no more than half of it in one frame: what it
        does not need yet may go to another instance.
        """
        window = self.records_limit - (self.sent_records - self.outstanding_records)
        return max(1, min(records_max, window // 2))

    @property
    def first_open(self) -> int:
        """The first sequence that is not done."""
        return next(iter(self.retained), self.next_sequence)

    def opening(self) -> LaneOpen:
        """What a HELLO says of this lane."""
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
        """Give a frame the next sequence and keep it; return it as it goes on the lane."""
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
        """Take a grant; an older one changes nothing."""
        self.records_limit = max(self.records_limit, credit.records_limit)
        self.bytes_limit = max(self.bytes_limit, credit.bytes_limit)

    def take_done(self, done: Done, in_order: bool = False) -> list[TrackedFrame]:
        """Return the tracked frames that are done and were not before.

        Nothing can be done that was not sent: a consumer that says so is not believed at all.

        Args:
            done: The consumer's word.
            in_order: Keep what ended before its predecessors. What is sent again after a failure is
                then the end of what was sent, and the newest record of a key has the last word.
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
        """Pass reports upstream. A missing one may have been about any retained frame."""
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
        """Records of retained frames that have gone elsewhere."""
        return sum([len(places) for places in self.taken_back.values()]) if self.taken_back else 0

    @property
    def elsewhere(self) -> dict[int, Ranges]:
        """Records of retained frames that need not be sent again, as places by sequence."""
        if not self.taken_back:
            return self.ended
        found = dict(self.ended)
        for sequence, places in self.taken_back.items():
            ended = [p for first, last in found.get(sequence, ()) for p in range(first, last + 1)]
            found[sequence] = ranges_of(sorted(places.union(ended)))
        return found

    def take_nack(self, nack: Nack) -> TrackedFrame | None:
        """Return a tracked frame for the records that a nack names; None if it was heard before."""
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
        """Give up the first tracked frames that are on the edge since `since_ms` or before."""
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
        """Give up all that is kept, in order: it goes elsewhere, but for `elsewhere`."""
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
        """Return what the consumer does not hold; None if it wants what is no longer kept."""
        missing = [
            tracked for sequence, tracked in self.retained.items() if sequence >= next_wanted
        ]
        if next_wanted > self.next_sequence:
            return None
        return missing if len(missing) == self.next_sequence - next_wanted else None


class LaneOwner(Protocol):
    """Who hears that a frame of a lane has ended."""

    def frame_ended(self, lane: LaneConsumer, receipt: Receipt) -> None:
        """`receipt` has ended."""
        ...

    def part_ended(self, lane: LaneConsumer) -> None:
        """Records of an open frame have ended."""
        ...


class Receipt(PendingAck):
    """A frame that came on a lane and is in this sidecar's custody until it has ended.

    Attributes:
        lane: Where it came from.
        sequence: Its number there.
        records: How many records it has.
        size: Bytes of its body.
        since_ms: When it came.
        waiting_records: How many of them the service has not dealt with yet.
        waiting_bytes: The same in bytes.
    """

    __slots__ = (
        "_ended",
        "_index",
        "_source_records",
        "lane",
        "records",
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
        """Tell the producer what concerns this frame; a merged frame reports to all its parts."""
        if dead_letters:
            if self._source_records is None:
                self._source_records = self._index.source_records()
            dead_letters = dead_letters & self._source_records
        if dead_letters or (unknown and not self.outcome_unknown):
            super().report(dead_letters, unknown=unknown)
            self.lane.reports.append(DeadLetterReport(self.sequence, dead_letters, unknown))

    def part_ended(self, index: RecordIndex, open_places: Collection[int]) -> None:
        """See `custody.PendingAck`."""
        if self._ended is None:
            self._ended = AckedRecords()
        self._ended.add(index, open_places)
        self.lane.part_ended(self)

    @property
    def ended_places(self) -> Ranges:
        """Where the records stand that have ended before the frame."""
        return [] if self._ended is None else self._ended.ranges_in(self._index)

    @property
    def can_go_back(self) -> bool:
        """Whether its producer takes records of it that fail."""
        lane = self.lane
        return lane.takes_nacks and lane.link is not None and not self.waiters

    def match(self, frame: Frame) -> tuple[list[int], list[int]]:
        """Return where records of this frame stand in `frame`, and where in this one."""
        own, others = AckedRecords(), AckedRecords()
        own.add(self._index, ())
        others.add(index_of(frame), ())
        return own.places_in(index_of(frame)), others.places_in(self._index)

    def on_end(self) -> None:
        """Its producer may forget it."""
        self.lane.finish(self)


class LaneConsumer:
    """The receiving half of one incarnation.

    Attributes:
        boot_id: Of the producer's process.
        number: Of the incarnation.
        name: What the lane connects.
        producer_term: Of the producing instance.
        link: Where the producer is heard at present, or None.
        takes_nacks: Its producer takes records back that fail.
        takes_ordered_nacks: The same on an ordered edge.
        closed: Given up by its producer, or replaced: what still comes on it is not heard.
        newer_term: If it was replaced, the term of the present producer.
        account: Of what was accepted.
        told: The last sequence of the account that the producer was told.
        credit: What it may send.
        open: Frames that have not ended, by sequence.
        unsaid: Frames, or parts of them, that ended since DONE was last said.
        unsaid_since_ms: When the first of them did.
        repeat: What was said may not have been heard: it is all said again.
        reports: Dead-letter reports for the next DONE.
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
        """Take the producer's word for what it still keeps; return what it gave up."""
        given_up = [self.open[sequence] for sequence in self.open if sequence < first_open]
        if self._ended_low < first_open - 1:
            self._ended_low = first_open - 1
            self._close_gap()
        if self.next_sequence < first_open:
            self.next_sequence = first_open
            self.account = before
        return given_up

    def accept(self, frame: Frame) -> Receipt | None:
        """Take the next frame into custody; None for a repeated one.

        The caller has made sure that its sequence is not above `next_sequence`.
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
        """A frame has ended."""
        del self.open[receipt.sequence]
        if receipt.sequence > self._ended_low:
            self._ended_above.add(receipt.sequence)
            self._close_gap()
        self.unsaid += 1
        self.owner.frame_ended(self, receipt)

    def part_ended(self, receipt: Receipt) -> None:
        """Records of a frame have ended that stays open."""
        self._partly.add(receipt.sequence)
        self.unsaid += 1
        self.owner.part_ended(self)

    def say_done(self, everything: bool = False) -> Done:
        """What has ended, all of it: cumulative, so that repeating it is harmless.

        Args:
            everything: Of open frames, too, say more than what is new since the last time.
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
        """What the producer may send, in totals."""
        return LaneCredit(self.number, self.credit.records_limit, self.credit.bytes_limit)

    def _close_gap(self) -> None:
        above = self._ended_above
        while self._ended_low + 1 in above:
            self._ended_low += 1
            above.discard(self._ended_low)
        if above and min(above) <= self._ended_low:
            self._ended_above = {s for s in above if s > self._ended_low}

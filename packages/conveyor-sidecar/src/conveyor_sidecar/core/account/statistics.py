"""What the engine counts: every way in and every way out of a stage has its own number (R10)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from conveyor_sidecar.core.account.ledger import EdgeAccount
from conveyor_sidecar.core.event_time.watermark import Watermark


@dataclass(slots=True)
class StageCounters:
    """Totals of one stage of one pipeline in this process, in records unless said otherwise.

    Attributes:
        read: From the source.
        received: On lanes, repeated frames not counted.
        called: Handed to the service, retries included.
        emitted: Given to out-edges; a record for two edges counts twice.
        written: Accepted by the sink.
        passed: Inputs of a transform that have outputs.
        filtered: Inputs of a transform that ended without an output.
        rejected: Given up after all attempts, or at once; they become dead letters.
        abandoned: Not worked on, as nobody waits for them any more: their sender has them.
        dead: Stored as dead letters.
        dropped: Ended on an out-edge with `slow: drop`.
        spilled: Put on disk because an out-edge had no room.
        unrouted: Outputs that no out-edge took.
        retried: Deliveries that were put off: retries and refusals.
        duplicates: Recognised at the sink as already written or under way.
        superseded: Of an older owner of their partition; the newer one reads them again.
        calls_failed: Calls without a usable answer.
        calls_late: Those of them that were given up because no answer came in time.
        credit_wait_ms: Time for which records were ready and no consumer had credit for them.
    """

    read: int = 0
    received: int = 0
    called: int = 0
    emitted: int = 0
    written: int = 0
    passed: int = 0
    filtered: int = 0
    rejected: int = 0
    abandoned: int = 0
    dead: int = 0
    dropped: int = 0
    spilled: int = 0
    unrouted: int = 0
    retried: int = 0
    duplicates: int = 0
    superseded: int = 0
    calls_failed: int = 0
    calls_late: int = 0
    credit_wait_ms: int = 0

    @property
    def settled(self) -> int:
        """Received records of which it is known what became of them.

        The rest is in the hands of the stage: ``received = settled + OpenRecords.in_hand``, at the
        end of every turn of the engine.
        """
        return (
            self.written
            + self.passed
            + self.filtered
            + self.rejected
            + self.abandoned
            + self.duplicates
            + self.superseded
        )


@dataclass(slots=True)
class OpenRecords:
    """What a stage, or one instance of it, has in its custody at this moment.

    Attributes:
        records: Read or received, and not done.
        bytes: Of their bodies.
        since_ms: Since when the first of them; None if there is none.
        uncommitted: Of a source: ended, and their position is not known to be committed.
        in_hand: Received records that wait for the service or are with it.
        put_off: Those that wait to be tried again.
        refused: Those whose dead letter could not be stored yet.
        calls: To the service, under way.
        call_since_ms: Since when the first of them.
        stalled_since_ms: Since when the service is called without one record succeeding.
        deserted: Instances that have records and no service.
        released: Source partitions that others may have: they drain, and nothing of them is left.
            Of other stages the numbers of instances that leave and have nothing under way.
        unread: Source partitions that their service cannot read at present.
        problem: Why one of them cannot be read.
    """

    records: int = 0
    bytes: int = 0
    since_ms: int | None = None
    uncommitted: int = 0
    in_hand: int = 0
    put_off: int = 0
    refused: int = 0
    calls: int = 0
    call_since_ms: int | None = None
    deserted: int = 0
    released: list[str] = field(default_factory=list)
    unread: int = 0
    problem: str = ""
    stalled_since_ms: int | None = None

    def add(self, other: OpenRecords) -> None:
        """Count another instance's in."""
        self.records += other.records
        self.bytes += other.bytes
        self.since_ms = earliest([self.since_ms, other.since_ms])
        self.uncommitted += other.uncommitted
        self.in_hand += other.in_hand
        self.put_off += other.put_off
        self.refused += other.refused
        self.calls += other.calls
        self.call_since_ms = earliest([self.call_since_ms, other.call_since_ms])
        self.stalled_since_ms = earliest([self.stalled_since_ms, other.stalled_since_ms])
        self.deserted += other.deserted
        self.released += other.released
        self.unread += other.unread
        self.problem = self.problem or other.problem


@dataclass(slots=True)
class Backlog:
    """The records of an edge that are queued, spilled or sent, and not acknowledged.

    Attributes:
        records: Their number.
        since_ms: When the oldest was put on the edge; None if there is none.
    """

    records: int = 0
    since_ms: int | None = None

    def add(self, records: int, since_ms: int | None) -> None:
        """Count in records, of which the oldest was put on the edge at `since_ms`."""
        if records:
            self.records += records
            self.since_ms = earliest([self.since_ms, since_ms])


def earliest(moments: Iterable[int | None]) -> int | None:
    """The first of the moments that are any."""
    return min([moment for moment in moments if moment is not None], default=None)


@dataclass(slots=True)
class StageWatermark:
    """How far a stage has come in event time.

    Attributes:
        watermark: Of all its instances here together.
        holder: Of a source: the partition that is waited for; empty: none.
        quiet_ms: For how long that one has had no record.
    """

    watermark: Watermark
    holder: str = ""
    quiet_ms: int = 0


@dataclass(slots=True)
class LaneStatistics:
    """The present of one outgoing lane.

    `ready` says whether its consumer has accepted it and answers, `set_aside` why that one gets
    single records only; empty: it gets its share.
    """

    pipeline: str
    edge: str
    producer: int
    consumer: int
    peer: str
    ready: bool
    starved: bool
    retained_frames: int
    retained_bytes: int
    set_aside: str = ""


@dataclass(slots=True)
class EngineStatistics:
    """A moment of one engine.

    Attributes:
        table_revision: Of the table it runs on.
        now_ms: The moment, on the engine's clock.
        records: Un-ended records, those ended above a low mark included.
        bytes: Retained bytes.
        promised_records: Records that others may still send.
        promised_bytes: The same in bytes.
        calls: Calls in flight.
        waiting_records: Received records that wait for a service.
        uncommitted: Ended records whose position is not committed.
        dead_letters_pending: Dead letters on their way to the disk.
        lanes: The outgoing lanes.
        edges: The ledger, by (pipeline, edge).
        stages: Counters by (pipeline, stage).
        open: What is in custody, by (pipeline, stage).
        watermarks: By (pipeline, stage).
        spills_refused: Why edges cannot spill, by (pipeline, edge).
        backlogs: By (pipeline, edge).
    """

    table_revision: int = 0
    now_ms: int = 0
    records: int = 0
    bytes: int = 0
    promised_records: int = 0
    promised_bytes: int = 0
    calls: int = 0
    waiting_records: int = 0
    uncommitted: int = 0
    dead_letters_pending: int = 0
    lanes: list[LaneStatistics] = field(default_factory=list)
    edges: dict[tuple[str, str], EdgeAccount] = field(default_factory=dict)
    stages: dict[tuple[str, str], StageCounters] = field(default_factory=dict)
    open: dict[tuple[str, str], OpenRecords] = field(default_factory=dict)
    watermarks: dict[tuple[str, str], StageWatermark] = field(default_factory=dict)
    spills_refused: dict[tuple[str, str], str] = field(default_factory=dict)
    backlogs: dict[tuple[str, str], Backlog] = field(default_factory=dict)

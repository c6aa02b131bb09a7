"""The engine's statistics. Every way into and out of a stage has a counter (R10).

A table counts as its rows, except in the figures that describe credit and memory limits.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from conveyor_sdk.carrier.call_tally import TrialTally
from conveyor_sdk.carrier.policy_report import PolicyReport
from conveyor_sidecar.core.account.latency import LatencyHistogram
from conveyor_sidecar.core.account.ledger import EdgeAccount
from conveyor_sidecar.core.event_time.watermark import Watermark


@dataclass(slots=True)
class StageCounters:
    """The totals of one stage in this process, in records unless stated otherwise.

    Attributes:
        read: Read from the source.
        received: Received on lanes, excluding duplicate frames.
        called: Passed to the service, including retries.
        emitted: Emitted to outgoing edges; a record for two edges counts twice.
        written: Accepted by the sink.
        passed: Inputs of a transform that produced outputs, end-of-input records and ticks.
        filtered: Inputs of a transform that produced no output.
        consumed: Those of `filtered` that a stateful transform may have added to its state.
        ticks: Those of `received` that are the sidecar's own ticks.
        rejected: Failed permanently or on their last attempt; they become dead letters.
        abandoned: Discarded unprocessed because no lane awaits them; their sender retains them.
        dead: Stored as dead letters.
        dropped: Dropped by an outgoing edge with `slow: drop`.
        spilled: Spilled to disk because an outgoing edge was full.
        unrouted: Outputs that matched no outgoing edge.
        retried: Deliveries that were postponed, after a failure or a busy response.
        duplicates: Recognized at the sink as already written or in flight.
        superseded: From a previous owner of their partition; the new owner rereads them.
        calls_failed: The number of calls without a usable response.
        calls_late: The number of those calls that timed out.
        credit_wait_ms: The time for which records were ready but no consumer had granted credit.
        latency: For a source, the times from reading records until their acknowledgement.
        trial: The call results during the latest trial of a canary.
        busy_ms: The time in calls, weighted by the share of the service's handlers in use.
    """

    read: int = 0
    received: int = 0
    called: int = 0
    emitted: int = 0
    written: int = 0
    passed: int = 0
    filtered: int = 0
    consumed: int = 0
    ticks: int = 0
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
    latency: LatencyHistogram = field(default_factory=LatencyHistogram)
    trial: TrialTally | None = None
    busy_ms: float = 0

    @property
    def settled(self) -> int:
        """The number of received records whose outcome is known.

        The stage still holds the rest: `received = settled + OpenRecords.in_hand` at the end of
        every turn of the engine.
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
    """A snapshot of the records that a stage, or one of its instances, currently holds.

    Attributes:
        records: Records read or received, and not yet acknowledged.
        bytes: The size of their bodies.
        since_ms: When the oldest of them arrived, or None if there is none.
        uncommitted: A source's acknowledged records whose position is not known to be committed.
        in_hand: Received records that are queued for the service or in a call.
        put_off: Records waiting for a retry.
        refused: Records whose dead letter could not be stored yet.
        calls: Service calls in flight.
        call_since_ms: When the oldest of those calls started.
        stalled_since_ms: Since when the service has been called without any record succeeding.
        deserted: The number of instances that have records but no service.
        released: For a source, the draining partitions that have nothing left and can be
            reassigned. For other stages, the numbers of leaving instances with nothing in flight.
        unread: The number of source partitions that the service currently cannot read.
        problem: Why one of those partitions cannot be read.
        cut_since_ms: When the oldest table that waits for the commit of its cut was read.
        source_backlog: The records that a source has yet to read, or None if it reports none.
        policies: The state of the routing policies of each instance.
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
    cut_since_ms: int | None = None
    source_backlog: int | None = None
    policies: list[PolicyReport] = field(default_factory=list)

    def add(self, other: OpenRecords) -> None:
        """Add another instance's values to these."""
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
        self.cut_since_ms = earliest([self.cut_since_ms, other.cut_since_ms])
        self.deserted += other.deserted
        self.released += other.released
        self.unread += other.unread
        self.policies += other.policies
        self.problem = self.problem or other.problem
        if other.source_backlog is not None:
            self.source_backlog = (self.source_backlog or 0) + other.source_backlog


@dataclass(slots=True)
class Backlog:
    """The records of an edge that are queued, spilled or sent, and not acknowledged.

    Attributes:
        records: Their number.
        since_ms: When the oldest was put on the edge, or None if there is none.
    """

    records: int = 0
    since_ms: int | None = None

    def add(self, records: int, since_ms: int | None) -> None:
        """Add records, of which the oldest was put on the edge at `since_ms`."""
        if records:
            self.records += records
            self.since_ms = earliest([self.since_ms, since_ms])


def earliest(moments: Iterable[int | None]) -> int | None:
    """Return the earliest time that is not None, or None if there is none."""
    return min([moment for moment in moments if moment is not None], default=None)


@dataclass(slots=True)
class StageWatermark:
    """A stage's progress in event time.

    Attributes:
        watermark: The combined watermark of its local instances.
        holder: For a source, the partition that holds the watermark back, if any.
        quiet_ms: How long that partition has had no record.
    """

    watermark: Watermark
    holder: str = ""
    quiet_ms: int = 0


@dataclass(slots=True)
class LaneStatistics:
    """The current state of one outgoing lane.

    `ready` means that the consumer has accepted the lane and is responding. `set_aside` is the
    reason why the consumer is ejected and gets only probe records, or an empty string.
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
    """A snapshot of one engine.

    Attributes:
        table_revision: The revision of its routing table.
        now_ms: The time of the snapshot on the engine's clock.
        records: Unacknowledged records, plus acknowledged ones above a low mark.
        bytes: Retained bytes.
        promised_records: Unused credit that producers hold, in records.
        promised_bytes: The same in bytes.
        calls: Calls in flight.
        waiting_records: Received records that are queued for a service.
        uncommitted: Acknowledged records whose position is not committed.
        dead_letters_pending: Dead letters waiting to be written to disk.
        lanes: The outgoing lanes.
        edges: The ledger, by (pipeline, edge).
        stages: The counters, by (pipeline, stage).
        open: The records held, by (pipeline, stage).
        watermarks: The watermarks, by (pipeline, stage).
        spills_refused: Why edges cannot spill, by (pipeline, edge).
        backlogs: The backlogs, by (pipeline, edge).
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

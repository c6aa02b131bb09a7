"""The events that the surrounding process (the shell) reports to the engine.

The shell reports what it observes on streams, calls and the clock, and makes no decisions; only the
engine interprets events. Stale events are harmless by construction: anything that can arrive late
carries an ID that the engine assigned (`call_id`, `letter_id`, `request_id`, a source stream's
number, a link's ID), and the engine ignores IDs that it no longer waits for.

Events are slotted dataclasses and are never modified after creation.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

from conveyor_registry.model.rate_shares import Grant
from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.policy_report import PolicyReport
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.core.table import InstanceKey, PartitionKey, Table


class FailureKind(Enum):
    """How one record failed. `POISON` and `OVERSIZE` come from the sidecar, not the service.

    `NOT_BEGUN` is not a failure: the service returned the record unprocessed to meet the call's
    deadline. `ROWS` means that only some rows of a table failed.
    """

    RETRY = "retry"
    REJECT = "reject"
    BUSY = "busy"
    NOT_BEGUN = "not-begun"
    ROWS = "rows"
    POISON = "poison"
    OVERSIZE = "oversize"


class CallFailureKind(Enum):
    """Why a whole call has no usable response.

    Attributes:
        UNREACHABLE: The request never reached the service. Does not count as an attempt.
        BUSY: The service rejected it for lack of capacity. Does not count as an attempt.
        LOST: The service went away while it had the request.
        DEADLINE: The call timed out.
        ERROR: The service returned an error for the whole call.
        GARBAGE: The response violates the contract.
        TOO_LARGE: The request or the response exceeds a size limit; a smaller call may succeed.
    """

    UNREACHABLE = "unreachable"
    BUSY = "busy"
    LOST = "lost"
    DEADLINE = "deadline"
    ERROR = "error"
    GARBAGE = "garbage"
    TOO_LARGE = "too-large"


@dataclass(slots=True)
class BadRow:
    """A row of a table that the service did not accept.

    Attributes:
        row: Its index in the table's payload.
        record: The row as a serialized record.
        reason: See `Failure`.
        detail: See `Failure`.
    """

    row: int
    record: bytes
    reason: str
    detail: str = ""


@dataclass(slots=True)
class Failure:
    """One record of a call that the service did not accept.

    Attributes:
        index: Its index in the request.
        kind: How to handle it.
        reason: A short message, used for display and grouping.
        detail: A stack trace or similar, truncated by the shell.
        retry_after_ms: The retry delay that the service requested, or 0.
        shared: Whether it failed together with other records, any of which may be the cause.
        rows: With `ROWS`, the rows that failed.
        row: For the dead letter of such a row, its index in its table.
        pauses_stage: Whether the whole stage waits for `retry_after_ms`.
    """

    index: int
    kind: FailureKind
    reason: str
    detail: str = ""
    retry_after_ms: int = 0
    shared: bool = False
    rows: Sequence[BadRow] = ()
    row: int | None = None
    pauses_stage: bool = False


@dataclass(slots=True)
class Oversize:
    """A tombstone: a record that its source reported but could not send.

    Attributes:
        before: The index of the batch's record that it precedes.
        size: Its size in bytes, if it exceeds the limit.
        sha256: The digest of its bytes, if the source computed one.
        reason: Why it cannot be serialized, or an empty string if it is only too large.
        detail: Its truncated value, to help an operator find it.
        ordinal: Its number in its partition, once the batch has been numbered.
        record: The serialized record for its dead letter, if the source could not parse its input.
    """

    before: int
    size: int
    sha256: bytes = b""
    reason: str = ""
    detail: str = ""
    ordinal: int = 0
    record: bytes = b""


@dataclass(slots=True)
class Outputs:
    """A transform's outputs for one call, split into spans but not decoded.

    Attributes:
        body: The run of `records` fields, as received.
        lengths: A u32 column with each record's size in `body`, including its tag and length
            prefix.
        parents: For each output, the index of its input in the request.
        routes: Either empty, or a stage ID per record, where "" means every matching edge.
        key_hashes: A u64 column, if an outgoing edge is keyed.
        traceparent: The call's trace context, which the outputs inherit.
        rows: Empty, or a u32 column with each table's number of rows and 0 for other records.
    """

    body: bytes
    lengths: bytes
    parents: Sequence[int]
    routes: Sequence[str] = ()
    key_hashes: bytes = b""
    traceparent: str = ""
    rows: bytes = b""


@dataclass(slots=True)
class TableChanged:
    """A complete routing table. It is ignored unless it is newer than the engine's."""

    table: Table


@dataclass(slots=True)
class BoundsChanged:
    """A new limit on the bytes of unacknowledged records that the sidecar retains."""

    retained_bytes_max: int


@dataclass(slots=True)
class ServiceUp:
    """A local service is available.

    Attributes:
        service_id: Its ID in the routing table.
        process: Any name that identifies its process; empty if it has a process to itself.
        transactional: Whether it keeps deduplication records and needs to know when to delete them.
        commit_marks: Whether it learns that from commit marks.
        accepts_tables: Whether it accepts tables.
        takes_ticks: Whether it is called with ticks while no records arrive.
        advances_when_idle: Whether its watermark follows the silence of its sources.
        needs_upstream: Whether its records must name the stage that sent them.
        hears_early: For a source, whether it is told of acknowledgements before their commit.
        concurrency_max: The maximum number of concurrent calls.
        batch_records_max: The maximum records per call, or 0 for no limit of its own.
        batch_bytes_max: The maximum bytes per call, or 0 for no limit of its own.
    """

    service_id: str
    concurrency_max: int = 1
    batch_records_max: int = 0
    batch_bytes_max: int = 0
    process: str = ""
    transactional: bool = False
    commit_marks: bool = False
    accepts_tables: bool = False
    takes_ticks: bool = False
    advances_when_idle: bool = False
    hears_early: bool = False
    needs_upstream: bool = False


@dataclass(slots=True)
class ServiceDown:
    """A local service is unavailable. `CallFailed` reports its calls in flight separately."""

    service_id: str
    reason: str = ""


@dataclass(slots=True)
class LinkUp:
    """A link that the engine requested is connected."""

    link: str


@dataclass(slots=True)
class LinkDown:
    """An outgoing or accepted link has closed.

    Attributes:
        link: The link's ID.
        gone: Whether the peer's process is certainly gone (connection refused), so that its lanes
            need not be kept for a resume.
        reason: The cause, for logs.
    """

    link: str
    gone: bool = False
    reason: str = ""


@dataclass(slots=True)
class LaneMessageReceived:
    """A bundle from a peer.

    The shell assigns IDs to accepted links, distinct from all IDs that the engine assigns.
    """

    link: str
    message: LaneMessage


@dataclass(slots=True)
class SourceOpened:
    """A source stream is open, and the queued credit and partition requests were sent."""

    source: InstanceKey
    stream: int


@dataclass(slots=True)
class SourceBatchRead:
    """A batch of records from a source.

    Attributes:
        source: The reading instance.
        stream: The source stream's number.
        partition: The records' partition.
        body: The run of `records` fields, as received.
        lengths: A u32 column with each record's size in `body`.
        position: Where reading resumes after the batch, including its tombstones. With stable
            offsets it is the next offset as 8 big-endian bytes, optionally followed by the log's
            identity.
        offsets: With stable offsets, the u64 column of the records' offsets; otherwise empty.
        oversize: Tombstones for records that the source could not send.
        oversize_offsets: With stable offsets, the tombstones' offsets; otherwise empty.
        key_hashes: A u64 column, if an outgoing edge is keyed.
        traceparent: The batch's trace context.
        push: The number of a pushed batch, or 0. It results in one `PushEnded` or `PushReturned`.
        event_time_us: The last record's event time in Unix microseconds, or None if unusable.
        read_us: When the batch was read, in Unix microseconds, or None if unknown.
        rows: If the batch is a cut, a u32 column with the number of rows of each of its tables.
        first_offset: If the batch is a cut, the offset of its first row.
    """

    source: InstanceKey
    stream: int
    partition: str
    body: bytes
    lengths: bytes
    position: bytes
    offsets: bytes = b""
    oversize: tuple[Oversize, ...] = ()
    oversize_offsets: tuple[int, ...] = ()
    key_hashes: bytes = b""
    traceparent: str = ""
    push: int = 0
    event_time_us: int | None = None
    rows: bytes = b""
    first_offset: int = 0
    read_us: int | None = None


@dataclass(slots=True)
class SourceSkipped:
    """A partition's position has advanced without a record.

    Attributes:
        next_offset: The offset below which there is no further record; None without stable offsets.
        position: The position that resumes reading there.
    """

    source: InstanceKey
    stream: int
    partition: str
    next_offset: int | None
    position: bytes


@dataclass(slots=True)
class SourceBacklog:
    """The source has this many records left to read in a partition, or else reports its `lag`."""

    source: InstanceKey
    stream: int
    partition: str
    records: int
    lag: PolicyReport | None = None


@dataclass(slots=True)
class SourceFinished:
    """A bounded partition has no more records."""

    source: InstanceKey
    stream: int
    partition: str


@dataclass(slots=True)
class SourceRevoked:
    """The source has stopped reading a revoked partition."""

    source: InstanceKey
    stream: int
    partition: str


@dataclass(slots=True)
class SourcePartitionFailed:
    """The source cannot read a partition at the moment. `REJECT` means permanently."""

    source: InstanceKey
    stream: int
    partition: str
    kind: FailureKind
    reason: str
    retry_after_ms: int = 0


@dataclass(slots=True)
class SourceFailed:
    """A source stream failed or violated the contract; its partitions will be reopened."""

    source: InstanceKey
    stream: int
    reason: str
    retry_after_ms: int = 0


@dataclass(slots=True)
class CallFinished:
    """A service responded to a call. `outputs` is None for sinks; failures are unordered.

    A transform may report in `given_out_us` the event time up to which it has emitted all windows.
    For a lookup, `cached` is the number of records that needed no key in the request.
    """

    call_id: int
    outputs: Outputs | None = None
    failures: tuple[Failure, ...] = ()
    given_out_us: int | None = None
    cached: int = 0


@dataclass(slots=True)
class CallFailed:
    """A call has no usable response."""

    call_id: int
    kind: CallFailureKind
    reason: str
    detail: str = ""
    retry_after_ms: int = 0


@dataclass(slots=True)
class DeadLetterStored:
    """A dead letter is durably stored."""

    letter_id: int


@dataclass(slots=True)
class DeadLetterFailed:
    """A dead letter could not be stored. Its records stay unacknowledged until a retry."""

    letter_id: int
    reason: str


@dataclass(slots=True)
class FrameSpilled:
    """A frame has been written to disk."""

    number: int


@dataclass(slots=True)
class SpillFailed:
    """A frame could not be written; no part of it is on disk."""

    number: int
    reason: str


@dataclass(slots=True)
class SpilledRead:
    """A spilled frame has been read back."""

    number: int
    frame: Frame


@dataclass(slots=True)
class Redeliver:
    """Redriven dead letters arrive at a stage. Results in `Redelivered`.

    Attributes:
        request_id: The shell's ID for the result.
        pipeline: The pipeline's name.
        stage: A transform or sink.
        frame: Records of one origin, whose offsets below `stable_below` are all acknowledged.
    """

    request_id: int
    pipeline: str
    stage: str
    frame: Frame
    stable_below: int = 0


@dataclass(slots=True)
class PositionRefusal:
    """A position that was rejected because the partition has a newer owner."""

    partition: PartitionKey
    newer_term: int


@dataclass(slots=True)
class PositionsCommitted:
    """The routers have committed all positions of a request except those in `refused`."""

    request_id: int
    refused: tuple[PositionRefusal, ...] = ()


@dataclass(slots=True)
class PositionsFailed:
    """A commit's outcome is unknown (no router, leader or response); it will be retried."""

    request_id: int
    reason: str


@dataclass(slots=True)
class StopReading:
    """Stop reading from sources but keep processing what was read. `Drain` follows later."""


@dataclass(slots=True)
class Drain:
    """Stop reading, finish the records in flight, commit, and emit `Drained`.

    The shell enforces the timeout.

    Attributes:
        at_once: Start no more calls and finish only the running ones. Senders retain the rest.
    """

    at_once: bool = False


@dataclass(slots=True)
class SharesGranted:
    """The leader granted shares of rate limits, at `clock_ms` on its clock."""

    grants: Sequence[Grant]
    clock_ms: int


@dataclass(slots=True)
class Tick:
    """A timer event, which the shell sends when `Engine.next_deadline` is reached."""


Event = (
    TableChanged
    | BoundsChanged
    | ServiceUp
    | ServiceDown
    | LinkUp
    | LinkDown
    | LaneMessageReceived
    | SourceOpened
    | SourceBatchRead
    | SourceSkipped
    | SourceBacklog
    | SourceFinished
    | SourceRevoked
    | SourcePartitionFailed
    | SourceFailed
    | CallFinished
    | CallFailed
    | DeadLetterStored
    | DeadLetterFailed
    | FrameSpilled
    | SpillFailed
    | SpilledRead
    | Redeliver
    | PositionsCommitted
    | PositionsFailed
    | StopReading
    | Drain
    | SharesGranted
    | Tick
)

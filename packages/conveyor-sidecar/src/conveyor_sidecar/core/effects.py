"""The effects that the engine asks the surrounding process (the shell) to perform.

The shell performs the effects of each `handle` call in order and reports their results as events.
No effect waits for another, and every effect that can fail has a failure event. Effects are slotted
dataclasses and are never modified after creation.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.events import Failure, Oversize
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.core.table import (
    NO_CUTS,
    CutPlan,
    InstanceKey,
    PartitionKey,
    StageKind,
    TableOutput,
)


@dataclass(slots=True)
class OpenLink:
    """Connect to a peer. This side is the producer of all lanes on the link.

    Results in `LinkUp` or `LinkDown`.
    """

    link: str
    peer: str
    endpoint: str


@dataclass(slots=True)
class CloseLink:
    """Close a link, whichever side opened it, and ignore messages still in transit.

    Produces no event.
    """

    link: str
    reason: str


@dataclass(slots=True)
class SendLaneMessage:
    """Send a bundle.

    It either arrives in order, or the link breaks (`LinkDown`). Losing it is harmless.
    """

    link: str
    message: LaneMessage


@dataclass(slots=True)
class CallService:
    """Pass records to a local service: `Process` for a transform, `Write` for a sink.

    Attributes:
        call_id: Identifies the resulting `CallFinished` or `CallFailed`.
        instance: The calling instance.
        term: Its assignment term.
        service_id: The service to call.
        kind: Transform or sink.
        frame: The records; their IDs come from its index.
        attempt: 1 for the first delivery of these records to the stage.
        timeout_ms: The stage's timeout for one record.
        config: The stage's configuration.
        watermark_us: The instance's event-time watermark, or None if unknown.
        deadline_ms: The time after which the engine cancels the call (`CancelCall`). The shell also
            sets it on the call.
        stable: For a transactional service, the offset below which it ignores all records, or 0,
            for each origin of the frame. Empty for other services.
        commit_marks: The marks for a service that supports them, or else None. With them, `frame`
            may be empty.
    """

    call_id: int
    instance: InstanceKey
    term: int
    service_id: str
    kind: StageKind
    frame: Frame
    attempt: int
    timeout_ms: int
    config: Mapping[str, str] = field(default_factory=dict)
    watermark_us: int | None = None
    deadline_ms: int = 0
    stable: Sequence[int] = ()
    commit_marks: Sequence[CommitMark] | None = None


@dataclass(slots=True)
class CancelCall:
    """Cancel a call. Produces no event, and a late result is ignored.

    Attributes:
        call_id: The call's ID.
        reason: The service's fault, if it caused the cancellation.
    """

    call_id: int
    reason: str = ""


@dataclass(slots=True)
class OpenSource:
    """Open a stream to a source service. Partitions and credit follow as separate effects.

    The shell may queue those until the stream is open. Results in `SourceOpened` or `SourceFailed`.
    """

    source: InstanceKey
    stream: int
    term: int
    service_id: str
    config: Mapping[str, str] = field(default_factory=dict)
    table_output: TableOutput = TableOutput.ROWS


@dataclass(slots=True)
class CloseSource:
    """Close a source stream. Produces no event, and late events are ignored."""

    source: InstanceKey
    stream: int


@dataclass(slots=True)
class OpenPartition:
    """Tell the source to read a partition from `resume`, or from its beginning.

    `committed` repeats the latest `EndedUpTo`, which the source may have missed.
    """

    source: InstanceKey
    stream: int
    partition: str
    term: int
    resume: bytes
    from_start: bool
    cut_plan: CutPlan = NO_CUTS
    committed: bytes = b""


@dataclass(slots=True)
class RevokePartition:
    """Tell the source to stop reading a partition. `SourceRevoked` follows its last batch."""

    source: InstanceKey
    stream: int
    partition: str


@dataclass(slots=True)
class GrantSourceCredit:
    """Grant credit to a source, as cumulative totals since its stream opened."""

    source: InstanceKey
    stream: int
    records_limit: int
    bytes_limit: int


@dataclass(slots=True)
class EndedUpTo:
    """Tell the source that a position is committed, so that it may discard older data.

    For a source that hears early, the position is acknowledged but may not be committed yet.
    """

    source: InstanceKey
    stream: int
    partition: str
    position: bytes


@dataclass(slots=True)
class PushEnded:
    """Acknowledge a pushed batch, which its client may then discard.

    Attributes:
        push: The batch's number.
        dead_lettered: The indexes of its records that led to a dead letter at any stage.
        outcome_unknown: Whether the other records may not have been written either.
    """

    push: int
    dead_lettered: tuple[int, ...] = ()
    outcome_unknown: bool = False


@dataclass(slots=True)
class PushReturned:
    """Return a pushed batch that the engine does not hold; it must be offered again."""

    push: int


@dataclass(slots=True)
class StoreDeadLetter:
    """Store undeliverable records on disk with the reason.

    Results in `DeadLetterStored` or `DeadLetterFailed`.

    Attributes:
        letter_id: Identifies the result. A retry after a failure uses the same ID.
        instance: The stage instance at which the records failed.
        term: Its assignment term.
        service_id: The service that rejected them, or an empty string if none was called.
        frame: The records with their index; it has no records for a tombstone.
        failures: One per record, where `index` is the record's index in `frame`.
        attempts: The number of deliveries to the stage, excluding busy responses.
        tombstone: A record that the source reported but could not send.
        keeps_ids: Whether the records may be redriven under their original IDs.
    """

    letter_id: int
    instance: InstanceKey
    term: int
    service_id: str
    frame: Frame
    failures: tuple[Failure, ...]
    attempts: int
    tombstone: Oversize | None = None
    keeps_ids: bool = False


@dataclass(slots=True)
class SpillFrame:
    """Write a frame to disk until it is read or deleted. It need not survive a restart.

    Results in `FrameSpilled` or `SpillFailed`.
    """

    number: int
    frame: Frame


@dataclass(slots=True)
class ReadSpilled:
    """Read a spilled frame. Results in `SpilledRead`; on failure the process exits."""

    number: int


@dataclass(slots=True)
class ForgetSpilled:
    """Delete a spilled frame, even if it is still being written. Produces no event."""

    number: int


@dataclass(slots=True)
class QuarantineRecord:
    """Report a record that crashes a stage's service to the whole cluster.

    Produces no event. A later table lists the record; if none does, the record is isolated again.
    """

    pipeline: str
    stage: str
    fingerprint: bytes
    size: int
    reason: str


@dataclass(slots=True)
class Redelivered:
    """The result of `Redeliver`.

    Without a reason the records are acknowledged. With one they are not, and may be sent again.
    """

    request_id: int
    reason: str = ""


@dataclass(slots=True)
class PositionCommit:
    """A partition's resume position; all records before it are acknowledged.

    Attributes:
        partition: The partition.
        term: The owner's term. A commit with an older term than the recorded one is rejected.
        ordinal: The position's monotonic number, which is the next ordinal to assign.
        position: The source's opaque position; empty if nothing has been read.
        finished: Whether the partition has no further records.
        cut_plan: What the routers must add to the partition's cut plan.
    """

    partition: PartitionKey
    term: int
    ordinal: int
    position: bytes
    finished: bool
    cut_plan: CutPlan = NO_CUTS


@dataclass(slots=True)
class CommitPositions:
    """Commit a batch of positions through the routers. At most one is outstanding.

    Results in `PositionsCommitted` or `PositionsFailed`. The shell enforces a timeout.
    """

    request_id: int
    positions: tuple[PositionCommit, ...]


@dataclass(slots=True)
class Note:
    """A log message for the operator. `problem` makes it a warning."""

    problem: bool
    text: str
    fields: Mapping[str, str | int] = field(default_factory=dict)


@dataclass(slots=True)
class PartitionCompleted:
    """A bounded partition is finished, fully acknowledged and committed."""

    partition: PartitionKey


@dataclass(slots=True)
class PartitionReleased:
    """A draining partition has stopped, and all that was read is acknowledged and committed.

    Another owner can resume it without rereading any record.
    """

    partition: PartitionKey


@dataclass(slots=True)
class InstanceReleased:
    """A leaving instance starts no more calls, and all its started work is acknowledged.

    Another instance can take over its queued records.
    """

    instance: InstanceKey


@dataclass(slots=True)
class PauseService:
    """Ask a service to start no further record of an instance's calls in flight."""

    instance: InstanceKey
    service_id: str
    duration_ms: int
    reason: str


@dataclass(slots=True)
class RenewShares:
    """Report to the leader now, because the rate limits in use or their pauses have changed."""


@dataclass(slots=True)
class Drained:
    """The result of `Drain`: no records are in flight and all positions are committed."""


Effect = (
    OpenLink
    | CloseLink
    | SendLaneMessage
    | CallService
    | CancelCall
    | OpenSource
    | CloseSource
    | OpenPartition
    | RevokePartition
    | GrantSourceCredit
    | EndedUpTo
    | PushEnded
    | PushReturned
    | StoreDeadLetter
    | SpillFrame
    | ReadSpilled
    | ForgetSpilled
    | QuarantineRecord
    | Redelivered
    | CommitPositions
    | Note
    | PartitionCompleted
    | PartitionReleased
    | InstanceReleased
    | PauseService
    | RenewShares
    | Drained
)

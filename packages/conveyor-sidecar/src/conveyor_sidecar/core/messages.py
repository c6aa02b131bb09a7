"""The messages that sidecars exchange, as plain objects.

A `LaneMessage` is a bundle of parts, because on every transport a message costs about the same
regardless of its size. The shell converts bundles to and from serialized
`conveyor.service.v1.LaneMessage`s; lanes within one sidecar exchange the objects directly. A
receiver handles the parts in the order of `LaneMessage`'s attributes.

The producer chooses lane numbers and never reuses one within a process. The pair (boot ID, lane
number) identifies one incarnation of a lane, and a consumer resets its state when it sees a new
incarnation.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import Origin
from conveyor_sdk.carrier.progress import CommitMark
from conveyor_sidecar.core.account.ledger import NOTHING, Account
from conveyor_sidecar.core.event_time.watermark import Watermark
from conveyor_sidecar.core.lanes.record_index import SourceRecord


class LaneStatus(Enum):
    """A consumer's response to the opening of a lane."""

    OPEN = "open"
    FENCED = "fenced"
    NOT_MINE = "not-mine"
    BUSY = "busy"


@dataclass(slots=True)
class StageInstance:
    """One end of a lane."""

    stage: str
    index: int
    term: int


@dataclass(slots=True)
class LaneOpen:
    """A lane that its producer opens or resumes.

    Attributes:
        lane: The producer's number for the lane.
        pipeline: The pipeline's name.
        pipeline_version: Its version, which the consumer must also run.
        edge: The edge's name.
        producer: The producer instance and its term.
        consumer: The consumer instance and the term that the producer expects.
        first_open_sequence: The first unacknowledged sequence. The consumer may drop its state for
            earlier ones.
        next_sequence: The first unused sequence.
        account: The account of the frames before `first_open_sequence`.
        takes_nacks: Whether failed records may be returned, so that another instance retries them.
        takes_ordered_nacks: The same for an ordered edge, in a recall (`edges.recall`).
    """

    lane: int
    pipeline: str
    pipeline_version: int
    edge: str
    producer: StageInstance
    consumer: StageInstance
    first_open_sequence: int
    next_sequence: int
    account: Account = NOTHING
    takes_nacks: bool = False
    takes_ordered_nacks: bool = False


@dataclass(slots=True)
class Hello:
    """The producer's first message on a link, repeated when lanes are added or resumed."""

    sidecar: str
    boot_id: str
    lanes: list[LaneOpen]
    cluster_id: str = ""


@dataclass(slots=True)
class LaneCredit:
    """Cumulative credit since the lane opened, so a lost or repeated grant is harmless.

    A frame may start while the totals sent are below both limits, and may overshoot them.
    """

    lane: int
    records_limit: int
    bytes_limit: int


class PartlyDone(NamedTuple):
    """Acknowledges some records of an open frame, and all records derived from them.

    Attributes:
        sequence: The frame's sequence.
        places: The indexes of all its acknowledged records, as inclusive ranges.
    """

    sequence: int
    places: list[tuple[int, int]]


class DeadLetterReport(NamedTuple):
    """Records of a frame that were not written; see `ack_tracking.PendingAck.report`."""

    sequence: int
    dead_letters: Set[SourceRecord]
    unknown: bool = False


@dataclass(slots=True)
class Done:
    """Acknowledges frames, and all records derived from them.

    Attributes:
        lane: The producer's number for the lane.
        low: All sequences up to this one are acknowledged.
        ranges: The acknowledged sequences above `low`, as inclusive ranges.
        parts: The partial acknowledgements that have changed. Each replaces the previous one for
            its frame.
        reports: The reports since the previous message. Unlike the other fields, they are not
            repeated.
        reports_total: How many reports the lane has carried, including these, so that the producer
            notices a lost one. None if the consumer's release sends no reports.
    """

    lane: int
    low: int
    ranges: list[tuple[int, int]] = field(default_factory=list)
    parts: tuple[PartlyDone, ...] = ()
    reports: tuple[DeadLetterReport, ...] = ()
    reports_total: int | None = 0


@dataclass(slots=True)
class Nack:
    """Returns failed records to their producer, so that another instance can retry them.

    The consumer retains them until the producer confirms, and repeats the nack on a new link.

    Attributes:
        lane: The producer's number for the lane.
        number: The consumer's number for this nack, which is never reused.
        sequence: The frame's sequence.
        places: The ascending indexes of the records in the frame.
        attempt: The number of their next delivery.
        reason: Why they failed. Empty if they did not fail and are returned to preserve order.
    """

    lane: int
    number: int
    sequence: int
    places: Sequence[int]
    attempt: int
    reason: str


@dataclass(slots=True)
class NackTaken:
    """Confirms that the producer has taken over a nack's records from the consumer.

    On an ordered edge, `paused_at` is the first sequence that the producer sends after the recall.
    """

    lane: int
    number: int
    paused_at: int = 0


@dataclass(slots=True)
class LaneAccount:
    """A consumer's account of a lane, which the producer checks before it accepts a DONE."""

    lane: int
    account: Account


@dataclass(slots=True)
class LaneAccept:
    """A consumer's response for one lane.

    Attributes:
        lane: The producer's number for the lane.
        status: Whether the lane is open.
        next_sequence: The first sequence that the consumer lacks; the producer resumes there.
        done: The acknowledgements so far.
        account: The account of the accepted frames.
        credit: The producer's credit.
        newer_term: With `FENCED`, the term that replaced the producer's.
        table_revision: With `NOT_MINE`, the revision of the table that lacks the lane.
        retry_after_ms: With `BUSY`, the delay before the producer retries.
    """

    lane: int
    status: LaneStatus
    next_sequence: int = 0
    done: Done | None = None
    account: Account | None = None
    credit: LaneCredit | None = None
    newer_term: int = 0
    table_revision: int = 0
    retry_after_ms: int = 0


@dataclass(slots=True)
class HelloAck:
    """The consumer's response to a hello. A new boot ID shows that it has lost its state."""

    sidecar: str
    boot_id: str
    lanes: list[LaneAccept]


@dataclass(slots=True)
class Fenced:
    """The producer was replaced; it must stop, drop its state and await its next table."""

    lane: int
    newer_term: int


@dataclass(slots=True)
class StableMark:
    """All records of the origin below this offset are acknowledged and need no tracking."""

    origin: Origin
    below: int


class LaneCommitMark(NamedTuple):
    """A commit mark for the consumer of a lane."""

    lane: int
    mark: CommitMark


class LanePause(NamedTuple):
    """A pause of the consumer's stage, which the producer relays; see `limits.stage_limits`."""

    lane: int
    duration_ms: int
    reason: str
    is_relayed: bool = False


class MarkBarrier(NamedTuple):
    """A barrier on a lane, or its return; see `lanes.mark_barrier`."""

    lane: int
    number: int


@dataclass(slots=True)
class LaneWatermark:
    """The producer's watermark. The latest message replaces earlier ones."""

    lane: int
    watermark: Watermark


@dataclass(slots=True)
class End:
    """The producer closes the lane and sends nothing more on it."""

    lane: int
    last_sequence: int
    reason: str


@dataclass(slots=True)
class LaneMessage:
    """A bundle of parts, handled in the order of these attributes.

    Each frame in `data` names its lane, sequence and producer term. Sequences start at 1 and have
    no gaps, and a repeated sequence is always the same frame.
    """

    hello: Hello | None = None
    hello_ack: HelloAck | None = None
    fenced: list[Fenced] = field(default_factory=list)
    credits: list[LaneCredit] = field(default_factory=list)
    accounts: list[LaneAccount] = field(default_factory=list)
    done: list[Done] = field(default_factory=list)
    nacks: list[Nack] = field(default_factory=list)
    barriers_passed: list[MarkBarrier] = field(default_factory=list)
    taken: list[NackTaken] = field(default_factory=list)
    stable: list[StableMark] = field(default_factory=list)
    commit_marks: list[LaneCommitMark] = field(default_factory=list)
    barriers: list[MarkBarrier] = field(default_factory=list)
    watermarks: list[LaneWatermark] = field(default_factory=list)
    pauses: tuple[LanePause, ...] = ()
    data: list[Frame] = field(default_factory=list)
    ends: list[End] = field(default_factory=list)

    @property
    def is_about_marks(self) -> bool:
        """Whether it has commit marks or their barriers."""
        return bool(self.commit_marks or self.barriers or self.barriers_passed)

"""The basic types of the algorithm: IDs, terms, indexes, roles, members and outcomes.

All are immutable, comparable values. Numbers that must not be confused are `NewType`s, so a term
cannot be passed as an index.
"""

from __future__ import annotations

import enum
from typing import NamedTuple, NewType, Protocol

NodeId = NewType("NodeId", int)
"""The positive ID of a member, unique within its cluster."""

Term = NewType("Term", int)
"""Raft's logical clock. Each term has at most one leader, and 0 precedes the first election."""

LogIndex = NewType("LogIndex", int)
"""The position of an entry, starting at 1. Index 0 precedes the first entry."""

ClusterId = NewType("ClusterId", bytes)
"""The permanent ID of a cluster. Messages from other clusters are dropped."""

Incarnation = NewType("Incarnation", bytes)
"""A random ID per data directory, which distinguishes a node that has lost its disk."""


class RaftRole(enum.Enum):
    """The role of a node."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    """Running a pre-vote, still in its old term."""
    CANDIDATE = "candidate"
    LEADER = "leader"


class MembershipStatus(enum.Enum):
    """A node's own view of its membership in the cluster."""

    STRANGER = "stranger"
    """The node is in none of its configurations: it is new, or has not received one yet."""
    LEARNER = "learner"
    VOTER = "voter"
    REMOVED = "removed"
    """The node was a member, but a committed configuration no longer includes it."""


Standing = MembershipStatus
"""An alias of `MembershipStatus`."""


class EntryKind(enum.IntEnum):
    """The type of an entry's payload. The numbers are stored on disk and sent on the wire."""

    NOOP = 0
    """Empty. A new leader appends one to commit an entry of its own term (Raft §5.4.2)."""
    COMMAND = 1
    """Opaque bytes for the state machine."""
    CONFIG = 2
    """A `Membership`, which takes effect on each node as soon as it is appended."""


class LogId(NamedTuple):
    """The index and term of an entry. Entries with equal IDs are identical."""

    index: LogIndex  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    term: Term

    def is_newer(self, other: LogId) -> bool:
        """Return whether a log that ends here is more up to date than `other` (Raft §5.4.1)."""
        return (self.term, self.index) > (other.term, other.index)


ZERO_ID = LogId(LogIndex(0), Term(0))
"""The ID that precedes the first entry."""


class HardState(NamedTuple):
    """The persistent state: the latest term that a node has seen, and its vote in it."""

    term: Term
    voted_for: NodeId | None


class Identity(NamedTuple):
    """A node's full identity, which is part of every message that it sends."""

    cluster_id: ClusterId
    node_id: NodeId
    incarnation: Incarnation


class Member(NamedTuple):
    """A member of a cluster, as recorded in the log.

    Attributes:
        node_id: The member's ID.
        raft_address: The address that peers connect to.
        client_address: The address that `NotLeader` reports to clients.
        incarnation: The ID of the member's data directory. If empty, any incarnation is accepted.
    """

    node_id: NodeId
    raft_address: str
    client_address: str = ""
    incarnation: Incarnation = Incarnation(b"")


class LogEntry(NamedTuple):
    """One entry of a frame. `timestamp_ms` never decreases along the log."""

    index: LogIndex  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    term: Term
    timestamp_ms: int
    kind: EntryKind
    payload: bytes


class RefusedReason(enum.Enum):
    """The reason why the core refused a request."""

    NOT_LEADER = "not leader"
    BUSY = "busy"
    TRANSFERRING = "leadership is being transferred"
    """`Refused.leader_id` is the target of the transfer."""
    NO_TARGET = "no such other voter"
    NO_LEASE = "no lease"
    FAILED = "failed"
    NOT_READY = "no entry of this term is committed yet"
    CHANGE_IN_PROGRESS = "another membership change is in progress"
    CONFIGURATION_MOVED = "the membership is not the expected one"


class Proposed(NamedTuple):
    """The payloads were appended. The token will complete as `Applied` or `Unknown`.

    A membership change that must wait for learners has no entry yet, so `last_index` is below
    `first_index`. It can also complete as `Withdrawn`.
    """

    first_index: LogIndex
    last_index: LogIndex
    term: Term


class Refused(NamedTuple):
    """Nothing was appended, the request has no effect, and its token is never reported."""

    reason: RefusedReason
    leader_id: NodeId | None
    term: Term


ProposeResult = Proposed | Refused


class Transferred(NamedTuple):
    """Leadership was transferred to the target."""

    leader_id: NodeId
    term: Term


class NotTransferred(NamedTuple):
    """Leadership was not transferred, or went to another node."""

    reason: str


TransferOutcome = Transferred | NotTransferred
"""The outcome of a leadership transfer."""


class ReadReady(NamedTuple):
    """The state machine has applied the log up to `index`, so the read may run."""

    index: LogIndex  # type: ignore[assignment]  # hides tuple.index, which nobody needs here


class ReadFailed(NamedTuple):
    """The read could not be confirmed. Retrying is safe."""

    reason: str


ReadOutcome = ReadReady | ReadFailed
"""The outcome of a read."""


class Applied(NamedTuple):
    """Every entry of the proposal is committed and applied on this node."""

    first_index: LogIndex
    last_index: LogIndex


class Unknown(NamedTuple):
    """This node cannot know whether the entries are or will be committed."""

    first_index: LogIndex
    last_index: LogIndex
    term: Term
    reason: str


class Withdrawn(NamedTuple):
    """A membership change did not take effect. Learners that it added may remain."""

    reason: str


Outcome = Applied | Unknown | Withdrawn
"""The outcome of a `Proposed` token, which is reported exactly once."""


class RandomSource(Protocol):
    """A source of randomness, such as `random.Random`."""

    def randint(self, a: int, b: int, /) -> int:
        """Return an integer from `a` to `b`, inclusive."""
        ...

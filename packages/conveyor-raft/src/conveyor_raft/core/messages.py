"""The messages that nodes exchange.

A `Message` is an envelope around one body. The envelope has what every recipient checks first: the
cluster, the sender and the recipient with their incarnations, and the sender's term. Replication
messages carry a `session`. The leader assigns a new one whenever it starts replicating to a
follower, and drops replies from other sessions.

Messages are immutable values. They may be lost, duplicated, delayed and reordered.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.types import ClusterId, Incarnation, LogId, LogIndex, NodeId, Term


@dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """The metadata of a snapshot, which covers the log up to and including `index`."""

    index: LogIndex
    term: Term
    timestamp_ms: int
    """The timestamp of the entry at `index`, from which log time continues."""
    membership: Membership

    @property
    def last_id(self) -> LogId:
        """The ID of the last entry that the snapshot covers."""
        return LogId(self.index, self.term)


class RequestVote(NamedTuple):
    """A candidate's request for a vote in the envelope's term.

    `forced` means that the leader requested the election (`TimeoutNow`), so recent contact with
    that leader is no reason to deny the vote.
    """

    last: LogId
    forced: bool = False


class VoteReply(NamedTuple):
    """The reply to `RequestVote`. The envelope's term identifies the election."""

    granted: bool


class PreVote(NamedTuple):
    """Asks whether the recipient would vote for the sender in `term`.

    The envelope has the sender's current term. `round` distinguishes attempts, and the reply
    repeats both fields.
    """

    last: LogId
    term: Term
    round: int


class PreVoteReply(NamedTuple):
    """The non-binding reply to `PreVote`. The envelope has the replier's own term."""

    granted: bool
    term: Term
    round: int


class AppendEntries(NamedTuple):
    """The leader's entries after `prev`. Without frames, it only checks that `prev` matches."""

    session: int
    prev: LogId
    commit: LogIndex
    frames: tuple[Frame, ...]


class AppendAck(NamedTuple):
    """The sender's log durably matches the leader's up to `match`. The rest is unknown."""

    session: int
    match: LogIndex


class AppendConflict(NamedTuple):
    """The sender's log has no entry at `prev_index` with the term that the leader gave.

    If it has another entry there, `conflict_term` is that entry's term and `conflict_index` is the
    first index of that term. If its log is shorter, `conflict_term` is 0 and `conflict_index` is
    its first missing index. This lets the leader skip a whole term per round trip.
    """

    session: int
    prev_index: LogIndex
    conflict_term: Term
    conflict_index: LogIndex


class Heartbeat(NamedTuple):
    """The leader's heartbeat. `commit` never exceeds the recipient's match index.

    `beat` numbers the leader's heartbeat rounds within its term.
    """

    session: int
    commit: LogIndex
    beat: int = 0


class HeartbeatReply(NamedTuple):
    """Confirms that the sender followed the leader when it received heartbeat `beat`."""

    session: int
    beat: int = 0


FollowerAnswer = AppendAck | AppendConflict | HeartbeatReply
"""A follower's reply within a replication session."""


class InstallSnapshot(NamedTuple):
    """Announces that the leader's snapshot has arrived complete and verified.

    The data is not in this message. The driver sends it on a separate stream, and passes the
    message to the receiving core once all of it has arrived.
    """

    session: int
    meta: SnapshotMeta


class TermNotice(NamedTuple):
    """The recipient's term is outdated. The envelope carries the newer one."""


class NotMember(NamedTuple):
    """The recipient is not a member in the committed configuration or the sender's log.

    `last` is the end of that log. An older entry that is not in it was never committed.
    """

    last: LogId


class TimeoutNow(NamedTuple):
    """The leader asks the recipient to start an election for the next term immediately."""


class ReadRequest(NamedTuple):
    """A follower's request for the index that it must apply before its reads may run.

    `suspect` means that the follower may have lost acknowledged entries, so the leader must reset
    its progress.
    """

    batch: int
    suspect: bool = False


class ReadReply(NamedTuple):
    """The read index: the leader's commit index, confirmed after the request arrived."""

    batch: int
    index: LogIndex  # type: ignore[assignment]  # hides tuple.index, which nobody needs here


class Forward(NamedTuple):
    """Commands that a follower asks the leader of the envelope's term to append.

    `stream` identifies one run of the follower, and `number` a batch within it.
    """

    stream: int
    number: int
    payloads: tuple[bytes, ...]


class ForwardReply(NamedTuple):
    """The index at which the leader appended a forwarded batch, or 0 if it never will."""

    stream: int
    number: int
    first_index: LogIndex
    max_payload_bytes: int


Body = (
    RequestVote
    | VoteReply
    | PreVote
    | PreVoteReply
    | AppendEntries
    | AppendAck
    | AppendConflict
    | Heartbeat
    | HeartbeatReply
    | InstallSnapshot
    | TermNotice
    | NotMember
    | TimeoutNow
    | ReadRequest
    | ReadReply
    | Forward
    | ForwardReply
)


class Message(NamedTuple):
    """The envelope around a message body.

    `to_incarnation` is the recipient's incarnation in the sender's configuration, so a node that
    lost its disk ignores messages for its former self. If it is empty, any incarnation matches.
    """

    cluster_id: ClusterId
    sender: NodeId
    incarnation: Incarnation
    to: NodeId
    term: Term
    body: Body
    to_incarnation: Incarnation = Incarnation(b"")

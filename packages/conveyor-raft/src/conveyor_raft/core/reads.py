"""Linearizable reads with the ReadIndex protocol (Ongaro's thesis, §6.4).

The leader records its commit index, confirms its leadership with a round of heartbeats, and
releases the read once that index is applied. One round is in flight at a time and all reads that
arrive meanwhile share the next, so many reads cost the same as one. A follower asks the leader for
the index, one batch at a time, and waits until it has applied it.

Invariants:

* A new leader serves no read until an entry of its own term is committed, because its commit index
  may be outdated until then.
* The index is recorded before the round starts, and only replies to that round or a later one of
  the same leader confirm it. Rounds, batches and replies are each used once.
* Batch numbers start at a random value, so a reply sent before a restart is not mistaken for a
  current one.
* Reads that wait for a round fail when the leader steps down, or when a follower's election timeout
  expires, even if it may not campaign. Reads that wait only for the state machine need no leader,
  unless entries are missing locally.
"""

from __future__ import annotations

from typing import NamedTuple

from conveyor_raft.core.contact import Contact
from conveyor_raft.core.membership_status import standing_of
from conveyor_raft.core.messages import ReadReply, ReadRequest
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import (
    LogIndex,
    MembershipStatus,
    NodeId,
    ReadFailed,
    ReadOutcome,
    ReadReady,
    Term,
)

_BATCH_START_MAX = 2**53


class _Round(NamedTuple):
    beat: int
    index: LogIndex  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    tokens: list[int]
    batches: dict[NodeId, int]


class ReadRounds:
    """The reads that wait for the leader's confirmation. Each peer has at most one batch."""

    __slots__ = ("_batches", "_round", "_tokens")

    def __init__(self) -> None:
        """Start with no pending reads."""
        self._tokens: list[int] = []
        self._batches: dict[NodeId, int] = {}
        self._round: _Round | None = None

    def __len__(self) -> int:
        return len(self._tokens) + (0 if self._round is None else len(self._round.tokens))

    def add(self, token: int) -> None:
        """Add a local read to the next round."""
        self._tokens.append(token)

    def add_batch(self, peer: NodeId, batch: int) -> None:
        """Add a follower's batch to the next round."""
        self._batches[peer] = batch

    @property
    def idle(self) -> bool:
        """Whether no read is waiting and no round is in flight."""
        return self._round is None and not self._tokens and not self._batches

    def is_due(self) -> bool:
        """Return whether a round should start."""
        return self._round is None and bool(self._tokens or self._batches)

    def begin(self, beat: int, index: LogIndex) -> None:
        """Start a round with heartbeat `beat` for all waiting reads."""
        self._round = _Round(beat, index, self._tokens, self._batches)
        self._tokens, self._batches = [], {}

    def end(self, replica: Replica, contact: Contact) -> tuple[LogIndex, list[int]] | None:
        """If the round is confirmed, reply to the peers and return the index and local tokens."""
        finished = self._round
        if finished is None or contact.confirmed(replica) < finished.beat:
            return None
        self._round = None
        for peer, batch in finished.batches.items():
            replica.send(peer, ReadReply(batch, finished.index))
        return finished.index, finished.tokens

    def give_up(self) -> list[int]:
        """Drop all reads and return the local tokens. Followers retry with the next leader."""
        tokens = ([] if self._round is None else self._round.tokens) + self._tokens
        self._tokens, self._round = [], None
        self._batches = {}
        return tokens


class ForwardedReads:
    """A follower's reads that wait for a read index from the leader."""

    __slots__ = ("_asked", "_asked_ms", "_batch", "_leader", "_next_batch", "_tokens")

    def __init__(self) -> None:
        """Start with no pending reads."""
        self._tokens: list[int] = []
        self._asked: list[int] = []
        self._batch: int | None = None
        self._leader: tuple[NodeId, Term] | None = None
        self._asked_ms = 0
        self._next_batch: int | None = None

    def __len__(self) -> int:
        return len(self._tokens) + len(self._asked)

    def add(self, token: int) -> None:
        """Add a read to the next batch."""
        self._tokens.append(token)

    def ask(self, replica: Replica, leader_id: NodeId) -> None:
        """Send the next batch, retransmit the current one, or resend it to a new leader."""
        leader = leader_id, replica.term
        if leader != self._leader:
            self._leader = leader
            self._tokens, self._asked, self._batch = self._asked + self._tokens, [], None
        if self._batch is None:
            if not self._tokens:
                return
            self._batch = self.next_batch(replica)
            self._asked, self._tokens = self._tokens, []
        elif replica.now_ms < self._asked_ms + replica.options.heartbeat_interval_ms:
            return
        self._asked_ms = replica.now_ms
        replica.reveal_term(leader_id, ReadRequest(self._batch))

    def on_reply(self, reply: ReadReply) -> list[int]:
        """Return the batch's tokens, if the reply is for the batch in flight."""
        if reply.batch != self._batch:
            return []
        tokens, self._asked, self._batch = self._asked, [], None
        return tokens

    def give_up(self) -> list[int]:
        """Drop all reads and return their tokens."""
        tokens = self._asked + self._tokens
        self._asked, self._tokens, self._batch = [], [], None
        return tokens

    def next_batch(self, replica: Replica) -> int:
        """Return a batch number that this node has not used, even before a restart."""
        if self._next_batch is None:
            self._next_batch = replica.random.randint(0, _BATCH_START_MAX)
        self._next_batch += 1
        return self._next_batch


class Reads:
    """All reads of one node. `finished` collects their outcomes."""

    __slots__ = ("_passing", "finished", "forwarded")

    def __init__(self) -> None:
        """Start with no pending reads."""
        self._passing: list[tuple[LogIndex, int]] = []
        self.forwarded = ForwardedReads()
        self.finished: list[tuple[int, ReadOutcome]] = []

    def __len__(self) -> int:
        return len(self._passing) + len(self.forwarded)

    def __bool__(self) -> bool:  # Called in every turn, so kept cheap.
        forwarded = self.forwarded
        return bool(self._passing or forwarded._tokens or forwarded._asked)

    def let_pass(self, index: LogIndex, tokens: list[int]) -> None:
        """Release these reads once the state machine has reached `index`."""
        self._passing += [(index, token) for token in tokens]

    def applied(self, applied: LogIndex) -> None:
        """Complete the reads whose index has been applied."""
        if not self._passing:
            return
        self.finished += [
            (token, ReadReady(index)) for index, token in self._passing if index <= applied
        ]
        self._passing = [(index, token) for index, token in self._passing if index > applied]

    def fail(self, tokens: list[int], reason: str) -> None:
        """Fail reads that can no longer be confirmed."""
        self.finished += [(token, ReadFailed(reason)) for token in tokens]

    def lose_leader(self, replica: Replica) -> None:
        """Fail the reads that need a leader, for confirmation or for missing entries."""
        if not self:
            return
        if standing_of(replica) is MembershipStatus.REMOVED:
            reason = "this node is no longer a member of the cluster"
        else:
            reason = "contact with the leader was lost"
        here = replica.commit_index
        self.fail(self.forwarded.give_up(), reason)
        self.fail([token for index, token in self._passing if index > here], reason)
        self._passing = [(index, token) for index, token in self._passing if index <= here]

    def fail_all(self, reason: str) -> None:
        """Fail every local read, except those in a leader's round."""
        self.fail(self.forwarded.give_up() + [token for _, token in self._passing], reason)
        self._passing = []

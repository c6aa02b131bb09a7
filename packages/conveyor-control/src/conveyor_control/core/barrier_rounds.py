"""The barrier protocol as pure state machines, without a clock or network.

`Quorum` is the leader's view of one round. `HeardRounds` records what a node has received from
leaders and what it has responded. `CheckpointProgress` tracks what a participant still has to do.

Invariants:

- A message counts only for its own round: the same epoch, attempt and assignment version.
- Leaders are fenced by their terms. A term belongs to the first node that announces in it. An
  announcement in an older term is rejected, and the rejection names the current term.
- Phases only advance, and duplicates are ignored: a Prepare that arrives after its Abort starts
  nothing. Rounds are independent, so a late Commit is still accepted.
- A participant's response is stable across retries, except that an acceptance can become a
  rejection.
- The number of retained rounds is bounded. A round older than all of them counts as finished.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple

from conveyor_control.barrier.messages import (
    BarrierAck,
    BarrierAnnouncement,
    Failed,
    Phase,
    QuorumOutcome,
    Reached,
    RoundId,
    TimedOut,
)
from conveyor_control.members import UNASSIGNED, NodeId

ROUNDS_MAX = 64


class Refusal(StrEnum):
    """The reason for rejecting a message. Rejections are counted under these values."""

    OLD_TERM = "old_term"
    OTHER_LEADER = "other_leader"
    STRANGER = "stranger"
    OTHER_ROUND = "other_round"
    CONTRADICTION = "contradiction"
    UNREADABLE = "unreadable"


class Heard(NamedTuple):
    """The result of receiving an announcement: new, a duplicate, or rejected."""

    news: bool = False
    refusal: Refusal | None = None
    reason: str = ""


_REPEATED = Heard()
_NEWS = Heard(news=True)


class Quorum:
    """Collects the responses to one round. The round needs every node in `expected`."""

    def __init__(self, round_id: RoundId, expected: Iterable[NodeId]) -> None:
        self.round = round_id
        self.expected = frozenset(expected)
        self._acks: dict[NodeId, BarrierAck] = {}
        self._gone: set[NodeId] = set()

    def record(self, node: NodeId, ack: BarrierAck) -> Refusal | None:
        """Record a response. Return the reason if it is rejected, otherwise None."""
        if node not in self.expected:
            return Refusal.STRANGER
        if ack.round != self.round:
            return Refusal.OTHER_ROUND
        if node not in self._acks or self._acks[node].ok:
            self._acks[node] = ack
        return None

    def leave(self, node: NodeId) -> None:
        """Stop waiting for a node that has left or is suspected to have failed."""
        self._gone.add(node)

    def silent(self) -> frozenset[NodeId]:
        """Return the nodes that have not responded."""
        return self.expected.difference(self._acks)

    def outcome(self, *, at_deadline: bool = False) -> QuorumOutcome | None:
        """Return the outcome of the round, or None if it is still open."""
        refused = sorted(node for node, ack in self._acks.items() if not ack.ok)
        if refused:
            return Failed(
                tuple((node, self._acks[node].error or "no reason given") for node in refused)
            )
        got, silent = tuple(sorted(self._acks)), self.silent()
        if silent:
            lost = at_deadline or not silent.isdisjoint(self._gone)
            return TimedOut(got, tuple(sorted(silent))) if lost else None
        reported = [ack.local_watermark_ms for ack in self._acks.values()]
        known = [watermark for watermark in reported if watermark is not None]
        unknown = (
            node
            for node, ack in sorted(self._acks.items())
            if ack.local_watermark_ms is None and not ack.idle
        )
        return Reached(got, min(known, default=None), tuple(unknown))


class HeardRounds:
    """The announcements that this node has received, and its responses."""

    def __init__(self) -> None:
        self.term = 0
        self.leader = UNASSIGNED
        """The leader of `term`."""
        self._rounds: dict[RoundId, BarrierAnnouncement] = {}
        self._acks: dict[RoundId, BarrierAck] = {}

    def hear(self, sender: NodeId, said: BarrierAnnouncement) -> Heard:
        """Process an announcement from any transport."""
        refused = self._refuse_leader(sender, said)
        if refused:
            return refused
        self.term, self.leader = said.term, sender
        known = self._rounds.get(said.round)
        if known and known.phase.ends_round and said.phase.ends_round:
            if known.phase is not said.phase:
                return Heard(
                    refusal=Refusal.CONTRADICTION,
                    reason=(
                        f"epoch {said.epoch} was already announced as {known.phase}; read its "
                        "stored decision"
                    ),
                )
            return _REPEATED
        if known and known.order[2] >= said.order[2]:
            return _REPEATED
        if not known and len(self._rounds) >= ROUNDS_MAX and said.round < min(self._rounds):
            return _REPEATED
        if said.phase is Phase.Prepare and self._superseded(said.round):
            return Heard(
                refusal=Refusal.OTHER_ROUND,
                reason=f"round {tuple(said.round)} was superseded by a newer attempt or assignment",
            )
        self._rounds[said.round] = said
        if len(self._rounds) > ROUNDS_MAX:
            del self._rounds[min(self._rounds)]
        return _NEWS

    def is_over(self, round_id: RoundId) -> bool:
        """Return whether a round has been committed or aborted, or is no longer retained."""
        known = self._rounds.get(round_id)
        return known is None or known.phase.ends_round

    def newest_first(self) -> tuple[BarrierAnnouncement, ...]:
        """Return the last announcement of each round, newest first."""
        return tuple(sorted(self._rounds.values(), key=lambda said: said.order, reverse=True))

    def answer(self, ack: BarrierAck) -> BarrierAck:
        """Record this node's response to a round, and return the response in effect."""
        known = self._acks.get(ack.round)
        if known is not None and (ack.ok or not known.ok):
            return known
        self._acks[ack.round] = ack
        if len(self._acks) > ROUNDS_MAX:
            del self._acks[min(self._acks)]
        return ack

    def answer_to(self, round_id: RoundId) -> BarrierAck | None:
        """Return this node's response to a round, or None."""
        return self._acks.get(round_id)

    def answers(self) -> tuple[BarrierAck, ...]:
        """Return this node's responses, newest round first."""
        return tuple(self._acks[round_id] for round_id in sorted(self._acks, reverse=True))

    def _refuse_leader(self, sender: NodeId, said: BarrierAnnouncement) -> Heard | None:
        if said.term < self.term:
            reason = (
                f"term {said.term} is stale: node {self.leader} is the leader in term {self.term}"
            )
            return Heard(refusal=Refusal.OLD_TERM, reason=reason)
        if said.term == self.term > 0 and sender != self.leader:
            reason = f"node {self.leader} is the leader in term {self.term}, not node {sender}"
            return Heard(refusal=Refusal.OTHER_LEADER, reason=reason)
        return None

    def _superseded(self, round_id: RoundId) -> bool:
        """Return whether a newer attempt of the epoch or a newer assignment has been seen."""
        return any(
            (known.epoch == round_id.epoch and known > round_id)
            or known.assignment_version > round_id.assignment_version
            for known in self._rounds
        )


class CheckpointProgress:
    """Tracks a participant's checkpoints, and matches its stream barriers to rounds."""

    def __init__(self) -> None:
        self.committed = -1
        """The newest epoch that this participant has committed."""
        self.pending: BarrierAnnouncement | None = None
        """The round whose barrier is currently passing through this node's streams."""
        self.in_flight: set[int] = set()
        """The epochs that are captured but not yet decided."""

    def begins(self, said: BarrierAnnouncement) -> bool:
        """Start on a Prepare. Return False if it or a newer one was already started."""
        newest = max(self.committed, *self.in_flight, self.pending.epoch if self.pending else -1)
        if said.phase is not Phase.Prepare or said.epoch <= newest:
            return False
        self.pending = said
        return True

    def captured(self, checkpoint_id: int) -> BarrierAnnouncement | None:
        """Record a completed barrier. Return its round, or None if the barrier is stale."""
        if self.pending is None or self.pending.checkpoint_id != checkpoint_id:
            return None
        done, self.pending = self.pending, None
        self.in_flight.add(done.epoch)
        return done

    def decided(self, epoch: int, *, committed: bool) -> None:
        """Record that the decision on an epoch has been carried out."""
        self.in_flight.discard(epoch)
        if self.pending and self.pending.epoch == epoch:
            self.pending = None
        if committed:
            self.committed = max(self.committed, epoch)

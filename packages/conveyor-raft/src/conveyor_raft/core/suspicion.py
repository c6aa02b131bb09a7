"""Recovery of a suspect node, which may have lost entries that it acknowledged.

A disk that silently loses data is more dangerous than a dead one. Other nodes counted the lost
entries, and this node's vote could elect a leader that lacks them. The storage detects the loss at
startup (`LoadedState.suspect`). The term must still be the latest that the node knew, because the
promises that came with it remain binding.

A suspect node accepts and acknowledges entries, but neither votes nor campaigns. It notifies the
leader, which resets its progress and starts a new session, so that delayed old acknowledgements are
ignored. The leader then returns a commit index that a majority confirmed after the request. Once
the node has stored the log up to that index, it is trusted again. It records a vote for that
leader, because it may also have lost a vote.
"""

from __future__ import annotations

from conveyor_raft.core.messages import ReadReply, ReadRequest
from conveyor_raft.core.reads import ForwardedReads
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import LogIndex, NodeId, Term


class Suspicion:
    """A suspect node's recovery request and the leader's reply."""

    __slots__ = ("_asked_ms", "_batch", "_leader", "_recovery_write", "_target")

    def __init__(self) -> None:
        """Start with no request sent."""
        self._leader: tuple[NodeId, Term] | None = None
        self._batch = 0
        self._asked_ms = 0
        self._target: LogIndex | None = None
        self._recovery_write: int | None = None

    def lift(self, replica: Replica, numbers: ForwardedReads, leader_id: NodeId | None) -> bool:
        """Clear the suspicion once the node has durably caught up with a live leader."""
        if self._recovery_write is None and leader_id is not None:
            self._ask(replica, numbers, leader_id)
            if self._is_over(replica):
                if replica.voted_for is None:
                    replica.adopt(replica.term, leader_id)
                self._recovery_write = replica.ledger.barrier()
        if self._recovery_write is None or not replica.ledger.is_durable(self._recovery_write):
            return False
        replica.is_suspect = False
        replica.counters["recoveries"] += 1
        return True

    def _ask(self, replica: Replica, numbers: ForwardedReads, leader_id: NodeId) -> None:
        """Send the request to a new leader, or retransmit it after a heartbeat interval."""
        leader = leader_id, replica.term
        if leader != self._leader:
            self._leader, self._target = leader, None
            self._batch = numbers.next_batch(replica)
        elif (
            self._target is not None
            or replica.now_ms < self._asked_ms + replica.options.heartbeat_interval_ms
        ):
            return
        self._asked_ms = replica.now_ms
        replica.reveal_term(leader_id, ReadRequest(self._batch, suspect=True))

    def on_reply(self, reply: ReadReply) -> None:
        """Record the index that the node must reach."""
        if reply.batch == self._batch:
            self._target = reply.index

    def _is_over(self, replica: Replica) -> bool:
        """Return whether the log is verified and durable up to the target index."""
        target = self._target
        return (
            target is not None
            and self._leader is not None
            and self._leader[1] == replica.term
            and replica.commit_index >= target
            and replica.ledger.durable_index >= target
        )

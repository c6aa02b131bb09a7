"""Converts the core's rejections to exceptions that tell the caller what to do.

An exception that redirects the caller to another node carries that node's addresses.
"""

from __future__ import annotations

from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import NodeId, Refused, RefusedReason
from conveyor_raft.errors import (
    Busy,
    InvalidChange,
    LeaseUnavailable,
    NotLeader,
    RaftError,
    ShuttingDown,
    TransferInProgress,
)


class Rejections:
    """Creates the exceptions of one node from the current state of its core."""

    def __init__(self, core: RaftCore, own_id: NodeId) -> None:
        self._core = core
        self._own_id = own_id

    def not_leader(self) -> NotLeader:
        """Return the exception that redirects a caller to the leader."""
        core = self._core
        leader_id, membership = core.leader_id, core.membership
        if leader_id is None or leader_id == self._own_id or membership is None:
            return NotLeader(term=core.term)
        leader = membership.get(leader_id)
        if leader is None:
            return NotLeader(term=core.term)
        return NotLeader(
            leader.node_id, leader.raft_address, leader.client_address or None, core.term
        )

    def busy(self) -> Busy:
        """Return the exception for a full proposal queue."""
        return Busy(
            "too many commands are waiting to be committed (RaftConfig.max_uncommitted_entries, "
            "max_uncommitted_bytes); retry after a delay"
        )

    def overrun(self) -> Busy:
        """Return the exception for a full inbox."""
        return Busy(
            "this node receives more requests than it can handle "
            "(RaftConfig.inbox_messages_max); retry after a delay"
        )

    def hindered(self, obstacle: str) -> Busy:
        """Return the exception for a leader whose disk is full or stalled."""
        return Busy(
            f"this node cannot write: {obstacle}; it will transfer leadership if another node can "
            "take over, so retry after a delay"
        )

    def explain(self, refused: Refused) -> RaftError:
        """Return the exception for a rejection by the core."""
        match refused.reason:
            case RefusedReason.BUSY:
                return self.busy()
            case RefusedReason.NOT_LEADER:
                return self.not_leader()
            case RefusedReason.TRANSFERRING:
                membership = self._core.membership
                assert membership is not None
                assert refused.leader_id is not None
                target = membership.get(refused.leader_id)
                assert target is not None
                return TransferInProgress(
                    target.node_id, target.raft_address, target.client_address or None, refused.term
                )
            case RefusedReason.NO_TARGET:
                return InvalidChange("leadership can only be transferred to another voter")
            case RefusedReason.NO_LEASE:
                return LeaseUnavailable(
                    "this leader does not currently hold a lease (RaftConfig.lease_reads); "
                    "retry, or read with consistency='linearizable'"
                )
            case RefusedReason.FAILED:
                return ShuttingDown("this node's disk has failed; try another node")
            case other:
                return Busy(f"temporarily rejected: {other.value}; retry after a delay")

"""What a node does while its disk cannot finish a write: it serves what it can, and leads no more.

What for: a leader whose disk is full, or does not answer, still sends heartbeats, and so keeps
everybody else from leading; the cluster would stand still although a majority of disks is well.

Rules kept: a leader that is hindered accepts no proposals and hands its leadership over to the most
advanced voter, again and again until somebody has it or the disk is back; reads go on. A node that
is hindered does not campaign, because its log is not durable (`Replica.is_busy`). If nobody can
take over, it stays the leader, and its followers stay loyal to what is committed.
"""

from __future__ import annotations

from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import RaftRole
from conveyor_raft.events import EventLog, RaftEvent
from conveyor_raft.requests.pending_requests import PendingRequests
from conveyor_raft.requests.waiters import ResultFuture


class DiskWatch:
    """Works for one driver."""

    def __init__(self, core: RaftCore, pending_requests: PendingRequests, events: EventLog) -> None:
        self._core = core
        self._pending_requests = pending_requests
        self._events = events
        self.obstacle = ""
        """Why the disk cannot finish a write at the moment; empty if it can."""
        self._transfer: ResultFuture | None = None

    def see(self, obstacle: str) -> None:
        """A write cannot be finished, or still cannot; without an obstacle it is finished."""
        if obstacle != self.obstacle:
            self.obstacle = obstacle
            if obstacle:
                self._events.tell(RaftEvent.DISK_HINDERED, reason=obstacle)
            else:
                self._events.tell(RaftEvent.DISK_FREED)
        if obstacle and self._transfer is None and self._can_hand_over():
            self._events.tell(RaftEvent.TRANSFER_BEGAN, to="a node that can write")
            self._transfer = self._pending_requests.transfer(None)
            self._transfer.add_done_callback(self._ended)

    def _can_hand_over(self) -> bool:
        membership = self._core.membership
        leads = self._core.role is RaftRole.LEADER
        return leads and membership is not None and len(membership.electors) > 1

    def _ended(self, transfer: ResultFuture) -> None:
        self._transfer = None
        if transfer.cancelled():
            return
        if (error := transfer.exception()) is not None:
            self._events.tell(RaftEvent.TRANSFER_FAILED, reason=str(error))
            return
        self._events.tell(RaftEvent.TRANSFER_ENDED, leader=transfer.result())

"""Moves leadership away from a node whose disk is full or stalled.

Such a leader still sends heartbeats, which prevents elections. The cluster would stall even though
a majority of its disks is healthy.

While a write is blocked, the leader rejects proposals and repeatedly tries to transfer leadership
to the most up-to-date voter. Reads continue. A blocked node does not start elections, because its
log is not durable (`Replica.is_busy`). If no other node can take over, it remains the leader.
"""

from __future__ import annotations

from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import RaftRole
from conveyor_raft.events import EventLog, RaftEvent
from conveyor_raft.requests.pending_requests import PendingRequests
from conveyor_raft.requests.waiters import ResultFuture


class DiskWatch:
    """Reacts to blocked writes on behalf of one driver."""

    def __init__(self, core: RaftCore, pending_requests: PendingRequests, events: EventLog) -> None:
        self._core = core
        self._pending_requests = pending_requests
        self._events = events
        self.obstacle = ""
        """The reason why writes are currently blocked, or an empty string."""
        self._transfer: ResultFuture | None = None

    def see(self, obstacle: str) -> None:
        """Record why a write is blocked. An empty string means that it has completed."""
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

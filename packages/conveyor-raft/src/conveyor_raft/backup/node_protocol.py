"""The part of `RaftNode` that backups use.

A node creates its own backup service, so this package depends on a protocol instead of importing
the node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import LogIndex, Member, NodeId, Term
from conveyor_raft.events import EventLog
from conveyor_raft.storage.snapshots import OpenSnapshot


class BackupNode(Protocol):
    """A node that can be backed up and restored. `RaftNode` documents each member."""

    @property
    def config(self) -> RaftConfig:
        """The node's settings."""

    @property
    def events(self) -> EventLog:
        """The node's event log."""

    @property
    def machine(self) -> Any:
        """The application's state machine."""

    @property
    def node_id(self) -> NodeId:
        """The ID of this node."""

    @property
    def cluster_id(self) -> str:
        """The cluster ID in hexadecimal."""

    @property
    def term(self) -> Term:
        """The current term."""

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader."""

    @property
    def leader_member(self) -> Member | None:
        """The leader, if it is known."""

    @property
    def members(self) -> tuple[Member, ...]:
        """The current members."""

    @property
    def applied_index(self) -> LogIndex:
        """The index of the last applied entry."""

    @property
    def generation(self) -> int:
        """The generation of the state, which each restore increments."""

    @property
    def index_shift(self) -> int:
        """The offset between `Entry.index` and the log index."""

    async def propose(self, command: Any, *, timeout: float | None = None) -> Any:
        """Replicate and apply a command, and return its result."""

    def propose_nowait(self, command: Any) -> asyncio.Future[Any]:
        """Submit a command and return a future for its result."""

    async def read(self, function: Callable[[Any], Any], *, timeout: float | None = None) -> Any:
        """Perform a linearizable read."""

    async def open_snapshot(self) -> tuple[SnapshotMeta, OpenSnapshot]:
        """Take a snapshot and open it for reading."""

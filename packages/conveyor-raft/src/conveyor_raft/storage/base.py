"""The interface between a node and its storage.

Every storage guarantees the following:

* Writes are performed one at a time. Each is atomic, and durable on return.
* A failed write is final and all later calls fail too, because the disk's contents are unknown
  after a failed flush. The exception is a full disk, which keeps all earlier data.
* `open` returns everything that was acknowledged, or reports that data may be lost
  (`LoadedState.suspect`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from conveyor_raft.core.loading import LoadedState
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import ClusterId, Incarnation, LogIndex
from conveyor_raft.storage.snapshots import SnapshotStore

COPIED_REMEDY = (
    "if every node was stopped before its disk was copied, and no original will run again, start"
    " each once with accept_copied_data (routers: CONVEYOR_CLUSTER__ACCEPT_COPIED_DATA=true)"
)


@dataclass(frozen=True, slots=True)
class Stored:
    """The stored state of a node at startup. Without a cluster ID, the node is empty.

    If `loaded` is suspect, `suspicion` describes the loss. `copied` means that the only reason is
    that the directory is a copy, and that the copy itself is complete.
    """

    incarnation: Incarnation
    cluster_id: ClusterId | None
    loaded: LoadedState
    suspicion: str = ""
    copied: bool = False

    @property
    def explanation(self) -> str:
        """The suspicion, followed by the remedy for a copied directory."""
        return f"{self.suspicion}; {COPIED_REMEDY}" if self.copied else self.suspicion


class LogStorage(Protocol):
    """The protocol for storing the log, vote, identity and snapshots of one node.

    Each write is atomic, and durable on return. To test an implementation, use `STORAGE_CHECKS`
    from `conveyor_raft.testing.conformance`.
    """

    @property
    def snapshots(self) -> SnapshotStore:
        """The store for snapshot data. A `Write` selects the current snapshot."""
        ...

    async def open(self, node_id: int) -> Stored:
        """Lock the storage, create it if necessary, and return its contents.

        Raises:
            Locked: Another process is using it.
            WrongIdentity: It belongs to another node, or an incompatible release wrote it.
            Corrupt: The vote or the node's identity is lost.
            Failed: The disk cannot be used.
        """
        ...

    async def form(self, cluster_id: ClusterId, first: LoadedState) -> None:
        """Atomically write the cluster ID and the initial state of an empty node."""
        ...

    async def write(self, write: Write) -> None:
        """Perform one write from the core. Writes arrive in the order of their IDs.

        A write that names a snapshot makes it the current one, and discards a log that ends before
        it or conflicts with it. The snapshot's data must already be in `snapshots`.

        Raises:
            DiskFull: Nothing was written. The same write can be retried.
            Failed: The outcome is unknown, and the storage can no longer be used.
        """
        ...

    async def compact(self, through: LogIndex) -> bool:
        """Delete some entries up to `through`, and return whether more remain.

        Each call is short, so that it does not delay a write.
        """
        ...

    async def maintain(self, *, idle: bool) -> None:
        """Do housekeeping between writes. `idle` means that no write is expected soon."""
        ...

    async def trust(self) -> None:
        """Clear the suspicion that `open` reported, once the node has durably caught up."""
        ...

    async def close(self) -> None:
        """Release the storage. It is safe to call this twice or after a failure."""
        ...


@runtime_checkable
class FastAppendStorage(Protocol):
    """A `LogStorage` that can start most writes without a task to await them."""

    @property
    def is_restless(self) -> bool:
        """Whether `maintain` has work that cannot wait until the node is idle."""
        ...

    def append(self, write: Write, done: Callable[[bool], None]) -> bool:
        """Start a write and return True, or return False if it needs `write` instead.

        `done` is called on the event loop with whether the write is durable. If it is not, the
        caller passes the same write to `write`, which raises the error. The caller makes no other
        calls meanwhile.
        """
        ...

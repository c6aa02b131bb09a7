"""The port to the disk: what a node needs from the place where its log lives.

Rules kept: one `write` at a time, whole or not at all, durable on return; a write that fails is
final, because after a failed flush nobody knows what is on the disk, so every later call fails as
well, save on a full disk, which has kept everything that was there before; what `open` returns is
what was acknowledged, or it says that something of it may be lost (`LoadedState.suspect`).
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
    """What a data directory says at start; without a cluster id the node is empty.

    `suspicion`: what is lost, if `loaded` is suspect. `copied`: that the directory is a copy is the
    only reason, and nothing is missing from what was copied.
    """

    incarnation: Incarnation
    cluster_id: ClusterId | None
    loaded: LoadedState
    suspicion: str = ""
    copied: bool = False

    @property
    def explanation(self) -> str:
        """The suspicion, and what can be done about it beside waiting for a leader."""
        return f"{self.suspicion}; {COPIED_REMEDY}" if self.copied else self.suspicion


class LogStorage(Protocol):
    """Where the log, the vote, the identity and the snapshots of one node live."""

    @property
    def snapshots(self) -> SnapshotStore:
        """The bytes of the snapshots; a `Write` says which of them counts."""
        ...

    async def open(self, node_id: int) -> Stored:
        """Take possession, make the directory if there is none, and return what it remembers.

        Raises:
            Locked: another process has it.
            WrongIdentity: it belongs to another node, or another release has written it.
            Corrupt: not even the vote, or whose it was, is known.
            Failed: the disk cannot be used.
        """
        ...

    async def form(self, cluster_id: ClusterId, first: LoadedState) -> None:
        """Make an empty node a member: write the cluster id and the first state in one step."""
        ...

    async def write(self, write: Write) -> None:
        """Perform one write of the core, in the order in which the core numbers them.

        A write that names a snapshot makes it the node's snapshot; a log that ends before it, or
        disagrees with it, is dropped. Its bytes must have been put before.

        Raises:
            DiskFull: nothing of it was written; the same write may be tried again.
            Failed: nothing is known about the write, and the storage is of no more use.
        """
        ...

    async def compact(self, through: LogIndex) -> bool:
        """Free some of what lies at or below the index; return whether there is more to free.

        Each call is short, so that a write need not wait for long.
        """
        ...

    async def maintain(self, *, idle: bool) -> None:
        """Do what is best done between writes; `idle`: no write is expected soon."""
        ...

    async def trust(self) -> None:
        """Forget the suspicion that `open` has told: what may be lost was regained, durably."""
        ...

    async def close(self) -> None:
        """Let go of it. Safe to call twice, and after a failure."""
        ...


@runtime_checkable
class FastAppendStorage(Protocol):
    """A `LogStorage` that can begin most writes without a task that waits for them."""

    @property
    def is_restless(self) -> bool:
        """Whether `maintain` has something to do that must not wait for a pause."""
        ...

    def append(self, write: Write, done: Callable[[bool], None]) -> bool:
        """Begin a write, and return true; or do nothing, and return false: then it is for `write`.

        `done` is called on the event loop, and told whether the write is durable. If it is not, the
        same write goes to `write`, which raises what is in its way. Nothing else is asked of the
        storage meanwhile.
        """
        ...

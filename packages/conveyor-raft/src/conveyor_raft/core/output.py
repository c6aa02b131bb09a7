"""The core's output: plain data with an explicit order between disk and network.

The driver performs an `Output` as follows:

1. Send `messages` immediately.
2. Submit `write`, and call `RaftCore.on_written(write_id)` once it is durable. The later steps do
   not depend on this write, so they may come first.
3. Send each `(write_id, message)` in `messages_after` only once that write is durable. The IDs need
   not ascend, and may refer to a write that is issued later.
4. Pass `install` (a durable snapshot to restore) and then `apply` to the state machine, and report
   back with `on_snapshot_installed` and `on_applied`. Fetch the entries for `apply` with
   `RaftCore.frames` before the next input, because a snapshot may replace the log.
5. Start a transfer for each item in `send_snapshot`, and end it with `on_snapshot_sent`.
6. Complete the callers in `finished`, `reads` and `transfers`. A ready read runs on the state at
   that moment. Report `soft` and `standing` to watchers. Compact the storage up to
   `compact_through` at any time after the snapshot that allows it is durable.

`recovered` means that the node has regained any lost data, so its storage is no longer suspect.

The durability order is part of the data, so a driver that follows these steps cannot get it wrong.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.messages import Message, SnapshotMeta
from conveyor_raft.core.types import (
    HardState,
    LogIndex,
    MembershipStatus,
    NodeId,
    Outcome,
    RaftRole,
    ReadOutcome,
    Term,
    TransferOutcome,
)


class Write(NamedTuple):
    """One atomic, ordered change to the storage. Write IDs are consecutive.

    Within a write, `snapshot` becomes the current snapshot, the entries from `truncate_from` on are
    deleted, and then `frames` are appended. A crash leaves a prefix of all writes, each complete.
    `snapshot` is one that the driver received and passed in as `InstallSnapshot`, and its data must
    be durable no later than this write.
    """

    write_id: int
    hard_state: HardState | None
    snapshot: SnapshotMeta | None
    truncate_from: LogIndex | None
    frames: tuple[Frame, ...]


class SnapshotSend(NamedTuple):
    """A request to send the node's snapshot to a peer.

    Once the peer has all the data, its driver passes `message` (an `InstallSnapshot`) to its core.
    If the snapshot was replaced meanwhile, report the transfer as not delivered, and the core
    requests it again with the newer one.
    """

    peer: NodeId
    meta: SnapshotMeta
    session: int
    message: Message


class SoftState(NamedTuple):
    """The node's current role, leader and term, which need not be durable."""

    role: RaftRole
    leader_id: NodeId | None
    term: Term


@dataclass(slots=True)
class Output:
    """All effects of the inputs since the last `take`."""

    write: Write | None = None
    messages: list[Message] = field(default_factory=list)
    messages_after: list[tuple[int, Message]] = field(default_factory=list)
    install: SnapshotMeta | None = None
    apply: tuple[LogIndex, LogIndex] | None = None
    send_snapshot: list[SnapshotSend] = field(default_factory=list)
    finished: list[tuple[int, Outcome]] = field(default_factory=list)
    reads: list[tuple[int, ReadOutcome]] = field(default_factory=list)
    transfers: list[tuple[int, TransferOutcome]] = field(default_factory=list)
    recovered: bool = False
    soft: SoftState | None = None
    standing: MembershipStatus | None = None
    compact_through: LogIndex | None = None

"""A `Receiver` that remembers what its transport has brought: a node without a core, for tests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from conveyor_raft.bootstrap.formation import Answer
from conveyor_raft.core.incoming import MemoryPieces, Pieces
from conveyor_raft.core.messages import Body, Heartbeat, Message
from conveyor_raft.core.types import (
    ClusterId,
    Identity,
    Incarnation,
    LogIndex,
    Member,
    NodeId,
    Term,
)
from conveyor_raft.errors import Corrupt
from conveyor_raft.transport.base import EntryTrace


class Listener:
    """One of the nodes of a test; all of one cluster unless told."""

    def __init__(self, node_id: int, cluster: bytes = b"c" * 32) -> None:
        incarnation = Incarnation(bytes([node_id]) * 16)
        self.own: Identity | None = Identity(ClusterId(cluster), NodeId(node_id), incarnation)
        self.node_id = NodeId(node_id)
        self.incarnation = incarnation
        self.address = ""
        self.messages: list[Message] = []
        self.traces: list[EntryTrace] = []
        self.snapshots: list[tuple[Message, bytes]] = []
        self.peers: dict[int, bool] = {}
        self.ups = 0
        self.refuse_snapshots = False
        self.silent = False
        self.joiners: list[Member] = []
        self.failures: list[BaseException] = []
        self.changed = asyncio.Event()

    def hello(self, asker: Member | None = None, *, joining: bool = False) -> Answer | None:
        """Say who this node is, unless it is to be silent; note who wants to join."""
        if self.silent:
            return None
        if joining and asker is not None:
            self.joiners.append(asker)
        cluster = None if self.own is None else self.own.cluster_id
        return Answer(self.member(), b"boot", cluster, (self.member(),))

    def identity(self) -> Identity | None:
        """Return who this node is."""
        return self.own

    def receive(self, messages: Sequence[Message], traces: Sequence[EntryTrace] = ()) -> None:
        """Remember the messages."""
        self.messages.extend(messages)
        self.traces.extend(traces)
        self.changed.set()

    def spool(self) -> MemoryPieces:
        """Make room for a snapshot."""
        return MemoryPieces()

    async def receive_snapshot(self, message: Message, pieces: Pieces) -> None:
        """Remember the snapshot, or refuse it."""
        if self.refuse_snapshots:
            raise Corrupt("no room for it")
        assert isinstance(pieces, MemoryPieces)
        self.snapshots.append((message, bytes(pieces.data)))

    def peer_changed(self, peer: NodeId, *, up: bool) -> None:
        """Remember which connections are up, and how often one came up."""
        self.peers[peer] = up
        self.ups += up
        self.changed.set()

    def transport_failed(self, error: BaseException) -> None:
        """Remember what went wrong."""
        self.failures.append(error)
        self.changed.set()

    def member(self) -> Member:
        """Return this node as the others know it; set `address` before."""
        return Member(self.node_id, self.address, "client", self.incarnation)

    def message(self, to: int, body: Body | None = None, term: int = 1) -> Message:
        """Return a message to another node; a heartbeat if nothing else."""
        assert self.own is not None
        body = body or Heartbeat(1, LogIndex(term))
        meant = Incarnation(bytes([to]) * 16)
        return Message(*self.own, NodeId(to), Term(term), body, meant)

    async def until(self, condition: Callable[[], object], seconds: float = 10.0) -> None:
        """Wait until what was heard makes the condition true."""
        async with asyncio.timeout(seconds):
            while not condition():
                self.changed.clear()
                await self.changed.wait()

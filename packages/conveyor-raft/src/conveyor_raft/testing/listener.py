"""A `Receiver` that records what its transport delivers, in place of a real node."""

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
    """A fake node. All listeners belong to the same cluster by default."""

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
        """Respond with this node's identity, unless `silent` is set, and record joiners."""
        if self.silent:
            return None
        if joining and asker is not None:
            self.joiners.append(asker)
        cluster = None if self.own is None else self.own.cluster_id
        return Answer(self.member(), b"boot", cluster, (self.member(),))

    def identity(self) -> Identity | None:
        """Return the identity of this node."""
        return self.own

    def receive(self, messages: Sequence[Message], traces: Sequence[EntryTrace] = ()) -> None:
        """Record the messages."""
        self.messages.extend(messages)
        self.traces.extend(traces)
        self.changed.set()

    def spool(self) -> MemoryPieces:
        """Return a buffer for an incoming snapshot."""
        return MemoryPieces()

    async def receive_snapshot(self, message: Message, pieces: Pieces) -> None:
        """Record the snapshot, or reject it if `refuse_snapshots` is set."""
        if self.refuse_snapshots:
            raise Corrupt("no room for it")
        assert isinstance(pieces, MemoryPieces)
        self.snapshots.append((message, bytes(pieces.data)))

    def peer_changed(self, peer: NodeId, *, up: bool) -> None:
        """Record the state of a connection and count the connects."""
        self.peers[peer] = up
        self.ups += up
        self.changed.set()

    def transport_failed(self, error: BaseException) -> None:
        """Record the error."""
        self.failures.append(error)
        self.changed.set()

    def member(self) -> Member:
        """Return this node as a member. Set `address` first."""
        return Member(self.node_id, self.address, "client", self.incarnation)

    def message(self, to: int, body: Body | None = None, term: int = 1) -> Message:
        """Return a message to another node, by default a heartbeat."""
        assert self.own is not None
        body = body or Heartbeat(1, LogIndex(term))
        meant = Incarnation(bytes([to]) * 16)
        return Message(*self.own, NodeId(to), Term(term), body, meant)

    async def until(self, condition: Callable[[], object], seconds: float = 10.0) -> None:
        """Wait until the condition is true."""
        async with asyncio.timeout(seconds):
            while not condition():
                self.changed.clear()
                await self.changed.wait()

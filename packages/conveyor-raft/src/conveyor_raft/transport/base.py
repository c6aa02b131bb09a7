"""The interface between a node and its transport.

Every transport guarantees the following:

* Sending never blocks. It may lose, duplicate or reorder messages, which Raft tolerates.
* The queue for each peer is bounded, and a dead peer does not delay the others.
* Snapshots are sent separately from messages.
* Messages from another cluster or with a false sender never reach the receiver.
* The node can respond to any sender, even one that is missing from its membership. A node that was
  unavailable must be able to follow a leader that joined meanwhile.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

from conveyor_raft.bootstrap.formation import Answer
from conveyor_raft.core.incoming import Pieces
from conveyor_raft.core.messages import Message
from conveyor_raft.core.types import Identity, LogIndex, Member, NodeId
from conveyor_raft.storage.snapshots import OpenSnapshot


class EntryTrace(NamedTuple):
    """The W3C trace parent of a traced entry."""

    entry_index: LogIndex
    traceparent: str


class Receiver(Protocol):
    """The callbacks through which a transport reaches its node. Plain methods never block."""

    def hello(self, asker: Member, *, joining: bool = False) -> Answer | None:
        """Identify this node, or return None if not ready. `joining` requests admission."""
        ...

    def identity(self) -> Identity | None:
        """Return this node's identity, or None if it has no cluster yet."""
        ...

    def receive(self, messages: Sequence[Message], traces: Sequence[EntryTrace] = ()) -> None:
        """Accept messages from one peer, in the order in which they were sent."""
        ...

    def spool(self) -> Pieces:
        """Create a spool for an incoming snapshot."""
        ...

    async def receive_snapshot(self, message: Message, pieces: Pieces) -> None:
        """Store a snapshot durably and deliver its message. Raise to reject it."""
        ...

    def peer_changed(self, peer: NodeId, *, up: bool) -> None:
        """Report that the connection to a peer came up or went down."""
        ...

    def transport_failed(self, error: BaseException) -> None:
        """Report a fatal transport error, which stops the node."""
        ...


class RaftTransport(Protocol):
    """The protocol for carrying messages between nodes.

    Sending never blocks and may lose, duplicate or reorder messages. To test an implementation, use
    `TRANSPORT_CHECKS` from `conveyor_raft.testing.conformance`.

    With `RaftConfig.forward_proposals`, a node sends `Forward` messages to a leader that
    `Receiver.peer_changed` has reported as up. If some peers cannot decode them, define
    `lacks_forwarding(peer) -> bool`.
    """

    async def start(self, receiver: Receiver) -> str:
        """Start listening and return the address that peers should use.

        Raises:
            ListenError: The address cannot be bound.
        """
        ...

    async def hello(self, address: str, own: Member, *, joining: bool = False) -> Answer:
        """Ask the node at an address to identify itself.

        With `joining`, this node also asks to be added to that node's cluster. A member that
        responds is reached at this address until `connect` changes its entry.

        Raises:
            OSError: There was no response in time.
        """
        ...

    def connect(self, identity: Identity, members: Sequence[Member]) -> None:
        """Maintain connections to exactly these members, excluding this node."""
        ...

    def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
        """Send a message on a best-effort basis, without blocking."""
        ...

    async def send_snapshot(self, message: Message, snapshot: OpenSnapshot) -> None:
        """Send a snapshot and wait until the peer has it. Raise `OSError` on failure."""
        ...

    async def close(self) -> None:
        """Stop listening and close all connections. Calling this twice is safe."""
        ...

    def statistics(self) -> Mapping[str, int]:
        """Return the transport's counters."""
        ...

"""The port to the other nodes.

Rules kept: sending never waits and may lose, duplicate or reorder messages, which Raft allows; what
waits for one peer is bounded, and one dead peer delays no other; a snapshot travels apart from the
messages; nothing of another cluster, or from somebody else than it claims, reaches the receiver;
whoever sends something can be answered, even if the members that this node knows do not include it:
a node that was away must find a leader that it has never heard of.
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
    """The W3C trace parent of one entry, for the few entries that are traced."""

    entry_index: LogIndex
    traceparent: str


class Receiver(Protocol):
    """The node, as its transport sees it. None of the plain methods may wait."""

    def hello(self, asker: Member, *, joining: bool = False) -> Answer | None:
        """Say who this node is; None until it knows. `joining`: the asker wants to be added."""
        ...

    def identity(self) -> Identity | None:
        """Return who this node is within its cluster, or None while it has none."""
        ...

    def receive(self, messages: Sequence[Message], traces: Sequence[EntryTrace] = ()) -> None:
        """Take messages of one peer, in the order in which it sent them."""
        ...

    def spool(self) -> Pieces:
        """Make room for a snapshot that begins to arrive."""
        ...

    async def receive_snapshot(self, message: Message, pieces: Pieces) -> None:
        """Keep the snapshot durably, and hand the message over; raise to refuse it."""
        ...

    def peer_changed(self, peer: NodeId, *, up: bool) -> None:
        """The connection to a peer came up or went down."""
        ...

    def transport_failed(self, error: BaseException) -> None:
        """Something that must not go wrong has gone wrong in the transport: stop the node."""
        ...


class RaftTransport(Protocol):
    """How one node reaches the others."""

    async def start(self, receiver: Receiver) -> str:
        """Begin to listen; return the address that the others can use.

        Raises:
            ListenError: the address cannot be bound.
        """
        ...

    async def hello(self, address: str, own: Member, *, joining: bool = False) -> Answer:
        """Ask who is there; raise `OSError` with the reason if nobody answers in time.

        `joining`: this node wants to be added to the cluster of whoever is there. A member that
        answers is reached there from then on, until `connect` says something new about it.
        """
        ...

    def connect(self, identity: Identity, members: Sequence[Member]) -> None:
        """Keep a connection to each of these members, itself left out, and to nobody else."""
        ...

    def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
        """Send a message to its addressee, soon or never."""
        ...

    async def send_snapshot(self, message: Message, snapshot: OpenSnapshot) -> None:
        """Return when the peer holds all of it; raise `OSError` if it does not."""
        ...

    async def close(self) -> None:
        """Stop listening and let go of every peer. Safe to call twice."""
        ...

    def statistics(self) -> Mapping[str, int]:
        """Return counters since the start."""
        ...

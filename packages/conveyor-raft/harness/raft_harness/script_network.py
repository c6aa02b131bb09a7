"""The messages and snapshots in flight between the nodes of a script.

A message stays in flight until the script delivers or drops it. An offered snapshot may arrive
whole or in chunks. Equal states have equal bytes, regardless of the sender.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from conveyor_raft.core.incoming import SnapshotName, name_of
from conveyor_raft.core.messages import Message
from conveyor_raft.core.output import SnapshotSend
from conveyor_raft.testing.simulated_node import SimulatedNode

_COPIES = 5


def matches(message: Message, words: Sequence[str]) -> bool:
    """Whether a message is what the words describe: `A->B`, `A->`, `->B`, the name of its kind."""
    sender, to = message.sender, message.to
    names = {f"{sender}->{to}", f"{sender}->", f"->{to}", type(message.body).__name__}
    return names.issuperset(words)


def pick(wire: Sequence[Message], words: Sequence[str], named: Mapping[str, str]) -> list[Message]:
    """Return matching messages on the wire, oldest first; `skip` and `n` choose among them."""
    picked = [message for message in wire if matches(message, words)]
    picked = picked[int(named.get("skip", "0")) :]
    return picked[: int(named["n"])] if "n" in named else picked


class Offer(NamedTuple):
    """A snapshot that a leader wants to send, with its state."""

    sender: int
    send: SnapshotSend
    state: int

    @property
    def data(self) -> bytes:
        """The bytes that travel."""
        return b"%08x" % self.state * _COPIES

    @property
    def name(self) -> SnapshotName:
        """The name that identifies the snapshot to the receiver."""
        return name_of(self.send.meta.last_id, self.data)


class Offers:
    """The pending snapshot offers of one script."""

    def __init__(self) -> None:
        self._open: list[Offer] = []

    def add(self, sender: int, send: SnapshotSend, state: int) -> None:
        """A core has offered a snapshot."""
        self._open.append(Offer(sender, send, state))

    def end(self, words: Sequence[str]) -> list[Offer]:
        """Return the matching offers and forget them."""
        ended = [offer for offer in self._open if matches(offer.send.message, words)]
        self._open = [offer for offer in self._open if offer not in ended]
        return ended

    def send_piece(
        self,
        nodes: Mapping[int, SimulatedNode],
        words: Sequence[str],
        first: int,
        length: int,
    ) -> str:
        """Deliver a chunk of the oldest matching offer and report the progress."""
        offers = [offer for offer in self._open if matches(offer.send.message, words)]
        if not offers:
            raise ValueError("no such snapshot is offered")
        offer = offers[0]
        peer = offer.send.peer
        piece = offer.data[first : first + length]
        have = nodes[peer].incoming.add(offer.name, first, piece)
        return (
            f"bytes {first}..{first + len(piece) - 1} of snapshot {offer.send.meta.index} reach"
            f" node {peer}, which has {have} of {len(offer.data)}"
        )


def send_rest(peer: SimulatedNode, offer: Offer) -> str:
    """Deliver the rest of a snapshot, and report the starting offset unless it is 0."""
    offset = peer.incoming.offset(offer.name)
    peer.incoming.add(offer.name, offset, offer.data[offset:])
    peer.incoming.take(offer.name)
    rest = f", from byte {offset} on," if offset else ""
    return f"snapshot {offer.send.meta.index}{rest} arrives"

"""An in-process transport for tests and examples.

It behaves like a network. Messages are delivered in order in a later iteration of the event loop,
never while the sender is running. An address that is cut off silently loses messages in both
directions.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from typing import Any

from conveyor_raft.bootstrap.formation import Answer
from conveyor_raft.core.messages import Message
from conveyor_raft.core.types import Identity, Member, NodeId
from conveyor_raft.errors import ListenError
from conveyor_raft.storage.snapshots import OpenSnapshot
from conveyor_raft.transport.base import EntryTrace, Receiver

_OUTBOX_MESSAGES_MAX = 10_000
_PIECE_BYTES = 1024 * 1024


class MemoryNetwork:
    """The simulated network that connects `MemoryTransport` instances."""

    def __init__(self) -> None:
        self._receivers: dict[str, Receiver] = {}
        self._callers: dict[tuple[str, NodeId], str] = {}
        self._cut_off: set[str] = set()

    def attach(self, address: str, receiver: Receiver) -> None:
        """Register a node at an address."""
        if address in self._receivers:
            raise ListenError(f"cannot listen on {address}: another node is using it")
        self._receivers[address] = receiver

    def detach(self, address: str) -> None:
        """Unregister the node at an address."""
        self._receivers.pop(address, None)

    def cut_off(self, address: str) -> None:
        """Drop all messages to and from an address."""
        self._cut_off.add(address)

    def restore(self, address: str) -> None:
        """Undo `cut_off`."""
        self._cut_off.discard(address)

    def find(self, origin: str, target: str) -> Receiver | None:
        """Return the node at the target address, or None if it is absent or cut off."""
        if self._cut_off & {origin, target}:
            return None
        return self._receivers.get(target)

    def call(self, origin: str, sender: NodeId, target: str) -> None:
        """Record a sender's address, so that the target can respond."""
        self._callers[target, sender] = origin

    def caller(self, called: str, sender: NodeId) -> str:
        """Return the address from which a sender last contacted `called`."""
        return self._callers.get((called, sender), "")


class MemoryTransport:
    """A `RaftTransport` between nodes in the same process."""

    def __init__(self, network: MemoryNetwork, address: str) -> None:
        self._network = network
        self._address = address
        self._receiver: Receiver | None = None
        self._identity: Identity | None = None
        self._addresses: dict[NodeId, str] = {}
        self._outbox: deque[tuple[Message, Sequence[EntryTrace]]] = deque()
        self._counters: Counter[str] = Counter()

    def __reduce__(self) -> str | tuple[Any, ...]:
        """Reject pickling, because the transport cannot work in another process."""
        raise TypeError("a MemoryTransport can only reach nodes in its own process")

    async def start(self, receiver: Receiver) -> str:
        """Attach to the network."""
        self._network.attach(self._address, receiver)
        self._receiver = receiver
        return self._address

    async def hello(self, address: str, own: Member, *, joining: bool = False) -> Answer:
        """Ask the node at an address to identify itself."""
        await asyncio.sleep(0)
        receiver = self._network.find(self._address, address)
        if receiver is None:
            raise ConnectionError("no node is listening there")
        answer = receiver.hello(own, joining=joining)
        if answer is None:
            raise ConnectionError("it has not started yet")
        if self._identity is not None and answer.cluster_id == self._identity.cluster_id:
            self._network.call(address, answer.member.node_id, self._address)
        return answer

    def connect(self, identity: Identity, members: Sequence[Member]) -> None:
        """Record the members' addresses."""
        self._identity = identity
        before = set(self._addresses)
        self._addresses = {
            member.node_id: member.raft_address
            for member in members
            if member.node_id != identity.node_id
        }
        if self._receiver is not None:
            for peer in self._addresses.keys() - before:
                self._receiver.peer_changed(peer, up=True)

    def send(self, message: Message, traces: Sequence[EntryTrace] = ()) -> None:
        """Deliver a message in a later iteration of the event loop."""
        if len(self._outbox) >= _OUTBOX_MESSAGES_MAX:
            self._outbox.popleft()
            self._counters["messages_dropped"] += 1
        if not self._outbox:
            asyncio.get_running_loop().call_soon(self._deliver)
        self._outbox.append((message, traces))

    async def send_snapshot(self, message: Message, snapshot: OpenSnapshot) -> None:
        """Deliver a snapshot."""
        await asyncio.sleep(0)
        receiver = self._target(message)
        if receiver is None:
            raise ConnectionError(f"node {message.to} cannot be reached")
        pieces = receiver.spool()
        while piece := await asyncio.to_thread(snapshot.file.read, _PIECE_BYTES):
            await asyncio.to_thread(pieces.append, piece)
        await receiver.receive_snapshot(message, pieces)

    async def close(self) -> None:
        """Detach from the network."""
        if self._receiver is not None:
            self._network.detach(self._address)
            self._receiver = None
        self._addresses.clear()

    def statistics(self) -> Mapping[str, int]:
        """Return the transport's counters."""
        return dict(self._counters)

    def _deliver(self) -> None:
        outbox, self._outbox = self._outbox, deque()
        for message, traces in outbox:
            receiver = self._target(message)
            if receiver is None:
                self._counters["messages_dropped"] += 1
                continue
            self._counters["messages_sent"] += 1
            receiver.receive([message], traces)

    def _target(self, message: Message) -> Receiver | None:
        """Find the recipient at its configured address or the one it last called from."""
        network, own = self._network, self._address
        for address in (self._addresses.get(message.to), network.caller(own, message.to)):
            receiver = network.find(own, address) if address else None
            identity = None if receiver is None else receiver.identity()
            if identity is None or identity.node_id != message.to:
                continue
            if identity.cluster_id != message.cluster_id:
                self._counters["refused_foreign"] += 1
                continue
            network.call(own, message.sender, address or "")
            return receiver
        return None

"""`SimulatedNetwork`: a network that delays, duplicates, reorders and drops packets.

It replaces UDP for gossip. Hosts can be partitioned in one or both directions, and names can be
moved to other addresses.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable

from conveyor_control.errors import StoreUnavailable
from conveyor_control.gossip.network import Address, Receiver


class SimulatedNetwork:
    """A network of named hosts in simulated time."""

    def __init__(self, chance: random.Random, *, delay: float = 0.01, losses: float = 0.0) -> None:
        """Configure the packet delay in seconds and the rate of loss and duplication."""
        self._chance = chance
        self.delay = delay
        self.losses = losses
        self.names: dict[str, Address] = {}
        """The names that can be resolved. Any other host is its own address."""
        self.largest_packet = 0
        self.packets = 0
        self.bytes = 0
        self._receivers: dict[Address, Receiver] = {}
        self._blocked: set[tuple[str, str]] = set()

    def block(self, senders: Iterable[str], receivers: Iterable[str]) -> None:
        """Block traffic from some hosts to others, in that direction only."""
        targets = list(receivers)
        self._blocked.update((sender, target) for sender in senders for target in targets)

    def heal(self) -> None:
        """Remove all blocks."""
        self._blocked.clear()

    def is_blocked(self, sender: str, receiver: str) -> bool:
        """Return whether traffic from one host to another is blocked."""
        return (sender, receiver) in self._blocked

    async def open(self, listen: str, receive: Receiver, *, loopback_only: bool) -> SimulatedPort:
        """Listen at `host:port`."""
        host, _, port = listen.rpartition(":")
        address = (host, int(port))
        if address in self._receivers:
            raise StoreUnavailable(f"{listen} is taken")
        self._receivers[address] = receive
        return SimulatedPort(self, address, lambda: self._receivers.pop(address, None))

    def carry(self, packet: bytes, sender: Address, to: Address) -> None:
        """Schedule the delivery of a packet."""
        self.packets += 1
        self.bytes += len(packet)
        self.largest_packet = max(self.largest_packet, len(packet))
        if self.is_blocked(sender[0], to[0]):
            return
        luck = self._chance.random()
        for _ in range(0 if luck < self.losses else 2 if luck < 2 * self.losses else 1):
            delay = self.delay * self._chance.expovariate(1.0)
            asyncio.get_running_loop().call_later(delay, self._deliver, packet, sender, to)

    def _deliver(self, packet: bytes, sender: Address, to: Address) -> None:
        receive = self._receivers.get(to)
        if receive is not None:
            receive(packet, sender)


class SimulatedPort:
    """A `Port` of a simulated network."""

    def __init__(
        self, network: SimulatedNetwork, address: Address, closed: Callable[[], object]
    ) -> None:
        self.address = address
        self._network = network
        self._closed = closed

    def send(self, packet: bytes, to: Address) -> None:
        """Send a packet."""
        self._network.carry(packet, self.address, to)

    def literal(self, name: str) -> Address | None:
        """Return an address, unless it is a name that the network knows."""
        host, _, port = name.rpartition(":")
        return None if name in self._network.names else (host, int(port))

    async def look_up(self, name: str) -> list[Address]:
        """Resolve a name to its current address."""
        await asyncio.sleep(self._network.delay)
        return [self._network.names[name]]

    def close(self) -> None:
        """Stop listening."""
        self._closed()

"""The I/O driver of gossip: discover other nodes and detect their failures.

`Gossip` contains the protocol logic, and `GossipNode` transports its messages. In each interval a
node exchanges state with two other nodes, and it pushes recent changes immediately.

A node starts even if no seed is up, and keeps contacting the seeds for as long as it runs, so two
halves of a cluster that have forgotten each other reunite. Every packet is authenticated as
described in `core/gossip/packets.py`.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType

from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.gossip.gossip import (
    DEFAULT_SETTINGS,
    Gossip,
    GossipSettings,
    generation_at,
    next_generation,
)
from conveyor_control.core.gossip.messages import BadMessage, Message, decode, encode
from conveyor_control.core.gossip.packets import OVERHEAD_BYTES, Envelope, ForeignPacket
from conveyor_control.errors import StoreUnavailable
from conveyor_control.gossip.address_book import AddressBook
from conveyor_control.gossip.network import (
    Address,
    Network,
    Port,
    UdpNetwork,
    is_wildcard,
    join_address,
    split_address,
)
from conveyor_control.members import NodeInfo, NodeState
from conveyor_control.refusals import Refusals
from conveyor_control.watch import Watch

_logger = logging.getLogger(__name__)

EXCHANGES = 2
NEWS_TO = 5
FAREWELLS = 3
FAREWELL_TO = 8
SEED_ADDRESSES_MAX = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class GossipConfig:
    """Gossip options. All nodes of a cluster need the same `cluster`, `keys` and `settings`."""

    listen: str = "127.0.0.1:7946"
    """The UDP address to listen on, as `host:port`. Port 0 selects a free port."""
    advertise: str = ""
    """The `host:port` that other nodes use to reach this one. Defaults to the listen address."""
    seeds: Sequence[str] = ()
    """The `host:port` of a few nodes, by name or IP address. They do not have to be up."""
    cluster: str = "conveyor"
    """The cluster name. Packets from a cluster with another name are ignored."""
    keys: Sequence[bytes] = field(default=(), repr=False)
    """Shared secrets. The first signs outgoing packets, and any of them verifies incoming ones."""
    insecure: bool = False
    """Allow listening beyond loopback without a key."""
    generation_file: Path | None = None
    """A file that persists the node's generation, so it increases even if the clock goes back."""
    look_up_seconds: float = 30.0
    """Seconds between DNS lookups of the same name."""
    packet_bytes: int = 1_380
    """The maximum packet size. The default avoids fragmentation on almost all networks."""
    settings: GossipSettings = DEFAULT_SETTINGS


class GossipNode:
    """A member of a gossip cluster. One process can run several.

    ```python
    async with GossipNode(NodeInfo(NodeId(1), address="10.0.0.1:7000"), config) as node:
        kv = ChitchatKv.from_handle(node)
        await node.members.wait_for(lambda members: len(members) == 2)
    ```
    """

    def __init__(
        self,
        info: NodeInfo,
        config: GossipConfig,
        *,
        network: Network | None = None,
        clock: Clock = SYSTEM_CLOCK,
        chance: random.Random | None = None,
    ) -> None:
        """Create a node. Start it with `start` or `async with`.

        Raises:
            ValueError: An option is invalid.
        """
        _check_addresses(config)
        self.config = config
        self.members: Watch[list[NodeInfo]] = Watch([])
        """A watch of the other nodes that have ever been seen alive, sorted by ID."""
        self.refusals = Refusals(_logger, clock=clock)
        self._info = info._replace(name=info.name or f"node-{info.node_id}")
        self._network = UdpNetwork() if network is None else network
        self._clock = clock
        self._chance = random.Random() if chance is None else chance
        self._envelope = Envelope(config.cluster, config.keys)
        self._gossip: Gossip | None = None
        self._port: Port | None = None
        self._book: AddressBook
        self._rounds: asyncio.Task[None] | None = None
        self._soon: asyncio.TimerHandle | None = None
        self._next_act_at = 0.0
        self._advertised = ""
        self._seeds_heard: dict[Address, bool] = {}
        self._traffic = Counter[str]()

    async def start(self) -> None:
        """Start listening and contacting the seeds.

        Raises:
            ValueError: The listen address is invalid or not allowed.
            StoreUnavailable: The address is in use, or the node is already running.
        """
        if self._port is not None:
            raise StoreUnavailable(f"{self._info.name} is already running; stop it first")
        config = self.config
        last = generation_at(self._clock.wall_ms())
        if config.generation_file is not None:
            last = max(last, await asyncio.to_thread(_read_generation, config.generation_file))
        gossip = Gossip(
            self._info.node_id,
            next_generation(last, self._chance.getrandbits(20)),
            self._clock.elapsed(),
            settings=config.settings,
            packet_bytes=config.packet_bytes - OVERHEAD_BYTES,
            refuse=self.refusals.add,
        )
        loopback_only = not config.keys and not config.insecure
        port = await self._network.open(config.listen, self._receive, loopback_only=loopback_only)
        try:
            self._advertised = _advertised(config, port)
            gossip.announce(self._info, self._advertised)
        except ValueError:
            port.close()
            raise
        self._gossip, self._port = gossip, port
        self._book = AddressBook(
            port, self._clock, self.refusals.add, seconds=config.look_up_seconds
        )
        self._rounds = asyncio.create_task(self._run(), name=f"gossip of {self._info.name}")

    async def leave(self) -> None:
        """Leave gracefully: announce the departure to the other nodes, then stop."""
        try:
            if self._gossip is not None and self._port is not None:
                self._act()  # Flush other changes, so the farewell fits in one packet.
                self._gossip.announce(self._info._replace(state=NodeState.LEFT), self._advertised)
                farewell = self._gossip.news()
                for _ in range(FAREWELLS):
                    if farewell is not None:
                        self._send(farewell, self._some_living(FAREWELL_TO))
                    await asyncio.sleep(self.config.settings.interval / 20)
        finally:
            await self.stop()

    async def stop(self) -> None:
        """Stop without notifying other nodes, like a crash. Does nothing if not running."""
        rounds, port, self._rounds, self._port = self._rounds, self._port, None, None
        if self._soon is not None:
            self._soon.cancel()
            self._soon = None
        if port is not None:
            port.close()
            await self._book.close()
        if rounds is not None:
            rounds.cancel()
            with suppress(asyncio.CancelledError):
                await rounds

    async def __aenter__(self) -> GossipNode:
        """Start the node."""
        await self.start()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Leave the cluster gracefully."""
        await self.leave()

    # This node's state

    @property
    def gossip(self) -> Gossip:
        """The protocol state of this node.

        Raises:
            StoreUnavailable: The node is not running.
        """
        if self._gossip is None or self._port is None:
            raise StoreUnavailable(f"{self._info.name} is not running; start it first")
        return self._gossip

    @property
    def info(self) -> NodeInfo:
        """The information that this node publishes about itself."""
        return self._info

    def set_info(self, info: NodeInfo) -> None:
        """Publish new information about this node, such as its state or address.

        Raises:
            StoreUnavailable: The node is not running.
            ValueError: The information is too large or has another node ID.
        """
        if info.node_id != self._info.node_id:
            raise ValueError(f"cannot change the ID of node {self._info.node_id}")
        self.gossip.announce(info, self._advertised)
        self._info = info
        self._act_soon()

    def write(self, key: str, value: str | None) -> None:
        """Set one of this node's keys, or delete it with None, and push the change.

        Raises:
            StoreUnavailable: The node is not running.
            ValueError: The key or value is too large, or the node has too many keys.
        """
        self.gossip.write(key, value)
        self._act_soon()

    def silent_seeds(self) -> list[str]:
        """Return the seeds that have not responded yet. A node does not need all of them."""
        if self._port is None:
            return list(self.config.seeds)
        own = self._port.address[:2]
        return [
            seed
            for seed in self.config.seeds
            if not any(
                address[:2] == own or self._seeds_heard.get(address)
                for address in self._book.find(seed)
            )
        ]

    def statistics(self) -> dict[str, int]:
        """Return counters of the traffic sent, received and rejected since creation."""
        return {**self._traffic, **{f"refused: {k}": n for k, n in self.refusals.counts.items()}}

    # Gossip rounds

    async def _run(self) -> None:
        interval, file = self.config.settings.interval, self.config.generation_file
        saved = 0
        while True:
            self._round()
            if file is not None and saved != self.gossip.me.generation:
                saved = self.gossip.me.generation
                try:
                    await asyncio.to_thread(_write_generation, file, saved)
                except OSError as error:
                    self.refusals.add("generation not kept", f"{file}: {error}")
            await asyncio.sleep(interval * self._chance.uniform(0.9, 1.1))

    def _round(self) -> None:
        """Advance the timers and start an exchange with a few other nodes."""
        gossip = self.gossip
        gossip.tick(self._clock.elapsed())
        addresses = self._some_living(EXCHANGES)
        living = len(addresses)
        silent = [node.gossip_address for node in gossip.silent()]
        total = len(gossip.nodes)
        if silent and self._chance.random() < (len(silent) + 1) / total:
            addresses += self._find(self._chance.choice(silent))
        seeds = self.config.seeds
        if seeds and (not living or self._chance.random() < len(seeds) / total):
            found = self._find(self._chance.choice(seeds))
            if len(self._seeds_heard) > SEED_ADDRESSES_MAX:
                self._seeds_heard.clear()
            for address in found:
                self._seeds_heard.setdefault(address, False)
            addresses += found
        for message in gossip.opening():
            self._send(message, addresses)
        self._publish()

    def _some_living(self, count: int) -> list[Address]:
        """Return the addresses of up to `count` random live nodes."""
        gossip = self.gossip
        living = [node.gossip_address for node in gossip.living() if node is not gossip.me]
        chosen = self._chance.sample(living, min(count, len(living)))
        return [address for name in chosen for address in self._find(name)]

    def _find(self, name: str) -> list[Address]:
        """Return a random address of a name, or an empty list if none is known."""
        found = self._book.find(name) if name else ()
        return [self._chance.choice(found)] if found else []

    def _act_soon(self) -> None:
        """Schedule a push of recent changes: immediately, but at most 20 times per interval."""
        if self._soon is None:
            loop = asyncio.get_running_loop()
            self._soon = loop.call_at(max(loop.time(), self._next_act_at), self._act)

    def _act(self) -> None:
        if self._soon is not None:
            self._soon.cancel()
            self._soon = None
        pause = self.config.settings.interval / 20
        self._next_act_at = asyncio.get_running_loop().time() + pause
        if self._port is not None and (news := self.gossip.news()) is not None:
            self._send(news, self._some_living(NEWS_TO))
        self._publish()

    def _publish(self) -> None:
        if self._gossip is not None and self._gossip.members_changed:
            self.members.publish(self._gossip.members())

    # Packets

    def _send(self, message: Message, addresses: Iterable[Address]) -> None:
        packet = self._envelope.seal(encode(message))
        for address in addresses:
            if self._port is not None:
                self._port.send(packet, address)
                self._traffic["packets sent"] += 1
                self._traffic["bytes sent"] += len(packet)

    def _receive(self, packet: bytes, sender: Address) -> None:
        """Handle an incoming packet, which may be malformed or foreign."""
        self._traffic["packets received"] += 1
        self._traffic["bytes received"] += len(packet)
        if self._port is None or self._gossip is None:
            return
        if sender in self._seeds_heard:
            self._seeds_heard[sender] = True
        try:
            message = decode(self._envelope.open(packet))
        except ForeignPacket as error:
            self.refusals.add(error.kind, f"from {sender[0]}: {error}")
            return
        except BadMessage as error:
            self.refusals.add("unreadable packet", f"from {sender[0]}: {error}")
            return
        gossip = self._gossip
        for answer in gossip.receive(message, self._clock.elapsed()):
            self._send(answer, [sender])
        if gossip.has_news or gossip.members_changed:
            self._act_soon()


def _advertised(config: GossipConfig, port: Port) -> str:
    """Return the address that other nodes use to reach this one."""
    return config.advertise or join_address(*port.address[:2])


def _check_addresses(config: GossipConfig) -> None:
    for name in filter(None, (config.listen, config.advertise, *config.seeds)):
        split_address(name)
    if not config.advertise and is_wildcard(split_address(config.listen)[0]):
        raise ValueError(
            f"{config.listen} is a wildcard address; set advertise='host:port' to the address "
            "that other nodes should use"
        )


def _read_generation(file: Path) -> int:
    """Return the previous generation, or 0 if the file is missing or unreadable."""
    try:
        return int(file.read_text())
    except FileNotFoundError:
        return 0
    except (OSError, ValueError) as error:
        _logger.warning("cannot read the node's generation from %s: %s", file, error)
        return 0


def _write_generation(file: Path, generation: int) -> None:
    new = file.with_name(f"{file.name}.new")
    new.write_text(f"{generation}\n")
    new.replace(file)

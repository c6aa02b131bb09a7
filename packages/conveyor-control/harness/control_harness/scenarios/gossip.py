"""Gossip with packet loss, partitions and restarts.

No node holds a value that it must know to be replaced or deleted, or reverts to an older
incarnation of a peer. In the end, all live nodes see each other as alive with the same values, and
have forgotten all others.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress

from conveyor_control.core.gossip.gossip import GossipSettings, KnownNode
from conveyor_control.gossip.node import GossipConfig, GossipNode
from conveyor_control.members import NodeId, NodeInfo, NodeState
from conveyor_control.testing.simulated_network import SimulatedNetwork
from conveyor_control.testing.simulated_time import LoopClock
from conveyor_raft.testing.violated import Violated

SETTINGS = GossipSettings(forget_seconds=60.0, tombstone_seconds=12.0)
PACKET_BYTES = 1_300
SEEDS = ("host-1:1", "host-2:1")


class Cluster:
    """The nodes, what each has ever written, and what each is known to have seen."""

    def __init__(self, chance: random.Random, size: int) -> None:
        self.chance = chance
        self.size = size
        self.network = SimulatedNetwork(chance, delay=0.05, losses=0.1 * chance.random())
        self.running: dict[int, GossipNode] = {}
        self.written: dict[tuple[int, int], dict[str, dict[int, str | None]]] = {}
        self.checks = 0
        self._count = 0
        self._newest: dict[tuple[int, int], tuple[int, int]] = {}

    async def start(self, who: int) -> None:
        """Start a node, with a wall clock that may be wrong by days."""
        address = f"host-{who}:1"
        config = GossipConfig(
            listen=address,
            advertise=address,
            seeds=SEEDS,
            packet_bytes=PACKET_BYTES,
            settings=SETTINGS,
        )
        clock = LoopClock(skew_ms=self.chance.randrange(-(10**9), 10**9) + 10**12)
        node = GossipNode(
            NodeInfo(NodeId(who)), config, network=self.network, clock=clock, chance=self.chance
        )
        await node.start()
        self.running[who] = node
        self.record(node.gossip.me)
        self._newest = {pair: seen for pair, seen in self._newest.items() if pair[0] != who}

    async def end(self, who: int) -> None:
        """Kill a node, or let it leave."""
        node = self.running.pop(who)
        me = node.gossip.me
        self.record(me)
        await self.chance.choice([node.stop, node.stop, node.leave])()
        self.record(me)

    def write(self) -> None:
        """Write or delete a value on a random node. Some values fill half a packet."""
        node = self.running[self.chance.choice(list(self.running))]
        self._count += 1
        value = f"{self._count}" + "." * self.chance.choice([1, 10, 600])
        self.record(node.gossip.me)
        node.write(f"key-{self.chance.randrange(8)}", self.chance.choice([value, value, None]))
        self.record(node.gossip.me)

    def record(self, me: KnownNode) -> None:
        """Record a node's current values."""
        written = self.written.setdefault((me.node_id, me.generation), {})
        for key, value, version in me.values.entries.values():
            written.setdefault(key, {})[version] = value

    def check(self) -> None:
        """Compare each node's view with what was written."""
        for node in self.running.values():
            self.record(node.gossip.me)
        for observer, node in self.running.items():
            for known in node.gossip.nodes.values():
                self._check_values(observer, known)
                self._check_life(observer, known)
        if self.network.largest_packet > PACKET_BYTES:
            raise Violated("a message fits into a packet", f"{self.network.largest_packet} bytes")

    def _check_life(self, observer: int, known: KnownNode) -> None:
        """Check the incarnation; a later one may be lower if the last was forgotten."""
        now = (known.node_id, known.generation)
        before = self._newest.get((observer, known.node_id), now)
        if now < before:
            lives = list(self.written)
            if lives.index(now) < lives.index(before):
                raise Violated("nobody goes back to an older life", f"{observer}: {now}")
        self._newest[observer, known.node_id] = now

    def _check_values(self, observer: int, known: KnownNode) -> None:
        written = self.written.get((known.node_id, known.generation), {})
        for key, value, version in known.values.entries.values():
            self.checks += 1
            history = written.get(key, {})
            if history.get(version, "never") != value:
                raise Violated("only what was written is known", f"{key} of {known.node_id}")
            if value is not None and version < max(history) <= known.values.version:
                where = f"{observer} has {key} of {known.node_id} from version {version}"
                raise Violated("no replaced or deleted value is known", where)

    def problem(self) -> str:
        """Return how the cluster differs from its expected final state."""
        for observer, node in self.running.items():
            alive = {m.node_id for m in node.members.value if m.state is NodeState.ACTIVE}
            if alive != self.running.keys() - {observer}:
                return f"{observer} believes that {sorted(alive)} live"
            for who, other in self.running.items():
                if _values(node.gossip.nodes[who]) != _values(other.gossip.me):
                    return f"{observer} knows other values of {who}"
        return ""

    def remembered(self) -> set[int]:
        """Return the dead nodes that are still known to a live node."""
        known = {who for node in self.running.values() for who in node.gossip.nodes}
        return known - self.running.keys()


def _values(node: KnownNode) -> dict[str, str]:
    return {key: value for key, value, _ in node.values.entries.values() if value is not None}


async def run(chance: random.Random) -> int:
    """Return how many values were compared."""
    size = chance.choice([5] * 8 + [8] * 8 + [12] * 3 + [50])
    cluster = Cluster(chance, size)
    for who in range(1, size + 1):
        await cluster.start(who)
    await _settle(cluster, 40)
    for _ in range(15):
        await asyncio.sleep(1)
        if cluster.problem():
            raise Violated("nobody is suspected while packets come through", cluster.problem())
    for _ in range(6):
        await _trouble(cluster)
        await _live(cluster, chance.choice([2, 5, 20, 40]))
    cluster.network.heal()
    for who in set(range(1, size)) - cluster.running.keys():
        await cluster.start(who)
    await _settle(cluster, 90)
    await asyncio.sleep(SETTINGS.forget_seconds * 1.5)
    if cluster.remembered() or cluster.problem():
        raise Violated("the dead are forgotten, and nobody else", f"{cluster.remembered()}")
    for node in cluster.running.values():
        await node.stop()
    return cluster.checks


async def _trouble(cluster: Cluster) -> None:
    """Inject or heal one fault."""
    chance, hosts = cluster.chance, [f"host-{who}" for who in range(1, cluster.size + 1)]
    half = chance.sample(hosts, chance.randrange(1, cluster.size))
    rest = [host for host in hosts if host not in half]
    match chance.randrange(5):
        case 0:
            cluster.network.block(half, rest)
            cluster.network.block(rest, half)
        case 1:
            cluster.network.block(half, rest)
        case 2:
            cluster.network.heal()
        case _:
            who = chance.choice(list(cluster.running))
            await cluster.end(who)
            if chance.random() < 0.7:
                await asyncio.sleep(chance.random() * 5)
                await cluster.start(who)


async def _live(cluster: Cluster, seconds: int) -> None:
    """Write and check for a while."""
    for _ in range(seconds):
        for _ in range(cluster.chance.randrange(3)):
            cluster.write()
        await asyncio.sleep(1)
        cluster.check()


async def _settle(cluster: Cluster, seconds: int) -> None:
    """Wait until all agree."""
    for _ in range(seconds):
        with suppress(KeyError):  # A node is not known yet.
            if not cluster.problem():
                return
        await asyncio.sleep(1)
        cluster.check()
    raise Violated("all that live agree", cluster.problem())

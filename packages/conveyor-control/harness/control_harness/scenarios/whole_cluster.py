"""A cluster that uses all components, with process, network and store faults.

The nodes gossip, elect a leader by lease, own vnodes, take checkpoints and create catalog objects.
A fault affects all components of a node: a partitioned node neither gossips nor acknowledges
barriers, and may lose the store. Failed writes may take effect later, and listings are stale.
Invariants:

* Each committed checkpoint has every vnode once, and each input is in exactly one checkpoint.
* All participants of an epoch see the same outcome.
* A node that takes over work finds all catalog objects that the work used.
* After the faults end, checkpoints continue, each vnode has one owner, and all nodes agree on the
members, the leader and the catalog.
"""

from __future__ import annotations

import asyncio
import builtins
import random
from collections import Counter
from contextlib import suppress

from conveyor_control.barrier.checkpoint_decision import CheckpointDecisionStore, Decision, Verdict
from conveyor_control.catalog.manifest_store import CatalogManifestStore
from conveyor_control.core.catalog import CatalogManifestEntry
from conveyor_control.core.rotation import RotationLimits
from conveyor_control.errors import ClusterError
from conveyor_control.gossip.network import Address, Receiver
from conveyor_control.gossip.node import GossipConfig, GossipNode
from conveyor_control.members import NodeId, NodeInfo, NodeState
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.checkpoints import PARTS, Checkpoints
from conveyor_control.testing.counting_node import CountingNode, CountingSettings
from conveyor_control.testing.lagging_lists import LaggingLists
from conveyor_control.testing.simulated_host import SimulatedHost
from conveyor_control.testing.simulated_link import Callee, SimulatedLink
from conveyor_control.testing.simulated_network import SimulatedNetwork, SimulatedPort
from conveyor_control.testing.simulated_time import LoopClock
from conveyor_raft.testing.violated import Violated

_SETTINGS = CountingSettings(
    vnodes=8,
    input_seconds=0.4,
    checkpoint_seconds=1.0,
    round_seconds=4.0,
    patience=8.0,
    look_seconds=1.0,
    rotation=RotationLimits(gone_seconds=6, quiet_seconds=1, drain_seconds=8, retry_seconds=1),
    keep_seconds=40.0,
    write_seconds=10.0,
)
_NODES_MAX = 5


class _Store(LaggingLists):
    """A store whose listings are stale, except for checkpoints."""

    async def list(self, prefix: str) -> builtins.list[str]:
        if prefix.startswith(PARTS):
            return builtins.list(await self._inner.list(prefix))
        return await super().list(prefix)


class _HostNetwork:
    """One process's network, which passes nothing while the process is frozen or dead."""

    def __init__(self, network: SimulatedNetwork, host: SimulatedHost) -> None:
        self._network = network
        self._host = host

    async def open(self, listen: str, receive: Receiver, *, loopback_only: bool) -> SimulatedPort:
        def receive_if_running(packet: bytes, sender: Address) -> None:
            if self._host.running:
                receive(packet, sender)

        port = await self._network.open(listen, receive_if_running, loopback_only=loopback_only)
        send = port.send

        def send_if_running(packet: bytes, to: Address) -> None:
            if self._host.running:
                send(packet, to)

        port.send = send_if_running  # type: ignore[method-assign]
        return port


class _Process:
    """One run of a node, from its start to its death."""

    def __init__(self, cluster: _Cluster, node: NodeId) -> None:
        chance = cluster.chance
        self.host = SimulatedHost(
            cluster.store, chance, delay=0.02, failures=cluster.failures, late=4.0
        )
        address = f"host-{node}:1"
        config = GossipConfig(listen=address, advertise=address, seeds=("host-1:1", "host-2:1"))
        clock = LoopClock(skew_ms=chance.randrange(10**12, 10**12 + 10**9))
        network = _HostNetwork(cluster.network, self.host)
        gossip = GossipNode(NodeInfo(node), config, network=network, clock=clock, chance=chance)
        self.node = CountingNode(gossip, self.host, _SETTINGS, clock=clock, told=cluster.told)
        link = SimulatedLink(chance, self.host, node, cluster.callee, cluster.is_lost)
        self.listener = self.node.controller.connect_barriers(link)
        self.left = False
        self.task = self.host.spawn(self._live())

    async def _live(self) -> None:
        await self.node.gossip.start()
        await self.node.run()

    async def leave(self) -> None:
        await self.node.leave()
        self.left = True
        self.host.kill()


class _Cluster:
    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.failures = 0.02
        self.network = SimulatedNetwork(chance, delay=0.01, losses=0.02)
        self.store = _Store(MemoryStore(), chance, lag=5)
        self.outcomes: dict[int, bool] = {}
        self.processes: dict[NodeId, _Process] = {}
        self.objects = 0

    def start(self, node: NodeId) -> None:
        self.processes[node] = _Process(self, node)

    def told(self, epoch: int, committed: bool) -> None:
        if self.outcomes.setdefault(epoch, committed) is not committed:
            raise Violated("an epoch ends in one way for all", f"epoch {epoch}")

    def callee(self, node: NodeId) -> Callee:
        process = self.processes[node]
        return Callee(process.host, process.listener)

    def is_lost(self, sender: NodeId, receiver: NodeId) -> bool:
        blocked = self.network.is_blocked(f"host-{sender}", f"host-{receiver}")
        return blocked or self.chance.random() < self.network.losses

    def staying(self) -> list[_Process]:
        """Return the processes that live and do not leave."""
        return [
            process
            for process in self.processes.values()
            if not process.host.dead and process.node.gossip.info.state is NodeState.ACTIVE
        ]

    async def is_committed(self, epoch: int) -> bool:
        """Return an epoch's stored outcome, and check it against all reports."""
        decisions = CheckpointDecisionStore(
            self.store,
            clock=LoopClock(),
            timeout=0,
            keep_seconds=_SETTINGS.keep_seconds,
            write_seconds=_SETTINGS.write_seconds,
        )
        committed = (await decisions.wait(epoch, abort=Decision(epoch, Verdict.Abort))).committed
        self.told(epoch, committed)
        return committed

    async def live(self, seconds: float) -> None:
        """Advance time and collect the violations that nodes have found."""
        for _ in range(int(seconds) + 1):
            await asyncio.sleep(1)
            for process in self.processes.values():
                if process.task.done() and not process.host.dead:
                    process.task.result()
                if process.node.violated:
                    raise process.node.violated

    async def trouble(self) -> None:
        """Inject one fault into all components of some nodes."""
        chance = self.chance
        process = chance.choice(self.staying())
        leaders = [one for one in self.staying() if one.node.controller.is_leader()]
        if leaders and chance.random() < 0.5:
            process = leaders[0]
        match chance.choice(["kill", "kill", "freeze", "cut", "cut", "store", "leave", "join"]):
            case "kill":
                process.host.kill()
                await self.live(chance.random() * 12)
                self.start(process.node.node)
            case "freeze":
                process.host.freeze()
                await self.live(chance.random() * 15)
                process.host.thaw()
            case "cut":
                await self._cut(process)
            case "store":
                for one in self.processes.values():
                    one.host.failures, one.host.delay = chance.random() * 0.5, 0.3
                await self.live(chance.random() * 12)
                self.mend_store()
            case "leave" if len(self.staying()) > 2:
                process.host.spawn(process.leave())
            case "join" if len(self.processes) < _NODES_MAX:
                self.start(NodeId(len(self.processes) + 1))
            case _:
                await self._change_catalog()

    async def _cut(self, process: _Process) -> None:
        """Cut nodes off from the others, in one direction or both, and perhaps from the store."""
        inside = {process, *self.chance.sample(self.staying(), self.chance.choice([0, 0, 1, 2]))}
        hosts = [f"host-{one.node.node}" for one in inside]
        others = [f"host-{node}" for node in self.processes if f"host-{node}" not in hosts]
        ways = self.chance.choice([1, 2, 3])
        if ways & 1:
            self.network.block(hosts, others)
        if ways & 2:
            self.network.block(others, hosts)
        if self.chance.random() < 0.5:
            for one in inside:
                one.host.failures = 1.0
        await self.live(self.chance.random() * 20)
        self.network.heal()
        self.mend_store()

    def mend_store(self) -> None:
        """Restore normal store access for all nodes."""
        for process in self.processes.values():
            process.host.failures, process.host.delay = self.failures, 0.02

    async def _change_catalog(self) -> None:
        """Let an object be created or replaced."""
        self.objects += 1
        store = CatalogManifestStore(SimulatedHost(self.store, self.chance), clock=LoopClock())
        with suppress(ClusterError):
            await store.load()
            name = f"object {self.objects % 3}"
            await store.put(CatalogManifestEntry(name, f"definition {self.objects}"))

    async def check_well(self) -> None:
        """Check the final state after a period without faults."""
        here = {process.node.node: process.node for process in self.staying()}
        served = Counter(v for node in here.values() for v in node.ownership.served.value.vnodes)
        if served != Counter(range(_SETTINGS.vnodes)):
            raise Violated("each vnode is served by one node", f"{served}")
        leaders = {node.controller.current_leader() for node in here.values()}
        if len(leaders) != 1 or not leaders <= here.keys():
            raise Violated("all know one leader", f"{leaders}")
        for node in here.values():
            known = {m.node_id for m in node.gossip.members.value if m.state is NodeState.ACTIVE}
            if known != here.keys() - {node.node}:
                raise Violated("all know each other", f"node {node.node} knows {known}")
        if len({tuple(sorted(node.objects.items())) for node in here.values()}) != 1:
            raise Violated("all have the same objects", f"{[n.objects for n in here.values()]}")


async def run(chance: random.Random) -> int:
    """Return how many inputs were counted in committed checkpoints."""
    cluster = _Cluster(chance)
    for number in (1, 2, 3):
        cluster.start(NodeId(number))
    await cluster.live(12)
    for _ in range(7):
        await cluster.trouble()
        await cluster.live(chance.random() * 10)
    cluster.network.losses = cluster.failures = 0.0
    cluster.mend_store()
    await cluster.live(50)
    await cluster.check_well()
    done = sum(cluster.outcomes.values())
    await cluster.live(10)
    if sum(cluster.outcomes.values()) < done + 3:
        raise Violated("checkpoints go on when all is well", f"{done} committed, and no more")
    for process in cluster.processes.values():
        process.host.kill()
    return await Checkpoints(cluster.store).check(_SETTINGS.vnodes, cluster.is_committed)

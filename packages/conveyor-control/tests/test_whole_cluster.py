"""End-to-end tests in which counting nodes join, leave and are partitioned.

The nodes take checkpoints throughout. The tests run in simulated time with the default limits.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

import pytest

from conveyor_control import (
    CheckpointDecisionStore,
    Decision,
    GossipConfig,
    GossipNode,
    MemoryStore,
    NodeId,
    NodeInfo,
    StoreUnavailable,
    Verdict,
)
from conveyor_control.testing.checkpoints import PARTS, Checkpoints
from conveyor_control.testing.counting_node import CountingNode, CountingSettings
from conveyor_control.testing.simulated_host import SimulatedHost
from conveyor_control.testing.simulated_link import Callee, SimulatedLink
from conveyor_control.testing.simulated_network import SimulatedNetwork
from conveyor_control.testing.simulated_time import LoopClock, run_simulated

SETTINGS = CountingSettings(input_seconds=0.05, checkpoint_seconds=0.2)


class Cluster:
    """Nodes on a lossless network. `outcomes` has the epoch results that they saw."""

    def __init__(self, chance: random.Random, store: MemoryStore | None = None) -> None:
        self.chance = chance
        self.store = store or MemoryStore()
        self.network = SimulatedNetwork(chance)
        self.nodes: dict[NodeId, CountingNode] = {}
        self.callees: dict[NodeId, Callee] = {}
        self.outcomes: dict[int, bool] = {}

    def is_lost(self, sender: NodeId, receiver: NodeId) -> bool:
        """Return whether calls between two nodes are blocked."""
        return self.network.is_blocked(f"host-{sender}", f"host-{receiver}")

    def cut(self, *nodes: NodeId) -> None:
        """Cut some nodes off from the others, and from the store."""
        inside = [f"host-{node}" for node in nodes]
        outside = [f"host-{node}" for node in self.nodes if node not in nodes]
        self.network.block(inside, outside)
        self.network.block(outside, inside)
        for node in nodes:
            self.callees[node].host.failures = 1.0

    def heal(self) -> None:
        """End the partition."""
        self.network.heal()
        for callee in self.callees.values():
            callee.host.failures = 0.0

    def leaders(self) -> list[NodeId]:
        """Return the nodes that consider themselves the leader."""
        return [node.node for node in self.nodes.values() if node.leads()]

    async def start(self, number: int) -> None:
        """Start a node."""
        node, address = NodeId(number), f"host-{number}:1"
        host = SimulatedHost(self.store, self.chance, delay=0.01)
        config = GossipConfig(listen=address, advertise=address, seeds=["host-1:1", "host-2:1"])
        clock = LoopClock()
        gossip = GossipNode(
            NodeInfo(node), config, network=self.network, clock=clock, chance=self.chance
        )
        await gossip.start()
        told = self.outcomes.setdefault
        counting = CountingNode(gossip, host, SETTINGS, clock=clock, told=told)
        link = SimulatedLink(self.chance, host, node, self.callees.__getitem__, self.is_lost)
        self.callees[node] = Callee(host, counting.controller.connect_barriers(link))
        self.nodes[node] = counting
        host.spawn(counting.run())

    def end(self) -> None:
        """Kill all nodes."""
        for callee in self.callees.values():
            callee.host.kill()

    def led(self) -> list[tuple[int, bool | None]]:
        """Return all checkpoints that any node has begun, with their outcomes."""
        return sorted(begun for node in self.nodes.values() for begun in node.begun)

    async def wait_for_commits(self, count: int) -> None:
        """Wait until `count` more checkpoints are committed."""
        wanted = sum(self.outcomes.values()) + count
        async with asyncio.timeout(60):
            while sum(self.outcomes.values()) < wanted:
                await asyncio.sleep(0.1)

    async def check(self) -> int:
        """Check that each input was counted once, and return their number."""
        decisions = CheckpointDecisionStore(self.store, clock=LoopClock(), timeout=0)

        async def is_committed(epoch: int) -> bool:
            return (await decisions.wait(epoch, abort=Decision(epoch, Verdict.Abort))).committed

        return await Checkpoints(self.store).check(SETTINGS.vnodes, is_committed)


@pytest.mark.long
@pytest.mark.parametrize(
    "leaves", [CountingNode.leads, lambda node: not node.leads()], ids=["leader", "follower"]
)
def test_a_node_leaves_under_load_and_nothing_is_aborted_lost_or_repeated(
    leaves: Callable[[CountingNode], bool],
) -> None:
    """A node leaves within 30 seconds without aborting a checkpoint."""

    async def play(chance: random.Random) -> None:
        cluster = Cluster(chance)
        for number in (1, 2, 3):
            await cluster.start(number)
        await cluster.wait_for_commits(10)
        begun = len(cluster.led())
        leaving = next(node for node in cluster.nodes.values() if leaves(node))
        async with asyncio.timeout(30):
            await leaving.leave()
        cluster.callees[leaving.node].host.kill()
        await cluster.wait_for_commits(10)
        aborted = [one for one in cluster.led()[begun:] if one[1] is False]
        assert not aborted
        assert await cluster.check() > 0
        others = [node for node in cluster.nodes.values() if node is not leaving]
        cluster.end()
        served = [vnode for node in others for vnode in node.ownership.served.value.vnodes]
        assert sorted(served) == list(range(SETTINGS.vnodes))

    for seed in range(2):
        run_simulated(play, seed)


class RecordingStore(MemoryStore):
    """A store that records the order of creation, and delays or rejects node 2's parts."""

    def __init__(self) -> None:
        super().__init__()
        self.created: list[str] = []
        self.refuses = False

    async def create(self, key: str, body: bytes) -> bool:
        if key.startswith(PARTS) and key.endswith("/2.json"):
            await asyncio.sleep(0.3)
            if self.refuses:
                raise StoreUnavailable("the disk is full")
        created = await super().create(key, body)
        self.created.append(key)
        return created


def test_a_checkpoint_is_committed_when_its_last_part_is_there_and_not_without_it() -> None:
    """A checkpoint commits only with all parts, and an abort names the node that failed."""

    async def play(chance: random.Random) -> None:
        store = RecordingStore()
        cluster = Cluster(chance, store)
        for number in (1, 2, 3):
            await cluster.start(number)
        await cluster.wait_for_commits(5)
        store.refuses = True
        await asyncio.sleep(5)
        store.refuses = False
        await cluster.wait_for_commits(5)
        await cluster.check()
        decisions = CheckpointDecisionStore(store, clock=LoopClock())
        aborted = 0
        for epoch, committed in cluster.led():
            if committed is None:
                continue
            found = await decisions.read(epoch)
            assert found is not None
            assert found.committed is committed
            decided = store.created.index(f"checkpoint-decisions/epochs/{epoch:016}.0001.json")
            parts = {
                key for key in store.created[:decided] if key.startswith(f"{PARTS}/{epoch:016}/")
            }
            assert (len(parts) == 3) is committed
            aborted += not committed
            assert committed or "(2, 'StoreUnavailable: the disk is full')" in found.reason
        assert aborted
        cluster.end()

    run_simulated(play, 1)


@pytest.mark.long
def test_a_fourth_node_gets_its_share_under_load_and_each_input_counts_once() -> None:
    async def play(chance: random.Random) -> None:
        cluster = Cluster(chance)
        for number in (1, 2, 3):
            await cluster.start(number)
        await cluster.wait_for_commits(10)
        begun = len(cluster.led())
        await cluster.start(4)
        served = cluster.nodes[NodeId(4)].ownership.served
        await served.wait_for(lambda served: len(served.vnodes) == SETTINGS.vnodes // 4, 30)
        await cluster.wait_for_commits(10)
        assert all(committed is not False for _, committed in cluster.led()[begun:])
        assert await cluster.check() > 0
        cluster.end()

    run_simulated(play, 1)


@pytest.mark.long
def test_of_two_halves_one_commits_and_assigns_and_then_all_follow_one_leader() -> None:
    """Only the side of a partition that reaches the store commits checkpoints."""

    async def play(chance: random.Random) -> None:
        cluster = Cluster(chance)
        for number in (1, 2, 3, 4):
            await cluster.start(number)
        await cluster.wait_for_commits(10)
        (leader,) = cluster.leaders()
        companion = next(node for node in cluster.nodes if node != leader)
        inside = [cluster.nodes[leader], cluster.nodes[companion]]
        cluster.cut(leader, companion)
        await asyncio.sleep(1)
        committed = [one for node in inside for one in node.begun if one.committed]
        async with asyncio.timeout(60):
            while not set(cluster.leaders()) - {leader, companion}:
                assert len(cluster.leaders()) <= 1
                await asyncio.sleep(0.1)
        await cluster.wait_for_commits(10)
        assert [one for node in inside for one in node.begun if one.committed] == committed
        cluster.heal()
        await asyncio.sleep(30)
        await cluster.wait_for_commits(10)
        (leader,) = cluster.leaders()
        assert {node.controller.current_leader() for node in cluster.nodes.values()} == {leader}
        assert await cluster.check() > 0
        cluster.end()

    run_simulated(play, 1)

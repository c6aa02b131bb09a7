"""Barrier rounds with message loss, frozen and restarted nodes, and leader changes.

Each leader runs rounds during its term, and often continues after it was deposed. Invariants:

* A completed round was captured, as that round, by all required nodes.
* A node captures a round once, and never one from a leader that it knows is deposed.
* No node sees both Commit and Abort of a round, or a phase after the round's end.
* Waiting for a round respects its timeout, and a rejection ends the round immediately.
* Without faults, a round takes no longer than the slowest capture, however slow the slots are.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from dataclasses import replace

from conveyor_control.barrier.coordinator import BarrierCoordinator, BarrierLimits
from conveyor_control.barrier.messages import (
    BarrierAck,
    BarrierAnnouncement,
    Failed,
    Phase,
    Reached,
    RoundId,
)
from conveyor_control.errors import BarrierRefused, ClusterError, Fenced
from conveyor_control.kv.raft_kv import RaftKv
from conveyor_control.members import NodeId, NodeInfo
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.simulated_host import SimulatedHost, settle
from conveyor_control.testing.simulated_link import Callee, SimulatedLink
from conveyor_control.watch import Watch
from conveyor_raft.testing.violated import Violated

_NODES = 4
_TERMS = 6
_DEADLINE = 3.0


async def run(chance: random.Random) -> int:
    """Return how many rounds were announced."""
    world = _World(chance)
    leaders: list[asyncio.Task[None]] = []
    for term in range(1, _TERMS + 1):
        node = world.nodes[chance.randrange(_NODES)]
        leaders.append(node.host.spawn(node.lead(term, until=world.now() + chance.random() * 30)))
        await asyncio.sleep(chance.random() * 10)
        await world.trouble()
    world.losses = 0.0
    for node in world.nodes:
        node.host.thaw()
    await settle(leaders)
    await world.nodes[0].lead_well(_TERMS + 1)
    for node in world.nodes:
        node.host.kill()
    return len(world.begun)


class _World:
    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.store = MemoryStore()
        self.losses = 0.1
        self.begun: dict[RoundId, int] = {}  # round → the term that announced it
        self.captured: set[tuple[RoundId, NodeId]] = set()
        self.refused: set[tuple[RoundId, NodeId]] = set()
        self.nodes = [_Node(self, NodeId(number + 1)) for number in range(_NODES)]

    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def callee(self, node: NodeId) -> Callee:
        other = self.nodes[node - 1]
        return Callee(other.host, other.barriers)

    def is_lost(self, _: NodeId, __: NodeId) -> bool:
        return self.chance.random() < self.losses

    async def trouble(self) -> None:
        node = self.chance.choice(self.nodes)
        if self.chance.random() < 0.4:
            node.restart()
            return
        node.host.freeze()
        await asyncio.sleep(self.chance.random() * 8)
        node.host.thaw()


class _Node:
    def __init__(self, world: _World, node: NodeId) -> None:
        self.world = world
        self.node = node
        self.host = SimulatedHost(world.store, world.chance)
        self.start()

    def start(self) -> None:
        self.host = SimulatedHost(self.world.store, self.world.chance, delay=0.01, failures=0.02)
        others = [NodeInfo(NodeId(n + 1)) for n in range(_NODES) if n + 1 != self.node]
        limits = BarrierLimits(call=1.0, capture=10.0)
        self.barriers = BarrierCoordinator(RaftKv(self.host, self.node), limits=limits)
        self.barriers.set_leader_election(self.node, Watch(others))
        self.term = 0
        self.ended: dict[RoundId, Phase] = {}
        self.host.spawn(self._connect(self.host, self.barriers))

    def restart(self) -> None:
        self.host.kill()
        self.start()

    async def _connect(self, host: SimulatedHost, barriers: BarrierCoordinator) -> None:
        link = SimulatedLink(
            self.world.chance, host, self.node, self.world.callee, self.world.is_lost
        )
        barriers.connect(link)
        try:
            async with asyncio.TaskGroup() as captures:
                async for rounds in barriers.rounds_watch().values():
                    for said in rounds:
                        self._check_heard(said)
                        if said.phase is Phase.Prepare and self._is_new(said):
                            captures.create_task(self._capture(host, barriers, said))
        finally:
            await barriers.close()

    def _check_heard(self, said: BarrierAnnouncement) -> None:
        ended = self.ended.get(said.round)
        if ended and ended is not said.phase:
            raise Violated("nothing follows the end of a round", f"{said.phase} after {ended}")
        if said.phase.ends_round:
            self.ended[said.round] = said.phase

    def _is_new(self, said: BarrierAnnouncement) -> bool:
        if said.round in self.ended or (said.round, self.node) in self.world.captured:
            return False
        if said.term < self.term:
            raise Violated("an old leader begins nothing", f"term {said.term} after {self.term}")
        self.term = said.term
        self.world.captured.add((said.round, self.node))
        return True

    async def _capture(
        self, host: SimulatedHost, barriers: BarrierCoordinator, said: BarrierAnnouncement
    ) -> None:
        await asyncio.sleep(self.world.chance.random())
        await host.step()
        error = None
        if self.world.chance.random() < min(0.1, self.world.losses):
            error = "simulated: the disk is full"
            self.world.refused.add((said.round, self.node))
        await barriers.ack(BarrierAck.to(said, error))

    async def lead(self, term: int, until: float) -> None:
        """Lead rounds until the term ends or another leader appears."""
        with suppress(Fenced):
            while self.world.now() < until:
                with suppress(BarrierRefused, ClusterError):
                    await self._round(term)
                await asyncio.sleep(self.world.chance.random())

    async def _round(self, term: int) -> float:
        """Run one round and return how long it took to be reached."""
        world, barriers = self.world, self.barriers
        epoch = len(world.begun) // 2 + 1  # Epochs are retried in a new attempt.
        attempt = 1 + len([known for known in world.begun if known.epoch == epoch])
        said = BarrierAnnouncement(epoch, epoch, Phase.Prepare, attempt=attempt, term=term)
        world.begun[said.round] = term
        others = [node.node for node in world.nodes if node is not self]
        began = world.now()
        await barriers.announce(said)
        outcome = await barriers.wait_for_quorum(epoch, others, _DEADLINE)
        took = world.now() - began
        if took > _DEADLINE + 0.1:
            raise Violated("a round ends at its limit", f"{took:.1f} s")
        phases = [Phase.Abort]
        if isinstance(outcome, Reached):
            self._check_reached(said.round, others)
            phases = [Phase.Aligned, Phase.Commit]
        elif isinstance(outcome, Failed) and took >= _DEADLINE:
            raise Violated("a refusal ends a round at once", f"after {took:.1f} s")
        for phase in phases:
            await barriers.announce(replace(said, phase=phase))
        return took if isinstance(outcome, Reached) else _DEADLINE

    def _check_reached(self, round_id: RoundId, others: list[NodeId]) -> None:
        for node in others:
            if (round_id, node) not in self.world.captured:
                detail = f"node {node} has not captured {tuple(round_id)}"
                raise Violated("a reached round was captured by all", detail)
            if (round_id, node) in self.world.refused:
                detail = f"node {node} has refused {tuple(round_id)}"
                raise Violated("a round in which one refuses is not reached", detail)

    async def lead_well(self, term: int) -> None:
        """Lead without faults but with slow slots."""
        for node in self.world.nodes:
            node.host.failures = 0.0
        for _ in range(5):
            took = await self._round(term)
            if took > 1.5:
                raise Violated("without failures a round takes as long as a capture", f"{took} s")

"""Checkpoints with two-phase sinks, while leaders and participants crash and freeze.

Each leader takes over, restores the latest committed epoch, and starts new ones until it is
replaced. It may freeze at any step and resume unaware. Prepared data survives a participant's
crash. Invariants:

* An epoch has one permanent outcome, for every sink and every query.
* Once any node has learned an outcome, later queries return it.
* No epoch starts twice.
* After a new leader has restored an epoch, no earlier leader's epoch commits.
* After the faults end, every sink has applied the decisions.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress

from conveyor_control.barrier.checkpoint_decision import CheckpointDecisionStore, Decision, Verdict
from conveyor_control.barrier.epochs import EpochAllocator
from conveyor_control.errors import ClusterError
from conveyor_control.members import NodeId
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.lagging_lists import LaggingLists
from conveyor_control.testing.simulated_host import SimulatedHost, settle
from conveyor_control.testing.simulated_time import LoopClock
from conveyor_raft.testing.violated import Violated

_PARTICIPANTS = 3
_LEADERS = 6


async def run(chance: random.Random) -> int:
    """Return how many epochs were begun."""
    world = _World(chance)
    participants = [_Participant(world, NodeId(node + 1)) for node in range(_PARTICIPANTS)]
    trouble = asyncio.ensure_future(_trouble(world, participants))
    questions = asyncio.ensure_future(_ask(participants))
    leaders = []
    for token in range(1, _LEADERS + 1):
        host = world.host()
        leaders.append((host, host.spawn(_lead(world, host, token, participants))))
        await asyncio.sleep(chance.random() * 20)
        host.freeze()
        if chance.random() < 0.3:
            host.kill()
    for host, _ in leaders:
        await asyncio.sleep(chance.random() * 5)
        host.thaw()
    for task in (trouble, questions):
        task.cancel()
    await settle([questions])
    for participant in participants:
        participant.restart()
    await settle(task for _, task in leaders)
    await world.check_end(participants)
    return len(world.begun)


class _World:
    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.store = LaggingLists(MemoryStore(), chance, lag=5)
        self.begun: set[int] = set()
        self.seen: dict[int, bool] = {}  # The reported outcomes: epoch → committed.
        self.restored: list[tuple[int, int]] = []  # by each leader, and the first epoch after it

    def host(self) -> SimulatedHost:
        return SimulatedHost(self.store, self.chance, delay=0.05, failures=0.05)

    def decisions(self, host: SimulatedHost) -> CheckpointDecisionStore:
        clock = LoopClock()
        return CheckpointDecisionStore(
            host, clock=clock, timeout=4, keep_seconds=12, write_seconds=5
        )

    def told(self, epoch: int, committed: bool) -> None:
        """Record an outcome that a node has learned and acts on."""
        if self.seen.setdefault(epoch, committed) is not committed:
            raise Violated("an epoch ends in one way", f"epoch {epoch} is both")
        for restored, first in self.restored:
            if committed and restored < epoch < first:
                detail = f"epoch {epoch}, and a leader had restored {restored}"
                raise Violated("what was restored stays the newest committed epoch", detail)

    async def check_end(self, participants: list[_Participant]) -> None:
        host = SimulatedHost(self.store, self.chance)
        decisions = self.decisions(host)
        for _ in range(3):
            await asyncio.sleep(60)
            with suppress(ClusterError):
                await decisions.prune_before(max(self.begun, default=0))
        for participant in participants:
            for epoch, prepared in participant.prepared.items():
                if prepared is not self.seen.get(epoch):
                    detail = f"epoch {epoch} at node {participant.node}: {prepared}"
                    raise Violated("every sink does in the end what was decided", detail)
        for epoch, committed in sorted(self.seen.items()):
            found = await self.decisions(host).read(epoch)
            if found is None or found.committed is not committed:
                detail = f"epoch {epoch} was {committed}, and is {found}"
                raise Violated("what was decided is told for ever", detail)


class _Participant:
    """A node with a sink. `prepared` is on its disk: None is not decided yet."""

    def __init__(self, world: _World, node: NodeId) -> None:
        self.world = world
        self.node = node
        self.prepared: dict[int, bool | None] = {}
        self.host = world.host()

    def restart(self) -> None:
        self.host.kill()
        self.host = self.world.host()
        for epoch, done in self.prepared.items():
            if done is None:
                self.host.spawn(self._finish(self.host, epoch))

    async def prepare(self, epoch: int) -> None:
        """Prepare the sink, which must then wait for the decision."""
        host = self.host
        await host.step()
        if host.dead:
            raise ConnectionError
        if epoch not in self.prepared:
            self.prepared[epoch] = None
            host.spawn(self._finish(host, epoch))

    async def ask(self) -> None:
        """Query an epoch and check the result against earlier reports."""
        epoch = self.world.chance.choice(sorted(self.world.seen) or [1])
        known = self.world.seen.get(epoch)
        with suppress(ClusterError):
            found = await self.world.decisions(self.host).read(epoch)
            if known is not None and (found is None or found.committed is not known):
                detail = f"epoch {epoch} was {known}, and is {found}"
                raise Violated("who asks later is told the same", detail)

    async def _finish(self, host: SimulatedHost, epoch: int) -> None:
        decisions = self.world.decisions(host)
        abort = Decision(epoch, Verdict.Abort, decided_by=self.node, reason="no decision in time")
        committed = (await decisions.wait(epoch, abort=abort)).committed
        await host.step()
        self.world.told(epoch, committed)
        if self.prepared[epoch] is not None:
            raise Violated("a sink does once what is decided", f"epoch {epoch}")
        self.prepared[epoch] = committed
        undecided = [other for other, done in self.prepared.items() if done is None]
        with suppress(ClusterError):
            await decisions.acknowledge(self.node, min(undecided, default=epoch + 1) - 1)


async def _lead(
    world: _World, host: SimulatedHost, token: int, participants: list[_Participant]
) -> None:
    decisions = world.decisions(host)
    epochs = EpochAllocator(host, decisions, reserve=4, clock=LoopClock())
    everybody = tuple(participant.node for participant in participants)
    for turn in range(60):
        with suppress(ClusterError, ConnectionError, TimeoutError):
            if not turn or world.chance.random() < 0.02:
                restored = await epochs.take_over(token)
                first = await epochs.allocate()
                _begin(world, first)
                world.restored.append((restored, first))
            epoch = await epochs.allocate()
            _begin(world, epoch)
            async with asyncio.timeout(3):
                await asyncio.gather(*(one.prepare(epoch) for one in participants))
            wanted = Decision(epoch, Verdict.Commit, token=token, participants=everybody)
            decision = await decisions.decide(wanted)
            epochs.decided(decision)
            await host.step()
            world.told(epoch, decision.committed)
            await decisions.prune_before(epoch - 3)
        await asyncio.sleep(world.chance.random())


def _begin(world: _World, epoch: int) -> None:
    if epoch in world.begun:
        raise Violated("no epoch is begun twice", str(epoch))
    world.begun.add(epoch)


async def _ask(participants: list[_Participant]) -> None:
    while True:
        for participant in participants:
            await participant.ask()
        await asyncio.sleep(1)


async def _trouble(world: _World, participants: list[_Participant]) -> None:
    while True:
        await asyncio.sleep(world.chance.random() * 8)
        unlucky = world.chance.choice(participants)
        if world.chance.random() < 0.5:
            unlucky.restart()
            continue
        host = unlucky.host
        if world.chance.random() < 0.5:
            host.failures = 1.0  # The host cannot reach the store.
            await asyncio.sleep(world.chance.random() * 15)
            host.failures = 0.05
            continue
        host.freeze()
        await asyncio.sleep(world.chance.random() * 15)
        host.thaw()

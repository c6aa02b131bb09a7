"""`CountingNode`: a sample application that exercises the whole control plane.

Nodes count each input of their vnodes exactly once. The leader takes periodic checkpoints and
assigns vnodes to nodes that join. When an owner dies, its successor resumes from the last
checkpoint. Any application of this kind must follow the same rules:

* A new leader fences the assignment, then decides its predecessors' epochs, and only then starts
its own. After a step with an unknown outcome, it repeats this sequence.
* Checkpoints and reassignments run in one loop, so no epoch commits an owner's work after another
node has resumed from an earlier epoch.
* An owner acknowledges a barrier after writing its part, and treats work as done only after the
decision. A restarted node first waits for the epochs that it had prepared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from conveyor_control.assignment.ownership import Ownership
from conveyor_control.assignment.rebalancer import Rebalancer
from conveyor_control.assignment.snapshot_store import AssignmentSnapshotStore
from conveyor_control.barrier.checkpoint_decision import CheckpointDecisionStore, Decision, Verdict
from conveyor_control.barrier.coordinator import BarrierLimits
from conveyor_control.barrier.epochs import EpochAllocator
from conveyor_control.barrier.messages import BarrierAck, BarrierAnnouncement, Phase, Reached
from conveyor_control.catalog.manifest_store import CatalogManifestStore
from conveyor_control.catalog.replica import CatalogReplica
from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.controller import ClusterController
from conveyor_control.core.assignment import AssignmentSnapshot
from conveyor_control.core.catalog import CatalogManifestEntry
from conveyor_control.core.rotation import Rotation, RotationLimits
from conveyor_control.errors import BarrierRefused, ClusterError
from conveyor_control.gossip.chitchat_kv import ChitchatKv
from conveyor_control.gossip.node import GossipNode
from conveyor_control.leadership.leader_lease import LeaderLeaseStore
from conveyor_control.leadership.lease_manager import LeaderLeaseConfig, LeaderLeaseManager
from conveyor_control.members import NodeState
from conveyor_control.store.base import ControlStore
from conveyor_control.testing.checkpoints import Checkpoints, Counted, Part
from conveyor_control.watch import Watch
from conveyor_raft.testing.violated import Violated


class CountingSettings(NamedTuple):
    """The number of vnodes and the timing settings, in seconds."""

    vnodes: int = 12
    input_seconds: float = 0.01
    checkpoint_seconds: float = 0.1
    """The interval between checkpoints."""
    round_seconds: float = 10.0
    """A checkpoint that takes longer is aborted."""
    patience: float = 30.0
    """How long a participant waits for a decision before it writes Abort."""
    look_seconds: float = 0.2
    lease: LeaderLeaseConfig = LeaderLeaseConfig()
    rotation: RotationLimits = RotationLimits()
    barriers: BarrierLimits = BarrierLimits()
    keep_seconds: float = 600.0
    write_seconds: float = 30.0


class Begun(NamedTuple):
    """A checkpoint that this node led. `committed` is None while it is unknown."""

    epoch: int
    committed: bool | None = None


class CountingNode:
    """One process of the cluster. Cancelling `run` simulates a crash."""

    def __init__(
        self,
        gossip: GossipNode,
        store: ControlStore,
        settings: CountingSettings = CountingSettings(),  # noqa: B008 - it never changes
        *,
        clock: Clock = SYSTEM_CLOCK,
        told: Callable[[int, bool], None] = lambda epoch, committed: None,
    ) -> None:
        """Join as the node of `gossip`. `told` receives the outcome of each epoch."""
        self.node = node = gossip.info.node_id
        self.gossip = gossip
        self.begun: list[Begun] = []
        self.violated: Violated | None = None
        """A violation that only this node could observe."""
        self._settings = settings
        self._told = told
        self._clock = clock
        self._snapshots = AssignmentSnapshotStore(store, clock=clock)
        self._checkpoints = Checkpoints(store)
        self.decisions = CheckpointDecisionStore(
            store,
            clock=clock,
            timeout=settings.patience,
            keep_seconds=settings.keep_seconds,
            write_seconds=settings.write_seconds,
        )
        self._epochs = EpochAllocator(store, self.decisions, clock=clock)
        self.controller = ClusterController(
            node,
            ChitchatKv.from_handle(gossip),
            self._snapshots,
            gossip.members,
            clock=clock,
            limits=settings.barriers,
        )
        leases = LeaderLeaseStore(store, round(settings.lease.ttl * 1000), clock=clock)
        self.leases = LeaderLeaseManager(leases, node, settings.lease, clock=clock)
        self.controller.set_leader_lease(self.leases, leases)
        self.ownership = Ownership(
            node,
            self._snapshots,
            self,
            look_seconds=settings.look_seconds,
        )
        self._rebalancer = Rebalancer(
            self._snapshots,
            lambda: [gossip.info, *gossip.members.value],
            self.leases.token,
            checkpoint=self._checkpoint,
            checkpoint_seconds=2 * settings.round_seconds,
            rotation=Rotation(settings.vnodes, settings.rotation),
            clock=clock,
        )
        self.catalog = CatalogManifestStore(store, clock=clock)
        self.objects: dict[str, str] = {}
        self.replica = CatalogReplica(self.catalog, self._create, self._drop)
        self._counts: dict[int, Counted] = {}
        """The range of uncommitted inputs, by vnode."""
        self._answer: Watch[BarrierAck | None] = Watch(None)
        self._leading = asyncio.Lock()

    async def run(self) -> None:
        """Run until cancelled. Gossip and barriers must already be running."""
        tasks = [self.leases.spawn(asyncio.Event(), self.controller.is_candidate)]
        parts = (self._count, self._follow, self._lead, self.ownership.run, self.replica.run)
        tasks += [asyncio.create_task(part()) for part in parts]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await self.controller.close()
            await self.gossip.stop()

    def leads(self) -> bool:
        """Return whether this node is the leader."""
        return self.controller.is_leader()

    async def leave(self) -> None:
        """Hand over leadership, then the work, and return when the node can exit."""
        async with self._leading:
            with suppress(ClusterError):
                await self.controller.hand_over()
        self.gossip.set_info(self.gossip.info._replace(state=NodeState.DRAINING))
        await self.ownership.released()
        await self.gossip.leave()

    # ------------------------------------------------------------------ owned vnodes

    async def _count(self) -> None:
        while True:
            for vnode, term in self.ownership.served.value.vnodes.items():
                counted = self._counts.get(vnode)
                if counted is None or counted.term != term:
                    raise Violated("what is served has its state", f"{vnode}: {counted}, {term}")
                self._counts[vnode] = counted._replace(until=counted.until + 1)
            await asyncio.sleep(self._settings.input_seconds)

    async def adopt(self, vnodes: Mapping[int, int]) -> Collection[int]:
        """Resume vnodes from the last checkpoint, and check that its catalog exists."""
        found = await self._checkpoints.newest(vnodes.keys(), self._is_committed)
        manifest = await self.catalog.load()
        for vnode, term in vnodes.items():
            until = 0
            if vnode in found:
                part = found[vnode]
                until = part.vnodes[vnode].until
                if part.catalog_version > (manifest.version if manifest else 0):
                    detail = f"vnode {vnode} was counted with {part.catalog_version}: {manifest}"
                    self.violated = Violated("who takes work over finds all objects", detail)
            self._counts[vnode] = Counted(until, until, term)
        return vnodes

    async def resume(self, vnodes: Mapping[int, int]) -> None:
        """Do nothing, because `_count` reads the served vnodes directly."""

    async def pause(self, vnodes: Collection[int]) -> None:
        """Do nothing, because each input is counted atomically."""

    async def release(self, vnodes: Collection[int]) -> None:
        """Discard the counts of the vnodes."""
        for vnode in vnodes:
            self._counts.pop(vnode, None)

    async def _is_committed(self, epoch: int) -> bool:
        abort = Decision(epoch, Verdict.Abort, decided_by=self.node, reason="no decision in time")
        return (await self.decisions.wait(epoch, abort=abort)).committed

    # ------------------------------------------------------------------ participant

    async def _follow(self) -> None:
        """Acknowledge each barrier and apply its decision."""
        last = 0
        while True:
            said = await self._next_barrier(last)
            if said is None:
                continue
            last = said.epoch
            captured: dict[int, Counted] = {}
            problem = None
            try:
                async with asyncio.timeout(self._settings.round_seconds):
                    captured = await self._capture(said)
            except (ClusterError, TimeoutError) as error:
                problem = f"{type(error).__name__}: {error}"
            answer = BarrierAck.to(said, problem)
            self._answer.publish(answer)
            await self.controller.ack_barrier(answer)
            if problem is None:
                await self._finish(said.epoch, captured)

    async def _next_barrier(self, last: int) -> BarrierAnnouncement | None:
        return await self.controller.wait_for_barrier(
            lambda said: said.phase is Phase.Prepare and said.epoch > last,
            self._settings.round_seconds,
        )

    async def _capture(self, said: BarrierAnnouncement) -> dict[int, Counted]:
        """Write this node's part of the checkpoint."""
        snapshot = await self._snapshots.load() or AssignmentSnapshot.empty()
        mine = snapshot.owned_by(self.node)
        captured = {v: self._counts[v] for v in mine.keys() & self._counts.keys()}
        if snapshot.version != said.assignment_version:
            raise BarrierRefused(f"node {self.node} is at assignment {snapshot.version}")
        if {vnode: counted.term for vnode, counted in captured.items()} != mine:
            raise BarrierRefused(f"node {self.node} does not have yet what it owns")
        part = Part(
            said.epoch, self.node, snapshot.version, self.replica.state.value.version, captured
        )
        if captured and not await self._checkpoints.write(part):
            raise BarrierRefused("an earlier life of this node was in this epoch")
        return captured

    async def _finish(self, epoch: int, captured: Mapping[int, Counted]) -> None:
        """Wait for the decision and exclude committed inputs from later epochs."""
        await self.controller.wait_for_barrier(
            lambda said: said.epoch > epoch or (said.epoch == epoch and said.phase.ends_round),
            self._settings.patience,
        )
        committed = await self._is_committed(epoch)
        self._told(epoch, committed)
        for vnode, (_, until, term) in captured.items():
            present = self._counts.get(vnode)
            if committed and present and present.term == term:
                self._counts[vnode] = present._replace(since=until)
        if epoch % 8 == 0:
            with suppress(ClusterError):
                await self.decisions.acknowledge(self.node, epoch)

    # ------------------------------------------------------------------ leader

    async def _lead(self) -> None:
        while True:
            token = self.leases.token()
            if token is None:
                await self.leases.lease_watch().changed(self._settings.look_seconds)
                continue
            with suppress(ClusterError, TimeoutError):
                await self._lead_with(token)
            await asyncio.sleep(self._settings.look_seconds)

    async def _lead_with(self, token: int) -> None:
        """Lead until the lease is lost or a step has an unknown outcome."""
        await self._snapshots.fence(token)
        await self._epochs.take_over(token, self.node)
        while self.leases.token() == token:
            async with self._leading:
                await self._rebalancer.look(token)
                snapshot = await self._snapshots.load() or AssignmentSnapshot.empty()
                if snapshot.token != token:  # An earlier leader wrote the first version.
                    snapshot = await self._snapshots.fence(token) or snapshot
                if await self._is_whole(snapshot):
                    with suppress(BarrierRefused):
                        await self._checkpoint(snapshot)
                await self.decisions.prune_before(self.begun[-1].epoch - 20 if self.begun else 0)
            await asyncio.sleep(self._settings.checkpoint_seconds)

    async def _is_whole(self, snapshot: AssignmentSnapshot) -> bool:
        """Return whether all owners are present and have adopted their vnodes."""
        here = {self.node, *self.controller.participants()}
        if not snapshot.participants or not snapshot.participants <= here:
            return False
        acknowledged = await self._snapshots.acknowledged(snapshot.version, snapshot.awaited)
        return snapshot.draining or acknowledged == snapshot.awaited

    async def _checkpoint(self, snapshot: AssignmentSnapshot) -> None:
        """Take a checkpoint of the whole cluster.

        Raises:
            BarrierRefused: The checkpoint was aborted.
            ClusterError: Its outcome is unknown.
        """
        epoch, token = await self._epochs.allocate(), self.leases.token()
        if token is None:
            raise BarrierRefused("this node leads no longer")
        said = BarrierAnnouncement(
            epoch, epoch, Phase.Prepare, assignment_version=snapshot.version, term=token
        )
        others = self.controller.participants(snapshot.participants)
        self.begun.append(Begun(epoch))
        await self.controller.announce_barrier(said)
        outcome, own = await asyncio.gather(
            self.controller.wait_for_quorum(epoch, others, self._settings.round_seconds),
            self._own_answer(epoch),
        )
        whole = isinstance(outcome, Reached) and own is not None and own.ok
        if whole:
            await self.controller.announce_barrier(replace(said, phase=Phase.Aligned))
        wanted = Decision(
            epoch,
            Verdict.Commit if whole else Verdict.Abort,
            assignment_version=snapshot.version,
            token=token,
            decided_by=self.node,
            participants=(self.node, *others),
            reason="" if whole else f"{outcome}, and this node: {own}",
        )
        decision = await self.decisions.decide(wanted)
        self._epochs.decided(decision)
        self.begun[-1] = Begun(epoch, decision.committed)
        phase = Phase.Commit if decision.committed else Phase.Abort
        await self.controller.announce_barrier(replace(said, phase=phase))
        if not decision.committed:
            raise BarrierRefused(decision.reason)

    async def _own_answer(self, epoch: int) -> BarrierAck | None:
        with suppress(TimeoutError):
            return await self._answer.wait_for(
                lambda answer: answer is not None and answer.epoch >= epoch,
                self._settings.round_seconds,
            )
        return None

    # ------------------------------------------------------------------ the catalog

    async def _create(self, entry: CatalogManifestEntry) -> None:
        self.objects[entry.name] = entry.ddl

    async def _drop(self, name: str) -> None:
        self.objects.pop(name, None)

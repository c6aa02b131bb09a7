"""Vnodes count inputs while owners join, leave, crash and freeze, and leaders change.

Unless a crash occurred, a new owner resumes exactly where the previous one stopped. A departing
node is released only after others have its vnodes. After the faults end, each vnode has one owner
and the load is balanced.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Collection, Iterable, Mapping

from conveyor_control.assignment.ownership import Ownership
from conveyor_control.assignment.rebalancer import Rebalancer
from conveyor_control.assignment.snapshot_store import AssignmentSnapshotStore
from conveyor_control.core.assignment import AssignmentSnapshot
from conveyor_control.core.rotation import Rotation, RotationLimits
from conveyor_control.errors import StoreUnavailable
from conveyor_control.members import NodeId, NodeInfo, NodeState
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.simulated_host import SimulatedHost
from conveyor_control.testing.simulated_time import LoopClock
from conveyor_raft.testing.violated import Violated

_VNODES = 12
_LIMITS = RotationLimits(gone_seconds=6, quiet_seconds=1, drain_seconds=8, retry_seconds=1)


class _Sink:
    """Where all nodes write, and where the last checkpoint is."""

    def __init__(self) -> None:
        self.written: Counter[int] = Counter()
        self.sealed: Counter[int] = Counter()
        self.crashed: dict[int, int] = {}
        """The vnodes whose inputs may be redelivered, and from which term."""
        self._terms: Counter[int] = Counter()
        self._sealed_by = (0, 0)

    def write(self, vnode: int, term: int, offset: int) -> bool:
        """Take one output, unless a later owner has written."""
        if term < self._terms[vnode]:
            return False
        self._terms[vnode] = term
        if offset > self.written[vnode]:
            raise Violated("no input is left out", f"vnode {vnode}, input {offset}")
        if offset < self.written[vnode]:
            if vnode not in self.crashed:
                raise Violated("a hand-over repeats nothing", f"vnode {vnode}, input {offset}")
            return True
        self.written[vnode] += 1
        if term >= self.crashed.get(vnode, term):
            self.crashed.pop(vnode, None)
        return True

    def seal(self, by: tuple[int, int], counts: Counter[int]) -> None:
        """Keep a checkpoint, unless a later leader or version has one."""
        if by >= self._sealed_by:
            self._sealed_by, self.sealed = by, counts


class _Node:
    """One process: it counts the inputs of its vnodes, and can lead."""

    def __init__(self, cluster: _Cluster, node_id: NodeId) -> None:
        self.host = SimulatedHost(cluster.store, cluster.chance, delay=0.03, failures=0.03)
        self.node_id = node_id
        self.state = NodeState.ACTIVE
        self.counts: Counter[int] = Counter()
        self.terms: dict[int, int] = {}
        self._cluster = cluster
        store = AssignmentSnapshotStore(self.host, clock=LoopClock())
        self.ownership = Ownership(node_id, store, self, look_seconds=1)
        rebalancer = Rebalancer(
            AssignmentSnapshotStore(self.host, clock=LoopClock()),
            cluster.members,
            lambda: cluster.tokens.get(node_id),
            checkpoint=self._checkpoint,
            checkpoint_seconds=5,
            rotation=Rotation(_VNODES, _LIMITS),
            look_seconds=1,
            clock=LoopClock(),
        )
        for work in (self.ownership.run(), rebalancer.run(), self._beat()):
            self.host.spawn(work)

    async def adopt(self, vnodes: Mapping[int, int]) -> Collection[int]:
        """Restore the last checkpoint, which is sometimes unreadable."""
        await self.host.step()
        readable = {v: term for v, term in vnodes.items() if self._cluster.chance.random() < 0.9}
        self.counts |= {vnode: self._cluster.sink.sealed[vnode] for vnode in readable}
        self.terms |= readable
        self._cluster.adopted |= readable
        return readable

    async def resume(self, vnodes: Mapping[int, int]) -> None:
        """Begin to take input: `take` looks at what is served."""
        await self.host.step()

    async def pause(self, vnodes: Collection[int]) -> None:
        """Finish what was taken."""
        await self.host.step()

    async def release(self, vnodes: Collection[int]) -> None:
        """Discard the vnodes."""
        for vnode in vnodes:
            self.counts.pop(vnode, None)
        await self.host.step()

    async def leave(self) -> None:
        """Drain, and exit when released."""
        self.state = NodeState.DRAINING
        await self.ownership.released()
        left = {v for v, term in self.terms.items() if self._cluster.adopted[v] <= term}
        if left:
            raise Violated("who leaves has handed over all", f"node {self.node_id}: {left}")
        self.state = NodeState.LEFT
        self.host.kill()

    @property
    def silent(self) -> float:
        """The seconds since any node heard from this one."""
        return asyncio.get_running_loop().time() - self._cluster.heard[self.node_id]

    async def take(self) -> None:
        """Count the inputs of what is served."""
        while True:
            await self._cluster.note_crashes()
            for vnode, term in self.ownership.served.value.vnodes.items():
                if vnode not in self.terms:
                    raise Violated("what is served has its state", f"vnode {vnode}")
                if self._cluster.sink.write(vnode, term, self.counts[vnode]):
                    self.counts[vnode] += 1
            await asyncio.sleep(0.4)
            await self.host.step()

    async def _beat(self) -> None:
        while True:
            await self.host.step()
            self._cluster.hear(self.node_id)
            await asyncio.sleep(0.8)

    async def _checkpoint(self, snapshot: AssignmentSnapshot) -> None:
        """Ask each owner how far it is."""
        counts: Counter[int] = Counter()
        token = self._cluster.tokens.get(self.node_id, 0)
        for vnode, owner in snapshot.owners.items():
            node = self._cluster.nodes[owner]
            if node.silent > 1 or vnode not in node.counts:
                raise StoreUnavailable(f"node {owner} does not say how far vnode {vnode} is")
            counts[vnode] = node.counts[vnode]
        await self.host.step()
        self._cluster.sink.seal((token, snapshot.version), counts)


class _Cluster:
    """All nodes, what each of them may believe, and what happens to them."""

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.store = MemoryStore()
        self.sink = _Sink()
        self.nodes: dict[NodeId, _Node] = {}
        self.tokens: dict[NodeId, int] = {}
        self.adopted: dict[int, int] = {}
        self.heard: dict[NodeId, float] = {}
        self.absent: dict[NodeId, float] = {}
        """When a node was last unresponsive for a long time."""
        self.tasks: list[asyncio.Task[None]] = []
        self._snapshots = AssignmentSnapshotStore(self.store, clock=LoopClock())
        self._noted = AssignmentSnapshot.empty()
        self._token = 0

    def members(self) -> list[NodeInfo]:
        """Return the members as gossip would report them a few seconds late."""
        return [
            NodeInfo(node.node_id, state=node.state if node.silent < 3 else NodeState.SUSPECTED)
            for node in self.nodes.values()
            if node.state is not NodeState.LEFT
        ]

    def hear(self, node_id: NodeId) -> None:
        """Record that a node is alive."""
        now = asyncio.get_running_loop().time()
        if now - self.heard.get(node_id, now) > _LIMITS.gone_seconds:
            self.absent[node_id] = now
        self.heard[node_id] = now

    def start(self, node_id: NodeId) -> None:
        """Start a node, or start it again."""
        self.hear(node_id)
        node = self.nodes[node_id] = _Node(self, node_id)
        self.tasks.append(node.host.spawn(node.take()))

    def kill(self, node: _Node) -> None:
        """End a process; what it knew is lost."""
        node.host.kill()
        self.tokens.pop(node.node_id, None)
        for vnode in node.counts:
            self.sink.crashed[vnode] = node.terms[vnode]

    def elect(self) -> None:
        """Let another node lead. The last leader learns of it later, if it runs."""
        for node_id in self.tokens:
            self.nodes[node_id].host.spawn(self._depose(node_id, self._token))
        self._token += 1
        self.tokens[self.chance.choice(self.running())] = self._token

    def running(self) -> list[NodeId]:
        """Return the live nodes that are not leaving."""
        return [n.node_id for n in self.nodes.values() if n.silent < 1 and n.state == "active"]

    async def _depose(self, node_id: NodeId, token: int) -> None:
        await asyncio.sleep(self.chance.random() * 4)
        await self.nodes[node_id].host.step()
        if self.tokens.get(node_id, token) <= token:
            self.tokens.pop(node_id, None)

    async def note_crashes(self) -> None:
        """Find out which vnodes were taken from their owners without their help."""
        now = asyncio.get_running_loop().time()
        while after := await self._snapshots.load_version(self._noted.version + 1):
            before, self._noted = self._noted, after
            planned = before.draining and before.vnodes == after.vnodes
            for vnode, node in after.owners.items():
                owner = before.owners.get(vnode)
                if planned or owner in {node, None}:
                    continue
                self.sink.crashed[vnode] = after.term(vnode)
                if self.nodes[owner].silent < 5 and now - self.absent.get(owner, 0) > 15:
                    raise Violated("who is there is asked first", f"node {owner}, vnode {vnode}")

    async def trouble(self) -> None:
        """Inject one random event."""
        node_id = self.chance.choice(self.running())
        node = self.nodes[node_id]
        what = self.chance.choice(["elect", "elect", "freeze", "kill", "leave", "join"])
        if what == "elect":
            self.elect()
        elif what == "freeze":
            node.host.freeze()
            await asyncio.sleep(self.chance.random() * 15)
            node.host.thaw()
        elif what == "kill":
            self.kill(node)
            await asyncio.sleep(self.chance.random() * 10)
            self.start(node_id)
        elif what == "leave" and len(self.running()) > 2:
            self.tasks.append(node.host.spawn(node.leave()))
        elif what == "join" and len(self.nodes) < 9:
            self.start(NodeId(len(self.nodes) + 1))

    async def check_quiet(self) -> None:
        """Check the final state after a period without faults."""
        newest = await self._snapshots.load()
        assert newest is not None
        if newest.draining:
            raise Violated("a hand-over comes to an end", f"version {newest.version}")
        living = [node for node in self.nodes.values() if not node.host.dead]
        served = Counter(v for node in living for v in node.ownership.served.value.vnodes)
        if served != Counter(range(_VNODES)):
            raise Violated("each vnode is served by one node", f"{served}")
        shares = [len(self.nodes[n].ownership.served.value.vnodes) for n in self.running()]
        if max(shares) - min(shares) > 1 or sum(shares) != _VNODES:
            raise Violated("the shares are even", f"{shares}")


async def run(chance: random.Random) -> int:
    """Return how many inputs were counted."""
    cluster = _Cluster(chance)
    for number in (1, 2, 3):
        cluster.start(NodeId(number))
    cluster.elect()
    for _ in range(12):
        await asyncio.sleep(chance.random() * 8)
        await cluster.trouble()
        _raise(cluster.tasks)
    await asyncio.sleep(5)
    cluster.elect()
    await asyncio.sleep(70)
    _raise(cluster.tasks)
    await cluster.check_quiet()
    return cluster.sink.written.total()


def _raise(tasks: Iterable[asyncio.Task[None]]) -> None:
    for task in tasks:
        if task.done() and not task.cancelled():
            task.result()

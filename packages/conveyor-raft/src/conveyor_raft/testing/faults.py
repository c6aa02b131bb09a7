"""Injects crashes, pauses, partitions, disk failures and false connection hints.

Membership changes and disk losses are delegated to `operators`. Each enabled fault recurs at random
intervals around the mean that the seed chose, until `heal` is called.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from conveyor_raft.core.types import NodeId, RaftRole, Refused
from conveyor_raft.testing.operators import Operators
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.world import World

_HINT_EVERY_MS = 200
_AROUND_THE_LEADER = 0.3


class Faults:
    """The faults of one world, from the start until `heal`."""

    def __init__(self, world: World) -> None:
        """Schedule the first occurrence of each fault."""
        self._world = world
        self._active = True
        self.operators = Operators(world)
        self._rng = world.rng
        self._tokens = 0
        knobs = world.knobs
        for fault, every in (
            (self._crash, knobs.crash_every_ms),
            (self._pause, knobs.pause_every_ms),
            (self._partition, knobs.partition_every_ms),
            (self._disk_error, knobs.disk_error_every_ms),
            (self._disk_full, knobs.disk_full_every_ms),
            (self.operators.change, knobs.change_every_ms),
            (self.operators.wipe, knobs.wipe_every_ms),
            (self.operators.lose_tail, knobs.lose_tail_every_ms),
            (self._transfer, knobs.transfer_every_ms),
            (self._hint, _HINT_EVERY_MS if knobs.peer_hints else 0),
        ):
            if every:
                self._repeat(fault, every)

    def heal(self) -> None:
        """End all faults: restore the links, and resume or restart every process."""
        world = self._world
        self._active = False
        world.knobs = world.knobs.calm()
        world.network.set_faults(world.knobs)
        world.network.heal()
        world.full_until.clear()
        for node in world.nodes.values():
            world.revive(node)
            world.resume(node)

    def _repeat(self, fault: Callable[[], None], every: int) -> None:
        world, name = self._world, fault.__name__.strip("_").replace("_", " ")
        pauses = world.chance(name)  # Independent of the other faults.

        def strike(number: int) -> None:
            if self._active:
                if world.begins(name, number):
                    self._rng = self.operators.rng = world.chance(f"{name} {number}")
                    fault()
                again(number + 1)

        def again(number: int) -> None:
            world.at(1 + int(pauses.random() * 2 * every), partial(strike, number))

        again(1)

    def _victim(self) -> SimulatedNode | None:
        """Return a random node, or None if it is not running."""
        world = self._world
        node = world.nodes[self._rng.choice(world.ids)]
        return None if node.down or node.node_id in world.paused else node

    def _crash(self) -> None:
        world = self._world
        node = world.nodes[self._rng.choice(world.ids)]
        if not node.down:
            world.counts["crashes"] += 1
            if node.disk.pending:
                world.counts["lost_writes"] += 1
            world.end(node, node.life)

    def _disk_error(self) -> None:
        world, node = self._world, self._victim()
        if node is None or not node.disk.pending:
            return
        world.counts["disk_errors"] += 1
        node.fail_write()
        world.after_input(node)
        world.invariants.after_event(node)
        world.end(node, node.life)

    def _disk_full(self) -> None:
        """Fail a disk's writes until space is freed. Restarts do not free space."""
        world = self._world
        world.full_until[self._rng.choice(world.ids)] = world.now + world.soon(
            world.knobs.disk_full_ms
        )

    def _pause(self) -> None:
        world, node = self._world, self._victim()
        if node is None:
            return
        world.counts["pauses"] += 1
        world.paused[node.node_id] = []
        life = node.life

        def resume() -> None:
            if node.life == life:
                world.resume(node)

        world.at(world.soon(world.knobs.pause_ms), resume)

    def _partition(self) -> None:
        """Partition the network, sometimes around the leader."""
        world = self._world
        leaders = [node for node in world.nodes.values() if node.core.role is RaftRole.LEADER]
        if leaders and self._rng.random() < _AROUND_THE_LEADER:
            world.network.partition(self._rng.choice(leaders).node_id)
        else:
            world.network.partition()
        world.at(world.soon(world.knobs.partition_ms), world.network.heal)

    def _transfer(self) -> None:
        """Request a transfer, usually on the leader and without naming a target."""
        world, node = self._world, self._victim()
        leaders = [node for node in world.nodes.values() if node.core.role is RaftRole.LEADER]
        if leaders and self._rng.random() < 0.9:
            node = self._rng.choice(leaders)
        if node is None or node.down or node.node_id in world.paused:
            return
        to = NodeId(self._rng.choice(world.ids)) if self._rng.random() < 0.4 else None
        self._tokens += 1
        node.core.tick(world.local(node))
        if not isinstance(node.core.transfer(to, token=-self._tokens), Refused):
            world.counts["transfers"] += 1
            world.promises.on_asked(node, -self._tokens)
        world.after_input(node)
        world.invariants.after_event(node)

    def _hint(self) -> None:
        world, node = self._world, self._victim()
        if node is None:
            return
        node.core.tick(world.local(node))
        node.core.on_peer(NodeId(self._rng.choice(world.ids)), up=self._rng.random() < 0.5)
        world.after_input(node)
        world.invariants.after_event(node)

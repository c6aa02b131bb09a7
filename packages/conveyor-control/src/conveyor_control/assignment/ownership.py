"""The node side of assignments: follow the current assignment and acknowledge it.

A vnode is served by one node at a time, starting from the state that its previous owner left. Each
poll reconciles this node's vnodes with the newest snapshot, so missed versions do not matter. A
node that was frozen for an hour releases the vnodes that others now own, and a restarted node
restores the state of all its vnodes.

A frozen process can resume work before its next poll, and nothing can prevent that. Every external
write must therefore carry the vnode's term, and the receiver must reject a term lower than the
highest it has seen.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Container, Mapping
from types import MappingProxyType
from typing import NamedTuple, Protocol

from conveyor_control.assignment.snapshot_store import AssignmentSnapshotStore
from conveyor_control.core.assignment import AssignmentSnapshot
from conveyor_control.errors import SnapshotError
from conveyor_control.members import NodeId
from conveyor_control.watch import Watch

_log = logging.getLogger(__name__)


class VnodeWork(Protocol):
    """The application callbacks that `Ownership` invokes. A call that raises is retried.

    A vnode is adopted, resumed, possibly paused and resumed again, and finally released. A `vnodes`
    mapping gives the term of each vnode number.
    """

    async def adopt(self, vnodes: Mapping[int, int]) -> Collection[int]:
        """Restore the state of vnodes from the last checkpoint, without consuming input.

        Return the vnodes whose state is now known; the others are retried. A vnode that is absent
        from the checkpoint is new and counts as restored. Omit a vnode whose state could not be
        read.
        """
        ...

    async def resume(self, vnodes: Mapping[int, int]) -> None:
        """Start consuming input from the position recorded in the state."""
        ...

    async def pause(self, vnodes: Collection[int]) -> None:
        """Stop consuming input and finish in-flight work, so that a checkpoint covers it."""
        ...

    async def release(self, vnodes: Collection[int]) -> None:
        """Stop immediately and discard the state. Other nodes may already own these vnodes."""
        ...


class Served(NamedTuple):
    """The vnodes that a node is consuming input for, with their terms and assignment version."""

    version: int = 0
    vnodes: Mapping[int, int] = MappingProxyType({})


class Ownership:
    """Keeps one node's work in line with the assignment. Run `run` as a background task.

    Attributes:
        served: A `Watch` of the vnodes that this node is serving.
        problem: A `Watch` of the error that prevents progress, or an empty string.
    """

    def __init__(
        self,
        node: NodeId,
        store: AssignmentSnapshotStore,
        work: VnodeWork,
        *,
        look_seconds: float = 2.0,
    ) -> None:
        """Create the follower. A store without notifications is polled every `look_seconds`."""
        self.served = Watch(Served())
        self.problem = Watch("")
        self._node = node
        self._store = store
        self._work = work
        self._look_seconds = look_seconds
        self._known: dict[int, int] = {}  # Adopted vnodes and their terms.
        self._resumed: dict[int, int] = {}  # The vnodes that are consuming input.
        self._acknowledged = 0

    async def run(self) -> None:
        """Follow the assignment until cancelled. Cancellation does not release any vnode."""
        changes = self._store.changes(self._look_seconds)
        while True:
            changes.clear()
            settled, problem = False, ""
            try:
                settled = await self.look()
            except Exception as error:  # Store and application errors are both retried.
                problem = f"{type(error).__name__}: {error}"
                if self.problem.value != problem:
                    version = self.served.value.version
                    _log.warning(
                        "cannot advance from assignment version %d", version, exc_info=error
                    )
            self.problem.publish(problem)
            await changes.wait(None if settled else self._look_seconds)

    async def look(self) -> bool:
        """Reconcile with the newest assignment once, and return whether that is complete.

        Raises:
            SnapshotError: The assignment could not be read or acknowledged. Retry.
            Exception: Any error that a `VnodeWork` callback raises.
        """
        snapshot = await self._store.load() or AssignmentSnapshot.empty()
        mine = snapshot.owned_by(self._node)
        leaving = {vnode for vnode in mine if snapshot.vnodes.get(vnode) != self._node}
        lost = {vnode for vnode, term in self._known.items() if mine.get(vnode) != term}
        self._serve(snapshot, _without(self._resumed, leaving | lost))
        if lost:
            await self._work.release(lost)
            self._known, self._resumed = _without(self._known, lost), _without(self._resumed, lost)
        if pausing := leaving & self._resumed.keys():
            await self._work.pause(pausing)
            self._resumed = _without(self._resumed, pausing)
        if missing := _without(mine, self._known):
            adopted = await self._work.adopt(missing)
            self._known |= {vnode: missing[vnode] for vnode in adopted}
        if resuming := _without(self._known, leaving | self._resumed.keys()):
            await self._work.resume(resuming)
            self._resumed |= resuming
            self._serve(snapshot, self._resumed)
        if self._known != mine:
            return False
        if self._node in snapshot.awaited and self._acknowledged != snapshot.version:
            await self._store.acknowledge(snapshot.version, self._node)
            self._acknowledged = snapshot.version
        return True

    async def released(self) -> None:
        """Wait until other nodes own all of this node's vnodes and have restored their state.

        First announce the node as `DRAINING`, so that the leader reassigns its vnodes.
        """
        changes = self._store.changes(self._look_seconds)
        while True:
            changes.clear()
            try:
                snapshot = await self._store.load()
                if snapshot is None:
                    return
                acknowledged = await self._store.acknowledged(snapshot.version, snapshot.awaited)
                if snapshot.released(self._node, acknowledged):
                    return
            except SnapshotError as error:
                _log.warning(
                    "cannot check whether this node's vnodes have been handed over: %s", error
                )
            await changes.wait(None)

    def _serve(self, snapshot: AssignmentSnapshot, vnodes: Mapping[int, int]) -> None:
        self.served.publish(Served(snapshot.version, dict(vnodes)))


def _without(vnodes: Mapping[int, int], left_out: Container[int]) -> dict[int, int]:
    return {vnode: term for vnode, term in vnodes.items() if vnode not in left_out}

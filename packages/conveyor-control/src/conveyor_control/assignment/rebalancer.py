"""The leader side of assignments: decide which node owns each vnode.

Every node runs a `Rebalancer`, which acts only while the node holds the leader's fencing token. It
examines all members and the whole assignment every second, or immediately when the store reports an
acknowledgement, and takes the next step of `core/rotation.py`. The next poll picks up any step that
failed or that a previous leader left incomplete.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable

from conveyor_control.assignment.snapshot_store import AssignmentSnapshotStore, Rotated
from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.assignment import AssignmentSnapshot
from conveyor_control.core.rotation import Rotation, Step
from conveyor_control.errors import Fenced, SnapshotError
from conveyor_control.members import NodeInfo
from conveyor_control.watch import Watch

_log = logging.getLogger(__name__)
_PRUNED_EVERY = 20


class Rebalancer:
    """Assigns vnodes to nodes while this process is the leader.

    Attributes:
        status: A `Watch` of the latest step, or of what the rebalancer is waiting for.
    """

    def __init__(
        self,
        store: AssignmentSnapshotStore,
        members: Callable[[], Iterable[NodeInfo]],
        token: Callable[[], int | None],
        *,
        checkpoint: Callable[[AssignmentSnapshot], Awaitable[None]] | None = None,
        checkpoint_seconds: float = 60.0,
        rotation: Rotation | None = None,
        look_seconds: float = 1.0,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        """Create a rebalancer. Run `run` as a background task on every node.

        Args:
            store: The store that holds the assignment.
            members: Returns all known nodes, including this one.
            token: Returns the fencing token if this node may act as the leader now, otherwise None.
            checkpoint: Takes a cluster-wide checkpoint before vnodes are handed over. It must
                include all of the snapshot's `participants`, and must raise if it fails.
            checkpoint_seconds: The timeout of `checkpoint`.
            rotation: The placement logic. The default uses 256 vnodes.
            look_seconds: The polling interval.
            clock: The clock for timeouts.
        """
        self.status = Watch("")
        self._store = store
        self._members = members
        self._token = token
        self._checkpoint = checkpoint
        self._checkpoint_seconds = checkpoint_seconds
        self._rotation = rotation or Rotation()
        self._look_seconds = look_seconds
        self._clock = clock

    async def run(self) -> None:
        """Rebalance whenever this node has a token, until cancelled."""
        changes = self._store.changes(self._look_seconds)
        while True:
            changes.clear()
            token = self._token()
            if token is None:
                self.status.publish("another node is the leader")
            else:
                await self._try_look(token)
            await changes.wait(self._look_seconds)

    async def look(self, token: int) -> Step:
        """Take the next rebalancing step, if any, and return it.

        Raises:
            SnapshotError: The assignment could not be read, or may not have been written. Retry.
            Fenced: Another node is the leader.
        """
        snapshot = await self._store.load() or AssignmentSnapshot.empty()
        acknowledged = await self._store.acknowledged(snapshot.version, snapshot.awaited)
        now, members = self._clock.elapsed(), self._members()
        step = self._rotation.look(now, snapshot, acknowledged, members, token)
        if step.write is None:
            return step
        if step.checkpoint and self._checkpoint is not None:
            try:
                async with asyncio.timeout(self._checkpoint_seconds):
                    await self._checkpoint(snapshot)
            except Exception as error:
                _log.warning(
                    "the checkpoint before a handover failed: %s: %s", type(error).__name__, error
                )
                self._rotation.checkpoint_failed(snapshot.version)
                return Step("the checkpoint failed")
        if self._token() != token:
            raise Fenced(f"the lease with token {token} has expired; nothing was written")
        outcome = await self._store.save_if_version(step.write, snapshot.version)
        if not isinstance(outcome, Rotated):
            return Step(f"another leader wrote version {outcome.winner.version}")
        _log.info("assignment version %d: %s", step.write.version, step.why)
        if step.write.version % _PRUNED_EVERY == 0:
            await self._store.prune_before(step.write.version)
        return step

    async def _try_look(self, token: int) -> None:
        try:
            step = await self.look(token)
        except (Fenced, SnapshotError) as error:
            if self.status.publish(str(error)):
                _log.warning("cannot update the assignment: %s", error)
        else:
            self.status.publish(step.why)

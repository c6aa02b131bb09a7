"""Holds a source instance's tables until the routers have committed their cuts (`cuts`)."""

from __future__ import annotations

from collections.abc import Callable

from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.source.batches import Batch
from conveyor_sidecar.core.source.commits import Commits
from conveyor_sidecar.core.source.cuts import Cuts, Held
from conveyor_sidecar.core.source.partition import Partition
from conveyor_sidecar.core.table import NO_CUTS

_BUDGET_SHARE = 4
"""Held tables may fill a quarter of the byte budget. The rest is for tables in flight."""


class HeldTables:
    """The batches of one source instance that wait for a cut plan, in order within a partition.

    Attributes:
        used: Whether the source has sent a table.
    """

    def __init__(self, context: EngineContext, commits: Commits) -> None:
        self._context = context
        self._commits = commits
        self._waiting: dict[Partition, Cuts] = {}
        self._bytes = 0
        self.used = False

    @property
    def full(self) -> bool:
        """Whether the source must wait for a commit before it gets more credit."""
        return self._bytes > self._context.budget.bytes_max // _BUDGET_SHARE

    @property
    def since_ms(self) -> int | None:
        """When the oldest batch that waits for the routers was read, or None if none does.

        A table that waits because its plan is full waits for the consumers instead.
        """
        waiting = self._waiting.items()
        return min((cuts.held[0].since_ms for one, cuts in waiting if one.plan_due), default=None)

    def submit(self, partition: Partition, batch: Batch, send: Callable[[], None]) -> None:
        """Plan a batch's cut, and call `send` once the committed plan covers it."""
        cuts = partition.cuts = partition.cuts or Cuts(NO_CUTS)
        if batch.cut is not None:
            self.used = True
            cuts.add(batch.cut)
        if cuts.held or not cuts.covers(batch.cut):
            size = len(batch.frame.body)
            cuts.held.append(Held(batch.cut, size, self._context.now_ms, send))
            self._waiting[partition] = cuts
            self._count(size)
        else:
            send()
        if partition.plan_due:
            self._commits.add(partition)

    def release(self, partition: Partition) -> None:
        """Send the batches that a commit has covered."""
        cuts = self._waiting.get(partition)
        while cuts is not None and cuts.held and cuts.covers(cuts.held[0].cut):
            held = cuts.held.popleft()
            self._count(-held.size)
            if not cuts.held:
                del self._waiting[partition]
            held.send()

    def drop(self, partition: Partition) -> None:
        """Discard the batches of a partition that has another owner."""
        cuts = self._waiting.pop(partition, None)
        if cuts is not None:
            self._count(-sum(held.size for held in cuts.held))
            cuts.held.clear()

    def _count(self, size: int) -> None:
        self._bytes += size
        self._context.budget.bytes += size

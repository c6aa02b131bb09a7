"""Graceful handover of source partitions and stage instances.

A partition leaves a live owner in three steps. It is *revoked*: the owner stops reading and drains
what it has read. It is *released*: all those records are acknowledged and the position is
committed. It is *granted* to a new owner under the next term. No record is therefore reread while
it is still in flight elsewhere, and only this partition pauses.

An instance of another stage is removed in the same way when its sidecar drains or the stage's
parallelism is reduced. Its replacement starts immediately under a new index, while the old instance
accepts no new work and drains. It is then removed, and its upstream stages reroute whatever was
still queued for it.

The wait is bounded. A partition that is not released in time moves anyway, and the new term rejects
late commits of the old owner. A failed owner is not waited for.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Protocol

from conveyor_raft.router.records import (
    InstanceAssignment,
    PartitionOwner,
    ServiceHealth,
    ServiceRecord,
    SidecarRecord,
)
from conveyor_registry.model import Pipeline
from conveyor_registry.model.service_kind import ServiceKind

StageIndex = tuple[str, int]
"""Identifies an instance within its pipeline by stage and index."""


class Registered(Protocol):
    """The registered services and sidecars."""

    @property
    def services(self) -> Mapping[str, ServiceRecord]:
        """All services by id."""
        ...

    @property
    def sidecars(self) -> Mapping[str, SidecarRecord]:
        """All sidecars by id."""
        ...


@dataclass(frozen=True, slots=True)
class HandOver:
    """Determines which partitions and instances must be waited for.

    Attributes:
        registered: The replicated state.
        released: The revoked partitions that their owners have drained, as `(pipeline, stage,
            partition)`.
        overdue_ms: A partition revoked at or before this time is no longer waited for.
        worked_off: The departing instances that have drained or timed out, as `(pipeline, stage,
            index)`.
    """

    registered: Registered
    released: Collection[tuple[str, str, str]]
    overdue_ms: int
    worked_off: Collection[tuple[str, str, int]] = frozenset()

    def holds(self, row: PartitionOwner) -> bool:
        """Return whether the owner must release a partition before it can be reassigned."""
        if not row.owned or not self._lives(row):
            return False
        if row.revoked_ms is None:
            return True
        released = (row.pipeline_id, row.stage, row.partition) in self.released
        return not released and row.revoked_ms > self.overdue_ms

    def works_off(self, row: InstanceAssignment, surplus: Collection[StageIndex]) -> bool:
        """Return whether a departing instance is still draining.

        An instance departs if its sidecar is draining or it is in `surplus`.
        """
        if not self._lives(row):
            return False
        draining = self.registered.sidecars[row.sidecar_id].draining
        if not draining and (row.stage, row.index) not in surplus:
            return False
        return (row.pipeline_id, row.stage, row.index) not in self.worked_off

    def _lives(self, row: PartitionOwner | InstanceAssignment) -> bool:
        """Return whether the same sidecar process is healthy and its service is registered."""
        sidecar = self.registered.sidecars.get(row.sidecar_id)
        return (
            sidecar is not None
            and sidecar.boot_id == row.boot_id
            and sidecar.health is not ServiceHealth.UNHEALTHY
            and (not row.service_id or row.service_id in self.registered.services)
        )


def surplus_of(
    pipeline: Pipeline,
    rows: Iterable[InstanceAssignment],
    sidecars: Mapping[str, SidecarRecord],
) -> frozenset[StageIndex]:
    """Return the instances that exceed their stage's parallelism, highest indexes first.

    Instances on draining sidecars are leaving anyway and are not counted. Sources have no surplus,
    because they release their partitions individually.
    """
    wanted = {
        stage.id: stage.parallelism
        for stage in pipeline.stages
        if stage.parallelism and stage.kind is not ServiceKind.SOURCE
    }
    staying: dict[str, list[int]] = defaultdict(list)
    for row in rows if wanted else ():
        sidecar = sidecars.get(row.sidecar_id)
        if row.stage in wanted and sidecar is not None and not sidecar.draining:
            staying[row.stage].append(row.index)
    return frozenset(
        (stage, index)
        for stage, indexes in staying.items()
        for index in sorted(indexes)[wanted[stage] :]
    )

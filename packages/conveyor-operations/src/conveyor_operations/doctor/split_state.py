"""Find transforms whose instances use separate databases and therefore split their state.

Each instance then counts only the records that it receives. Nothing fails, but totals are wrong.
"""

from __future__ import annotations

from contextlib import suppress

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_operations.checkpoints.stage_states import instances_of
from conveyor_operations.doctor.checks import Finding, Severity
from conveyor_operations.errors import (
    OperationError,
)
from conveyor_operations.overview.cluster import ClusterView


async def split_states(client: RouterAdminClient, view: ClusterView) -> list[Finding]:
    """Return a finding for each transform with split state.

    Instances that are unreachable, or that this user may not query, are ignored.
    """
    services = [
        one.service
        for one in (await client.list("Service")).resources
        if one.service.description.transactional
    ]
    if len(services) < 2:
        return []
    sidecars = {one.name: one.sidecar.endpoint for one in view.sidecars}
    found: dict[str, Finding] = {}
    for status in view.pipelines:
        for stage, instances in instances_of(status, services, sidecars):
            about = f"transform {stage.service_name}"
            if len(instances) < 2 or about in found:
                continue
            databases = set()
            for one in instances:
                with suppress(OperationError, ControlError):
                    if await one.look():
                        databases.add(one.database)
            if len(databases) > 1:
                what = (
                    f"its {len(instances)} instances use {len(databases)} databases, so each has "
                    "only part of the state"
                )
                move = "give all instances the same PostgreSQL database, or run one instance"
                found[about] = Finding(Severity.WARNING, about, what, move)
    return list(found.values())

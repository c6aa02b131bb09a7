"""Finds transforms whose instances remember different things, because each has its own database.

Each of them counts only what comes to it. Nothing fails by that, and sums are wrong.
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
    """Return a finding for each such transform.

    Of instances that cannot be asked now, or not by this user, nothing is known.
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
                    f"its {len(instances)} instances have {len(databases)} databases: each"
                    " remembers only what came to it"
                )
                move = "give all of them one PostgreSQL database, or run one instance"
                found[about] = Finding(Severity.WARNING, about, what, move)
    return list(found.values())

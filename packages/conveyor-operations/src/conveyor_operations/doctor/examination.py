"""Run all health checks against a cluster."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_operations.doctor.checks import Finding, Severity, examined
from conveyor_operations.doctor.split_state import split_states
from conveyor_operations.overview.cluster import look


@dataclass(frozen=True, slots=True)
class DoctorReport:
    """The result of `doctor`.

    Attributes:
        findings: The problems found, errors first.
        routers: The number of routers in the cluster.
        routers_responding: The number of routers that responded.
        sidecars: The number of registered sidecars.
        unchecked: The sidecars that have not yet reported their disk, clock and certificate.
    """

    findings: tuple[Finding, ...]
    routers: int
    routers_responding: int
    sidecars: int
    unchecked: tuple[str, ...]

    @property
    def has_errors(self) -> bool:
        """Whether any finding needs prompt action."""
        return any(one.severity is Severity.ERROR for one in self.findings)


async def examine(client: RouterAdminClient, endpoints: Sequence[str]) -> DoctorReport:
    """Check the whole cluster. An unreachable router is a finding, not an exception."""
    view = await look(client, endpoints, "", "", problems=False)
    findings = examined(view)
    if not view.trouble:
        try:
            findings += await split_states(client, view)
        except ControlError as error:
            problem = f"were not checked for shared state: {error.message}"
            findings.append(Finding(Severity.WARNING, "transforms", problem, "retry"))
    return DoctorReport(
        findings=tuple(findings),
        routers=len(view.members),
        routers_responding=sum(member.answer is not None for member in view.members),
        sidecars=len(view.sidecars),
        unchecked=tuple(one.name for one in view.sidecars if not one.sidecar.HasField("vitals")),
    )

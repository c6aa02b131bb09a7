"""Namespace checks for requests that identify a resource only by ID.

`conveyor_grpc.identity.access` sees only the request. Sidecar and service IDs are unique across
namespaces, and only the replicated state knows which namespace they belong to.

A namespaced caller gets the same response for another namespace's resource as for one that does not
exist.
"""

from __future__ import annotations

from conveyor_grpc.errors import DeniedError
from conveyor_grpc.identity.callers import caller
from conveyor_grpc.identity.principals import Role
from conveyor_raft.router import ServiceRecord
from conveyor_router.control_plane import ControlPlane


def sees(namespace: str) -> bool:
    """Return whether the caller may see a namespace."""
    who = caller()
    return who is None or who.namespace in {"", namespace}


def may_change(service: ServiceRecord) -> bool:
    """Return whether the caller may change a service. No sidecar may change another's."""
    who = caller()
    foreign = who is not None and who.role is Role.SIDECAR and service.sidecar_id != who.name
    return sees(service.namespace) and not (service.sidecar_id and foreign)


async def require_sidecar(plane: ControlPlane, sidecar_id: str) -> None:
    """Check that a sidecar is in the caller's namespace. An unregistered one may name itself.

    Raises:
        DeniedError: The sidecar is in another namespace or does not exist.
    """
    who = caller()
    if who is None or not who.namespace:
        return
    record = (await plane.node.state()).sidecars.get(sidecar_id)
    if not (who.role is Role.SIDECAR if record is None else sees(record.namespace)):
        raise DeniedError(f"{who} has no access to sidecar {sidecar_id!r:.80}")

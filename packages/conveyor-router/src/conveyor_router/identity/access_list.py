"""Which identities have access and which are revoked, derived from what the routers know."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire import identity_pb2 as wire
from conveyor_raft.router import RevokedIdentity, RouterState
from conveyor_router.identity.known_certificates import Validity

_NAMESAKES_SHOWN = 5


@dataclass(frozen=True, slots=True)
class Access:
    """The status of one identity."""

    principal: Principal
    expires_ms: int = 0
    """When its last known certificate expires; 0 if none is known."""
    revocation: RevokedIdentity | None = None
    """None while it has access."""

    def message(self) -> wire.Access:
        """Return the protobuf message."""
        who = self.principal
        message = wire.Access(role=who.role.value, name=who.name, namespace=who.namespace)
        if self.expires_ms:
            message.expires.FromMilliseconds(self.expires_ms)
        if self.revocation is not None:
            message.revoked.FromMilliseconds(self.revocation.issued_before_ms)
            message.reason = self.revocation.reason
        return message


def access_list(
    state: RouterState, certificates: Mapping[str, Validity], members: Collection[int], now_ms: int
) -> dict[Principal, Access]:
    """Return every identity that has a certificate, is registered, is a member or is revoked."""
    revoked = {path: one for path, one in state.revoked.items() if one.until_ms > now_ms}
    # A revocation deregisters a sidecar, so a registered one has a newer certificate.
    valid = {
        f"/ns/{one.namespace}/sidecar/{one.sidecar_id}": Validity(one.registered_ms, 0)
        for one in state.sidecars.values()
    } | dict(certificates)
    found = {}
    for path in sorted({*valid, *revoked}):
        if (principal := Principal.of_path(path)) is None:
            continue
        validity = valid.get(path, Validity(0, 0))
        applying = [
            revoked[one]
            for one in principal.revoked_with
            if one in revoked and validity.from_ms < revoked[one].issued_before_ms
        ]
        latest = max(applying, key=lambda one: one.issued_before_ms, default=None)
        expires_ms = 0 if principal.role is Role.ROUTER else validity.until_ms
        found[principal] = Access(principal, expires_ms, latest)
    for node_id in members:  # A member is never rejected.
        router = Principal(Role.ROUTER, str(node_id))
        found[router] = Access(router)
    return found


def namesakes(principal: Principal, known: Mapping[Principal, Access]) -> list[Principal]:
    """Return the other identities of this name that have access, in any role and namespace."""
    return [
        other
        for other, access in known.items()
        if other.name == principal.name and other != principal and access.revocation is None
    ]


def nothing_to_revoke(principal: Principal, known: Mapping[Principal, Access]) -> str:
    """Return why revoking an identity is most likely a mistake; empty if it is not.

    Repeating a revocation is no mistake, unless another identity of that name still has access.
    """
    access, others = known.get(principal), namesakes(principal, known)
    if access is not None and (access.revocation is None or not others):
        return ""
    why = (
        f"{principal} is not known to the routers"
        if access is None
        else f"{principal} is already revoked"
    )
    if not others:
        return why
    return f"{why}, but this name has access as {', '.join(map(str, others[:_NAMESAKES_SHOWN]))}"

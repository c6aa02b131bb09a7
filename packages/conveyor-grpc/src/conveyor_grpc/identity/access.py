"""Who may call what: one table for all servers of Conveyor, and what of a request is the caller's.

What for: a certificate says who somebody is; this says what he may do. Whatever does not stand in
`ALLOWED` is refused, and a test compares the table with every protocol.

Rules kept: a sidecar speaks for itself alone; whoever belongs to a namespace reaches nothing
outside of it, and is refused there in the same words whether it exists or not.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any

from google.protobuf.message import Message

from conveyor_grpc.errors import DeniedError
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_registry.model import APPLY_DOCUMENTS_MAX

_ANY = frozenset(Role)
_READERS = frozenset({Role.READER, Role.OPERATOR})
_OPERATORS = frozenset({Role.OPERATOR})
_SIDECARS = frozenset({Role.SIDECAR})
_ROUTERS = frozenset({Role.ROUTER})
_MEMBERS = frozenset({Role.ROUTER, Role.SIDECAR, Role.OPERATOR, Role.READER})

_SERVICES: Mapping[str, Mapping[str, frozenset[Role]]] = {
    "conveyor.control.v1.RouterAdmin": {
        "Apply": _OPERATORS,
        "Delete": _OPERATORS,
        "Seek": _OPERATORS,
        "ResetState": _OPERATORS,
        "ReportCheckpoints": _OPERATORS,
        "List": _READERS | _ROUTERS,
        "Get": _READERS,
        "ClusterStatus": _READERS | _ROUTERS,
        "PipelineStatus": _READERS | _ROUTERS,
        "Audit": _READERS,
        "WatchEvents": _READERS,
    },
    "conveyor.control.v1.SidecarService": {
        "DescribeLinks": _SIDECARS,
        "RegisterSidecar": _SIDECARS,
        "Heartbeat": _SIDECARS,
        "WatchTable": _SIDECARS,
        "DrainSidecar": _SIDECARS | _OPERATORS,
        "DeregisterSidecar": _SIDECARS,  # operators have Revoke, which ends its access, too
        "QuarantineRecords": _SIDECARS,
        "ReleaseRecords": _SIDECARS | _OPERATORS,
        "RelayRegistrations": _ROUTERS,
        "RelayHeartbeats": _ROUTERS,
    },
    "conveyor.control.v1.CheckpointService": {
        "CommitPositions": _SIDECARS,
        "GetPositions": _SIDECARS | _READERS,
    },
    "conveyor.control.v1.RegistryService": {
        "Register": _SIDECARS | _OPERATORS,
        "Deregister": _SIDECARS | _OPERATORS,
        "Heartbeat": _SIDECARS | _OPERATORS,
        "ListServices": _MEMBERS,
        "JoinGroup": _SIDECARS | _OPERATORS,
        "LeaveGroup": _SIDECARS | _OPERATORS,
        "HeartbeatGroup": _SIDECARS | _OPERATORS,
        "GetGroup": _MEMBERS,
    },
    "conveyor.control.v1.IdentityService": {
        "Join": frozenset({Role.NEWCOMER}),
        "Renew": _MEMBERS,
        "CreateToken": _OPERATORS,
        "ListTokens": _OPERATORS,
        "DeleteToken": _OPERATORS,
        "Revoke": _OPERATORS,
        "ListAccess": _OPERATORS,
        "ReportCertificates": _ROUTERS,
    },
    "conveyor.control.v1.DeadLetters": {
        "ListGroups": _READERS,
        "Read": _READERS,
        "Drop": _OPERATORS,
        "Redrive": _OPERATORS,
        "Redeliver": _SIDECARS,
    },
    "conveyor.control.v1.Accounts": {"ReadAccounts": _READERS},
    "conveyor.control.v1.Taps": {"Tap": _READERS},
    "conveyor.control.v1.Settings": {"ListSettings": _READERS, "ChangeSettings": _OPERATORS},
    "conveyor.service.v1.DataPlane": {"Lanes": _SIDECARS, "Greet": _SIDECARS},
    "conveyor.service.v1.StageState": {
        "ReadState": _OPERATORS,
        "WriteState": _OPERATORS,
        "MarkState": _OPERATORS,
        "PurgeState": _OPERATORS,
    },
    "conveyor.service.v1.Ingress": {"Push": _SIDECARS | _OPERATORS},
    "grpc.health.v1.Health": {"Check": _ANY, "Watch": _ANY, "List": _ANY},
    "grpc.reflection.v1alpha.ServerReflection": {"ServerReflectionInfo": _READERS},
}

ALLOWED: Mapping[str, frozenset[Role]] = {
    f"/{service}/{method}": roles
    for service, methods in _SERVICES.items()
    for method, roles in methods.items()
}
"""Roles by a method's full name."""

_OF_ITSELF = "/conveyor.control.v1.Settings/"
_OF_ALL = frozenset(
    {
        "ListRequest",
        "WatchEventsRequest",
        "CreateTokenRequest",
        "RevokeRequest",
        "ListAccessRequest",
    }
)
"""Requests that mean every namespace if they name none; elsewhere that is `default`."""
_FOUND_ANYWHERE = frozenset({"Service", "Sidecar"})
"""Kinds of which `Get` finds one in every namespace if it names none."""
_DEFAULT_NAMESPACE = "default"
_KIND_OF_NAMESPACES = "Namespace"
_OF_NAMESPACES = "*"
"""What documents belong to that say how much a namespace may have: nobody's own."""


def check_method(caller: Principal, method: str) -> None:
    """Raise unless somebody may call a method at all.

    Raises:
        DeniedError: saying who may.
    """
    roles = ALLOWED.get(method, frozenset())
    if caller.role not in roles:
        others = ", ".join(sorted(roles)) or "nobody"
        raise DeniedError(f"{caller} may not call {method.rpartition('/')[2]}; allowed: {others}")


def check_process(caller: Principal, method: str, process: Principal) -> None:
    """Raise if a method is about the process that is asked, and that serves others, too.

    Raises:
        DeniedError: a router's settings concern every namespace.
    """
    if method.startswith(_OF_ITSELF) and caller.namespace and not process.namespace:
        raise DeniedError(
            f"{caller} has no access to the settings of a router; allowed: operator of the whole"
            " cluster"
        )


def check_request(caller: Principal, request: object) -> None:
    """Raise if a request is about somebody else; have one about all mean the caller's namespace.

    Raises:
        DeniedError: naming what is not the caller's.
    """
    if not isinstance(request, Message):
        return
    if caller.role is Role.SIDECAR:
        own = getattr(request, "sidecar_id", caller.name)
        if own != caller.name:
            raise DeniedError(f"{caller} may not speak for sidecar {own!r:.80}")
    if not caller.namespace:
        return
    if type(request).__name__ == "SidecarHeartbeatRequest":
        _keep_own_counts(request, f"{caller.namespace}/")
    if _means_all(request):
        request.namespace = caller.namespace  # type: ignore[attr-defined]
    for namespace in _namespaces_in(request):
        if namespace == _OF_NAMESPACES:
            raise DeniedError(
                f"{caller} may not change what a namespace may have; allowed: operator of the whole"
                " cluster"
            )
        if namespace != caller.namespace:
            raise DeniedError(f"{caller} has no access to the namespace {namespace!r:.80}")


def _keep_own_counts(request: Any, own: str) -> None:
    """Leave out what a heartbeat counts of other namespaces' pipelines.

    A sidecar that had another namespace in an earlier life may still have dead letters of it.
    """
    for counts in (request.stages, request.edges, request.dead_letters):
        kept = [one for one in counts if one.pipeline.startswith(own)]
        if len(kept) < len(counts):
            del counts[:]
            counts.extend(kept)


def _means_all(request: Any) -> bool:
    name = type(request).__name__
    if name == "GetRequest" and request.kind in _FOUND_ANYWHERE:
        return not request.namespace
    return name in _OF_ALL and not request.namespace


def _namespaces_in(request: Any) -> Iterator[str]:
    """Find every namespace that a request names, or means by naming none."""
    fields, kind = request.DESCRIPTOR.fields_by_name, type(request).__name__
    if kind == "GetRequest" and request.kind == _KIND_OF_NAMESPACES:
        yield request.name  # found by it, whatever else the request says
        return
    if kind == "DeleteRequest" and request.kind == _KIND_OF_NAMESPACES:
        yield _OF_NAMESPACES
    if "namespace" in fields:
        yield request.namespace or _DEFAULT_NAMESPACE
    elif "group_id" in fields:  # consumer groups are all there
        yield _DEFAULT_NAMESPACE
    if "pipeline" in fields:
        yield request.pipeline.partition("/")[0]
    if "selection" in fields:
        yield from _namespaces_in(request.selection)
    if "commits" in fields:
        for commit in request.commits:
            yield from _namespaces_in(commit)
    if "documents" in fields and len(request.documents) <= APPLY_DOCUMENTS_MAX:
        yield from map(_namespace_of, request.documents)  # nobody looks at more than these


def _namespace_of(document: bytes) -> str:
    """Return the namespace of a document; whoever reads it later refuses what is none."""
    try:
        data = json.loads(document)
    except (ValueError, RecursionError):
        return _DEFAULT_NAMESPACE
    if not isinstance(data, dict):
        return _DEFAULT_NAMESPACE
    if data.get("kind") == _KIND_OF_NAMESPACES:
        return _OF_NAMESPACES
    metadata = data.get("metadata")
    namespace = metadata.get("namespace") if isinstance(metadata, dict) else None
    return str(namespace or _DEFAULT_NAMESPACE)

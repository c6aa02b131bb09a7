"""Authorization: the roles that may call each method, and namespace checks on requests.

One table covers all Conveyor servers. A method that is not in `ALLOWED` is denied, and a test
compares the table with the protocol files.

A sidecar may act only for itself. A caller that belongs to a namespace cannot access any other
namespace, and gets the same error whether or not the resource exists.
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
        "DeregisterSidecar": _SIDECARS,  # Operators use Revoke, which also ends its access.
        "QuarantineRecords": _SIDECARS,
        "ReleaseRecords": _SIDECARS | _OPERATORS,
        "RelayRegistrations": _ROUTERS,
        "RelayHeartbeats": _ROUTERS,
    },
    "conveyor.control.v1.RateLimits": {"LeaseShares": _SIDECARS},
    "conveyor.control.v1.History": {"CopyHistory": _ROUTERS},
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
        "WatchServices": _MEMBERS,
    },
    "conveyor.control.v1.ConsumerGroups": {
        "JoinGroup": _SIDECARS | _OPERATORS,
        "HeartbeatGroup": _SIDECARS | _OPERATORS,
        "LeaveGroup": _SIDECARS | _OPERATORS,
        "CommitOffsets": _SIDECARS | _OPERATORS,
        "DescribeGroup": _MEMBERS,
        "ResetOffsets": _OPERATORS,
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
        "Edit": _OPERATORS,
        "Drop": _OPERATORS,
        "Redrive": _OPERATORS,
        "Redeliver": _SIDECARS,
    },
    "conveyor.control.v1.Accounts": {"ReadAccounts": _READERS, "TraceRecord": _READERS},
    "conveyor.control.v1.StageLogs": {"ReadLogs": _READERS},
    "conveyor.control.v1.ShadowDirectory": {"FindShadow": _SIDECARS | _READERS},
    "conveyor.control.v1.Shadows": {"CallShadow": _SIDECARS, "ReadComparison": _READERS},
    "conveyor.control.v1.Taps": {"Tap": _READERS},
    "conveyor.control.v1.ConnectorChecks": {"Check": _OPERATORS},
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
"""The allowed roles, by full method name."""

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
"""Requests in which an empty namespace means all namespaces instead of `default`."""
_FOUND_ANYWHERE = frozenset({"Service", "Sidecar"})
"""Kinds that `Get` searches in all namespaces if the request names none."""
_DEFAULT_NAMESPACE = "default"
_KIND_OF_NAMESPACES = "Namespace"
_OF_NAMESPACES = "*"
"""The pseudo-namespace of Namespace documents, which no namespaced caller may change."""


def check_method(caller: Principal, method: str) -> None:
    """Check that the caller's role may call a method.

    Raises:
        DeniedError: It may not. The message lists the allowed roles.
    """
    roles = ALLOWED.get(method, frozenset())
    if caller.role not in roles:
        others = ", ".join(sorted(roles)) or "none"
        raise DeniedError(f"{caller} may not call {method.rpartition('/')[2]}; allowed: {others}")


def check_process(caller: Principal, method: str, process: Principal) -> None:
    """Check that a namespaced caller does not access the settings of a cluster-wide process.

    Raises:
        DeniedError: The process is a router, whose settings affect every namespace.
    """
    if method.startswith(_OF_ITSELF) and caller.namespace and not process.namespace:
        raise DeniedError(
            f"{caller} has no access to the settings of a router; allowed: cluster-wide operator"
        )


def check_request(caller: Principal, request: object) -> None:
    """Check that a request stays within the caller's scope.

    A request for all namespaces is narrowed in place to the caller's namespace.

    Raises:
        DeniedError: The request names another sidecar or namespace.
    """
    if not isinstance(request, Message):
        return
    if caller.role is Role.SIDECAR:
        own = getattr(request, "sidecar_id", caller.name)
        if own != caller.name:
            raise DeniedError(f"{caller} may not act on behalf of sidecar {own!r:.80}")
    if not caller.namespace:
        return
    if type(request).__name__ == "SidecarHeartbeatRequest":
        _keep_own_counts(request, f"{caller.namespace}/")
    if _means_all(request):
        request.namespace = caller.namespace  # type: ignore[attr-defined]
    for namespace in _namespaces_in(request):
        if namespace == _OF_NAMESPACES:
            raise DeniedError(
                f"{caller} may not change namespace quotas; allowed: cluster-wide operator"
            )
        if namespace != caller.namespace:
            raise DeniedError(f"{caller} has no access to the namespace {namespace!r:.80}")


def _keep_own_counts(request: Any, own: str) -> None:
    """Remove the counters of other namespaces' pipelines from a heartbeat.

    A sidecar that used to run in another namespace may still hold dead letters from it.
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
    """Yield every namespace that a request names or defaults to."""
    fields, kind = request.DESCRIPTOR.fields_by_name, type(request).__name__
    if kind == "GetRequest" and request.kind == _KIND_OF_NAMESPACES:
        yield request.name  # The lookup uses only the name.
        return
    if kind == "DeleteRequest" and request.kind == _KIND_OF_NAMESPACES:
        yield _OF_NAMESPACES
    if "namespace" in fields:
        yield request.namespace or _DEFAULT_NAMESPACE
    elif "group_id" in fields:  # RegistryService reaches only the default namespace's groups.
        yield _DEFAULT_NAMESPACE
    if "namespace_filter" in fields and request.namespace_filter:
        yield request.namespace_filter
    if "pipeline" in fields:
        yield request.pipeline.partition("/")[0]
    if "selection" in fields:
        yield from _namespaces_in(request.selection)
    if "commits" in fields:
        for commit in request.commits:
            yield from _namespaces_in(commit)
    if "documents" in fields and len(request.documents) <= APPLY_DOCUMENTS_MAX:
        yield from map(_namespace_of, request.documents)  # Larger requests are rejected later.


def _namespace_of(document: bytes) -> str:
    """Return a document's namespace. Malformed documents are rejected later."""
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

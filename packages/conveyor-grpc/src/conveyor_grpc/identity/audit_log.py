"""The audit log: who changed what, from which address, and with what result.

Each mutating call by a user produces one line, written by `conveyor_raft.observability.audit_log`,
which also audits the Raft port. Calls that sidecars and routers make for themselves are not
audited.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_raft.observability import audit_log
from conveyor_registry.model import DEFAULT_NAMESPACE, DocumentKey


def _documents(request: Any) -> str:
    words = ""
    for document in request.documents:
        words += (", " if words else "") + _document(document)
        if len(words) > audit_log.WHAT_MAX:
            break
    return words


def _document(document: bytes) -> str:
    try:
        found = json.loads(document)
        metadata = found["metadata"]
        return _key(found["kind"], metadata.get("namespace"), metadata["name"])
    except (ValueError, RecursionError, KeyError, TypeError, AttributeError):
        return "an invalid document"


def _named(request: Any) -> str:
    return _key(getattr(request, "kind", "Pipeline"), request.namespace, request.name)


def _key(kind: str, namespace: str | None, name: str) -> str:
    return str(DocumentKey(kind, namespace or DEFAULT_NAMESPACE, name))


def _letters(request: Any) -> str:
    return f"dead letters of {request.selection.pipeline}"


def _settings(request: Any) -> str:
    return ", ".join(f"{key}={value}" for key, value in sorted(request.values.items()))


_CHANGES: Mapping[str, tuple[str, Callable[[Any], str]]] = {
    "Apply": ("apply", _documents),
    "Delete": ("delete", _named),
    "Seek": ("seek", _named),
    "ResetState": ("reset state of", _named),
    "ResetOffsets": ("reset offsets of", lambda one: _key("Group", one.namespace, one.group_id)),
    "DrainSidecar": ("drain", lambda one: f"sidecar {one.sidecar_id}"),
    "ReleaseRecords": ("release records of", lambda one: f"{one.pipeline}"),
    "ChangeSettings": ("set", _settings),
    "Drop": ("drop", _letters),
    "Redrive": ("redrive", _letters),
    "Join": ("join as", lambda one: one.name),
    "CreateToken": ("create a token for", lambda one: f"{one.uses or 1} {one.role}"),
    "DeleteToken": ("delete", lambda one: f"token {one.token_id}"),
    "WriteState": ("restore", lambda one: f"the state of {one.pipeline}/{one.stage}"),
    "PurgeState": ("purge", lambda one: f"the data of {one.pipeline} in {one.service}"),
    "Revoke": ("revoke", lambda one: f"{one.role} {one.name}"),
}
"""By method: the verb for the log line, and a function that describes the call's target."""


def _changes_nothing(request: Any) -> bool:
    """Return whether a request is a dry run, or only stages data for a later request."""
    if type(request).__name__ == "WriteStateRequest":
        return not request.HasField("total")
    return getattr(request, "dry_run", False)


@contextmanager
def audited(caller: Principal, address: str, method: str, request: Any) -> Iterator[None]:
    """Write an audit line when the call ends, if it is a mutating call by a user."""
    name = method.rpartition("/")[2]
    change = _CHANGES.get(name)
    if change is None or caller.role in {Role.SIDECAR, Role.ROUTER} or _changes_nothing(request):
        yield
        return
    verb, words = change
    with recorded(str(caller), address, name, verb, words(request)):
        yield


def recorded(
    who: str, address: str, method: str, verb: str, what: str
) -> AbstractContextManager[None]:
    """Write an audit line with the outcome of an action when the context exits."""
    return audit_log.recorded(who, address, method, verb, what, outcome_of=_outcome)


def _outcome(error: BaseException) -> str:
    return error.code if isinstance(error, ControlError) else audit_log.kind_of(error)

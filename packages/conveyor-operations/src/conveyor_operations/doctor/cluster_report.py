"""Collect the contents of `conveyor report`: the cluster's status, without secrets.

The report omits records and all `config` values, which may contain passwords. References to secrets
are kept, because they only name the secret. Error messages are kept because they are the point of a
report. They may quote data, so users are asked to review the report before sharing it.
"""

from __future__ import annotations

import json
import platform
import time
from collections.abc import Iterator, Sequence
from importlib.metadata import distributions
from typing import Any

from google.protobuf.json_format import MessageToDict

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire.admin_pb2 import Resource
from conveyor_operations.doctor.checks import examined
from conveyor_operations.overview.cluster import ClusterView, look
from conveyor_operations.overview.figures import counted
from conveyor_operations.overview.why import explain, with_disks

EXPLAINED_MAX = 20
LISTED = ("Pipeline", "Sidecar", "Service", "Group", "Namespace")
HIDDEN = "(left out)"
_FINE = frozenset({"Completed", "Stopped"})

Files = dict[str, str]
"""File contents by file name."""


async def gather(client: RouterAdminClient, endpoints: Sequence[str]) -> Files:
    """Return the files of a report. Data that is unavailable is noted in the report.

    Raises:
        ControlError: No router responds.
    """
    view = await look(client, endpoints, "", "", problems=True)
    resources: dict[str, Any] = {}
    for kind in LISTED:
        try:
            found = (await client.list(kind)).resources
            resources[kind] = [resource_data(one) for one in found]
        except ControlError as error:
            resources[kind] = f"unavailable: {error.message}"
    return {
        "summary.txt": "\n".join([*_about(view), *_explained(view), ""]),
        "routers.json": _text([_router(member) for member in view.members]),
        "pipelines.json": _text([hidden(MessageToDict(one)) for one in view.pipelines]),
        "resources.json": _text(resources),
    }


def resource_data(resource: Resource) -> dict[str, Any]:
    """Return a resource with its document parsed and all `config` values redacted."""
    data: dict[str, Any] = MessageToDict(resource)
    if resource.document:
        data["document"] = json.loads(resource.document)
    shown: dict[str, Any] = hidden(data)
    return shown


def hidden(value: Any) -> Any:
    """Redact the values of every `config` mapping, at any depth."""
    if isinstance(value, list):
        return [hidden(one) for one in value]
    if not isinstance(value, dict):
        return value
    return {
        name: {key: _reference(one) for key, one in part.items()}
        if name == "config" and isinstance(part, dict)
        else hidden(part)
        for name, part in value.items()
    }


def _reference(value: object) -> object:
    """Keep a value that is only a reference to a secret, and redact any other."""
    is_one = isinstance(value, str) and value.startswith("${") and value.find("}") == len(value) - 1
    return value if is_one else HIDDEN


def _about(view: ClusterView) -> Iterator[str]:
    yield f"Conveyor, {time.strftime('%Y-%m-%d %H:%M:%S %z')}"
    yield f"client: Python {platform.python_version()} on {platform.platform()}"
    names = {one.name: one.version for one in distributions() if one.name.startswith("conveyor")}
    yield "; ".join(f"{name} {version}" for name, version in sorted(names.items()))
    yield f"{counted(len(view.members), 'router')}, {counted(len(view.sidecars), 'sidecar')}"
    if view.hindrance:
        yield f"the routers cannot commit changes: {view.hindrance}"
    for found in examined(view):
        yield f"{found.severity}: {found.subject}: {found.problem}"


def _explained(view: ClusterView) -> Iterator[str]:
    """Yield the `conveyor why` explanation for pipelines that are not completed or stopped."""
    open_ones = [one for one in view.pipelines if one.summary.phase not in _FINE]
    for status in open_ones[:EXPLAINED_MAX]:
        sentence = with_disks(explain(status), view).sentence
        yield f"pipeline {status.pipeline}: {status.summary.phase}: {sentence}"
    if len(open_ones) > EXPLAINED_MAX:
        yield f"{len(open_ones) - EXPLAINED_MAX} more pipelines are not explained here"


def _router(member: Any) -> dict[str, Any]:
    answer = None if member.answer is None else MessageToDict(member.answer)
    return {"address": member.address, "trouble": member.trouble, "answer": answer}


def _text(data: object) -> str:
    return json.dumps(data, indent=1, ensure_ascii=False, sort_keys=True)

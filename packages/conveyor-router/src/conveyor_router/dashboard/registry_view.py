"""The read-only HTTP view of the registry: services, groups and Prometheus targets.

The leader is asked on the viewer's behalf, so it applies the viewer's role and namespace. Without a
leader a request fails, because Prometheus would take an empty list as the removal of all targets.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from starlette.datastructures import QueryParams

from conveyor_grpc.convert.groups import group_description
from conveyor_grpc.convert.registered_services import registered_service
from conveyor_grpc.errors import InvalidRequestError, NotFoundError
from conveyor_registry import RegisteredService, ServiceHealth
from conveyor_router.dashboard.delegated_client import DelegatedClient

_OF_SERVICES = ("namespace", "name", "label", "healthy")
PARAMETERS = {"services": _OF_SERVICES, "prometheus": _OF_SERVICES, "groups": ("namespace", "name")}


async def registry_view(
    client: DelegatedClient, view: str, query: QueryParams
) -> list[dict[str, Any]]:
    """Return the JSON data of `/registry/VIEW`.

    Raises:
        ControlError: The request is invalid or not permitted, or there is no leader.
    """
    _check(view, query)
    async with client.admin() as admin:
        kind = "Group" if view == "groups" else "Service"
        listed = (await admin.list(kind, namespace=query.get("namespace", ""))).resources
    if view == "groups":
        return [
            {"namespace": one.namespace, **asdict(group_description(one.group))}
            for one in listed
            if query.get("name", "") in ("", one.name)
        ]
    services = _selected([registered_service(one.service) for one in listed], query)
    if view == "services":
        return [_service(one) for one in services]
    # The endpoint of a sidecar's service is local to that sidecar's host.
    return [_target(one) for one in services if one.sidecar_id is None]


def _check(view: str, query: QueryParams) -> None:
    if view not in PARAMETERS:
        raise NotFoundError(f"there is no view {view!r:.80}; use {', '.join(PARAMETERS)}")
    for key, value in query.multi_items():
        if key not in PARAMETERS[view]:
            raise InvalidRequestError(
                f"unknown parameter {key!r:.80}; use {', '.join(PARAMETERS[view])}"
            )
        if key == "label" and "=" not in value:
            raise InvalidRequestError(f"invalid label {value!r:.80}; write label=KEY=VALUE")
        if key != "label" and len(query.getlist(key)) > 1:
            raise InvalidRequestError(f"{key} is given twice; send one request for each value")
        if key == "healthy" and value != "true":
            raise InvalidRequestError("write healthy=true, or omit it to list all instances")


def _selected(services: Sequence[RegisteredService], query: QueryParams) -> list[RegisteredService]:
    labels = [one.split("=", 1) for one in query.getlist("label")]
    return [
        one
        for one in services
        if query.get("name", "") in ("", one.service_name)
        and ("healthy" not in query or one.health is ServiceHealth.HEALTHY)
        and all(one.labels.get(key) == value for key, value in labels)
    ]


def _identity(service: RegisteredService) -> dict[str, str]:
    return {
        "namespace": service.namespace,
        "service_name": service.service_name,
        "service_id": service.service_id,
        "health": service.health.value,
    }


def _service(service: RegisteredService) -> dict[str, Any]:
    return {
        **_identity(service),
        "health_reason": service.health_reason,
        "endpoint": service.endpoint,
        "labels": service.labels,
        "sidecar_id": service.sidecar_id,
        "last_heartbeat": service.last_heartbeat,
    }


def _target(service: RegisteredService) -> dict[str, Any]:
    labels = _identity(service)
    for key, value in sorted(service.labels.items()):
        # One invalid label name would make Prometheus discard the whole response.
        labels["label_" + re.sub(r"[^A-Za-z0-9_]", "_", key)] = value
    return {
        "targets": [service.endpoint],
        "labels": {f"__meta_conveyor_{key}": value for key, value in labels.items()},
    }

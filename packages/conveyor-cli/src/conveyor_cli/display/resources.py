"""Fetch each kind of resource from the routers, and render it as a table row or as data."""

import asyncio
import json
from collections.abc import Sequence
from typing import Any

from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import InvalidRequestError
from conveyor_grpc.wire import admin_pb2, registry_pb2, sidecar_pb2
from conveyor_operations.overview.data import summary_data
from conveyor_operations.overview.figures import Data, age_of, health_word, kind_word
from conveyor_operations.overview.listing import Fetch, chosen, names_of
from conveyor_raft.cli.output import size_of
from conveyor_registry.model import DocumentRefused

CONCURRENT_MAX = 16


def documents(*kinds: str) -> Fetch:
    """Return a fetcher for documents of these kinds, some of which older routers may not know."""

    async def fetch(client: RouterAdminClient, namespace: str, name: str) -> list[Any]:
        answers = await asyncio.gather(
            *(client.list(kind, namespace=namespace) for kind in kinds), return_exceptions=True
        )
        failures = [one for one in answers if isinstance(one, BaseException)]
        for failure in failures:
            if not isinstance(failure, InvalidRequestError) or len(failures) == len(kinds):
                raise failure
        answered = [one for one in answers if not isinstance(one, BaseException)]
        found = [one for answer in answered for one in answer.resources if one.document]
        return chosen(found, name, names_of, kinds[0])

    return fetch


def document_of(resource: admin_pb2.Resource) -> Data:
    """Return a resource's document as it would appear in a manifest.

    A document from a newer release, which this one cannot parse, is returned as stored.
    """
    if not resource.document:
        return {}
    # These imports load pydantic, which is slow.
    from conveyor_config.placeholders import literal  # noqa: PLC0415
    from conveyor_registry.model import parse_document  # noqa: PLC0415

    try:
        data: Data = parse_document(resource.document).plain()
    except DocumentRefused:
        data = json.loads(resource.document)
    written: Data = literal(data)
    return written


def pipeline_row(resource: Any, now: float) -> Sequence[object]:
    """Return the table row for a pipeline."""
    summary = resource.pipeline
    return (
        resource.namespace,
        resource.name,
        summary.phase,
        resource.version,
        age_of(summary.changed_at, now),
        summary.reason if summary.enabled else summary.reason or "disabled",
    )


def pipeline_data(resource: Any) -> Data:
    """Return a pipeline for JSON and YAML output."""
    return {
        "kind": "Pipeline",
        "namespace": resource.namespace,
        "name": resource.name,
        "version": resource.version,
        "digest": resource.digest,
        **summary_data(resource.pipeline),
        "document": document_of(resource),
    }


def service_row(resource: Any, now: float) -> Sequence[object]:
    """Return the table row for a service."""
    service = resource.service
    return (
        resource.namespace,
        service.description.name,
        kind_word(service.description.kind),
        health_word(service.health),
        service.endpoint,
        service.sidecar_id,
        service.service_id,
        age_of(service.last_heartbeat, now),
        service.health_reason,
    )


def sidecar_row(resource: Any, now: float) -> Sequence[object]:
    """Return the table row for a sidecar."""
    sidecar = resource.sidecar
    return (
        resource.namespace,
        sidecar.sidecar_id,
        "Draining" if sidecar.draining else health_word(sidecar.health),
        sidecar.endpoint,
        sidecar.pod_name,
        len(sidecar.service_ids),
        f"{sidecar.load:.0%}" if sidecar.revision_applied or sidecar.load else None,
        table_of(sidecar, now),
        age_of(sidecar.last_heartbeat, now),
        sidecar.health_reason,
    )


def table_of(sidecar: sidecar_pb2.Sidecar, now: float) -> str:
    """Return the revision of a sidecar's routing table, and the age of its last confirmation."""
    if not sidecar.revision_applied:
        return ""
    return f"r{sidecar.revision_applied} {age_of(sidecar.table_confirmed_at, now)}"


def group_row(resource: Any, now: float) -> Sequence[object]:
    """Return the table row for a consumer group."""
    group = resource.group
    return (
        group.group_id
        if resource.namespace in ("", "default")
        else f"{resource.namespace}/{group.group_id}",
        group.service_name,
        group.generation,
        len(group.members),
        len(group.partition_names),
        ", ".join(group.topics),
    )


def group_data(resource: Any) -> Data:
    """Return a consumer group for JSON and YAML output."""
    group: registry_pb2.Group = resource.group
    return {
        "kind": "Group",
        "id": group.group_id,
        "namespace": resource.namespace,
        "service": group.service_name,
        "generation": group.generation,
        "topics": list(group.topics),
        "partitions": list(group.partition_names),
        "offsets": dict(sorted(group.offsets.items())),
        "members": [
            {"id": member.member_id, "partitions": list(member.assigned_partitions)}
            for member in group.members
        ],
    }


def namespace_row(resource: Any, now: float) -> Sequence[object]:
    """Return the table row for a namespace, with its usage and quota for each resource."""
    data = namespace_data(resource)
    quota = data["quota"]
    return (
        resource.name,
        *(
            f"{_shown_amount(thing, used)} of {quota[thing]}"
            if thing in quota
            else _shown_amount(thing, used)
            for thing, used in data["used"].items()
        ),
    )


def _shown_amount(thing: str, amount: int) -> str:
    """Format an amount in the notation of quotas."""
    return size_of(amount).replace(" ", "") if thing == "documents" else str(amount)


def namespace_data(resource: Any) -> Data:
    """Return a namespace for JSON and YAML output."""
    spec = document_of(resource).get("spec") or {}
    return {
        "kind": "Namespace",
        "name": resource.name,
        "used": {
            field.name: getattr(resource.use, field.name)
            for field in resource.use.DESCRIPTOR.fields
        },
        "quota": spec.get("quota") or {},
    }


def document_row(resource: Any, now: float) -> Sequence[object]:
    """Return the table row for a document."""
    return (
        resource.kind,
        resource.namespace,
        resource.name,
        resource.version,
        resource.digest[:12],
    )

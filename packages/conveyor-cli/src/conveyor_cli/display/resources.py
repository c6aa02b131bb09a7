"""Resources as the routers list them: how each kind is fetched, its row in a table, its data."""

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
    """Fetch what was applied of these kinds. Routers of an earlier release may not know each."""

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
    """The applied document of a resource, as it would stand in a file.

    A document of a newer release, which this one cannot read, is shown as it is.
    """
    if not resource.document:
        return {}
    # What brings pydantic.
    from conveyor_config.placeholders import literal  # noqa: PLC0415
    from conveyor_registry.model import parse_document  # noqa: PLC0415

    try:
        data: Data = parse_document(resource.document).plain()
    except DocumentRefused:
        data = json.loads(resource.document)
    written: Data = literal(data)
    return written


def pipeline_row(resource: Any, now: float) -> Sequence[object]:
    """A pipeline's row."""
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
    """A pipeline as data."""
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
    """A service's row."""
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
    """A sidecar's row."""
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
    """The table that a sidecar runs on: its revision, and for how long nobody confirmed it."""
    if not sidecar.revision_applied:
        return ""
    return f"r{sidecar.revision_applied} {age_of(sidecar.table_confirmed_at, now)}"


def group_row(resource: Any, now: float) -> Sequence[object]:
    """A group's row."""
    group = resource.group
    return (
        group.group_id,
        group.service_name,
        group.generation,
        len(group.members),
        len(group.partition_names),
        ", ".join(group.topics),
    )


def group_data(resource: Any) -> Data:
    """A consumer group as data."""
    group: registry_pb2.Group = resource.group
    return {
        "kind": "Group",
        "id": group.group_id,
        "service": group.service_name,
        "generation": group.generation,
        "topics": list(group.topics),
        "partitions": list(group.partition_names),
        "members": [
            {"id": member.member_id, "partitions": list(member.assigned_partitions)}
            for member in group.members
        ],
    }


def namespace_row(resource: Any, now: float) -> Sequence[object]:
    """A namespace's row: of each thing how much there is, and how much there may be."""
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
    """An amount as a quota would say it."""
    return size_of(amount).replace(" ", "") if thing == "documents" else str(amount)


def namespace_data(resource: Any) -> Data:
    """A namespace as data."""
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
    """An applied document's row."""
    return (
        resource.kind,
        resource.namespace,
        resource.name,
        resource.version,
        resource.digest[:12],
    )

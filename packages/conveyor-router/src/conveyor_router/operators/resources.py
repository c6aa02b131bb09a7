"""`List` and `Get`: applied documents, and registered services, sidecars and groups."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from operator import itemgetter

from conveyor_grpc.convert.groups import group_message
from conveyor_grpc.convert.services import service_message, timestamp
from conveyor_grpc.convert.sidecars import sidecar_message
from conveyor_grpc.errors import InvalidRequestError, NotFoundError
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_raft.router import (
    GroupRecord,
    ManifestRecord,
    PipelineRecord,
    RouterState,
    ServiceRecord,
    SidecarRecord,
)
from conveyor_registry import model, parsed_pipeline
from conveyor_registry.core.quotas import Use, uses_of
from conveyor_registry.core.stage_storage import storage_ids_in_use
from conveyor_registry.model.short_pause import holder_of
from conveyor_router.control_plane import ControlPlane

MADE_AT_ONCE = 100
"""The number of resources to build before yielding to the event loop."""

Entry = tuple[str, str, Callable[[], wire.Resource]]
"""A resource's namespace and name, and a function that builds its message."""


def summary_message(record: PipelineRecord) -> wire.PipelineSummary:
    """Return the runtime summary of a pipeline."""
    return wire.PipelineSummary(
        enabled=record.enabled,
        phase=record.phase.value,
        reason="being deleted" if record.deleting and not record.reason else record.reason,
        changed_at=timestamp(record.phase_since_ms),
        incarnation=record.created_ms,
        paused_for=_paused_for(record),
        storage_ids=storage_ids_in_use(record),
        table_stages=record.table_stages,
    )


def _paused_for(record: PipelineRecord) -> str:
    """Return the holder of a pause that ends automatically, or ""."""
    if record.enabled or record.deleting:
        return ""
    try:
        return holder_of(parsed_pipeline(record.manifest).metadata.labels)
    except model.DocumentRefused:
        return ""


def pipeline_resource(record: PipelineRecord) -> wire.Resource:
    """Return the resource message for a pipeline."""
    namespace, _, name = record.pipeline_id.partition("/")
    return wire.Resource(
        kind="Pipeline",
        namespace=namespace,
        name=name,
        version=record.version,
        digest=record.digest,
        document=record.manifest,
        pipeline=summary_message(record),
    )


def _pipelines(state: RouterState, plane: ControlPlane) -> Iterator[Entry]:
    for record in state.pipelines.values():
        namespace, _, name = record.pipeline_id.partition("/")
        yield namespace, name, partial(pipeline_resource, record)


def _document(record: ManifestRecord) -> wire.Resource:
    return wire.Resource(
        kind=record.kind,
        namespace=record.namespace,
        name=record.name,
        version=record.version,
        digest=record.digest,
        document=record.document,
    )


def _documents_of(kind: str) -> Callable[[RouterState, ControlPlane], Iterator[Entry]]:
    def entries(state: RouterState, plane: ControlPlane) -> Iterator[Entry]:
        for record in state.manifests.values():
            if record.kind == kind:
                yield record.namespace, record.name, partial(_document, record)

    return entries


def _services(state: RouterState, plane: ControlPlane) -> Iterator[Entry]:
    for record in state.services.values():
        yield record.namespace, record.service_id, partial(_service, record, plane)


def _service(record: ServiceRecord, plane: ControlPlane) -> wire.Resource:
    return wire.Resource(
        kind="Service",
        namespace=record.namespace,
        name=record.service_id,
        service=service_message(
            record, plane.heard_ms(sidecar_id=record.sidecar_id, service_id=record.service_id)
        ),
    )


def _sidecars(state: RouterState, plane: ControlPlane) -> Iterator[Entry]:
    for record in state.sidecars.values():
        yield record.namespace, record.sidecar_id, partial(_sidecar, record, plane)


def _sidecar(record: SidecarRecord, plane: ControlPlane) -> wire.Resource:
    report = plane.counters.report(record.sidecar_id)
    heard_ms = plane.heard_ms(sidecar_id=record.sidecar_id)
    told = report is not None and report.revision_applied > 0
    message = sidecar_message(
        record,
        last_heartbeat_ms=heard_ms,
        table_confirmed_ms=heard_ms - report.table_age_ms if report and told else 0,
    )
    if report is not None:
        message.revision_applied = report.revision_applied
        message.load = report.load
        message.dead_letters.extend(report.dead_letters)
        report.vitals.add_to(message, plane.now_ms(), plane.wall_ms())
    return wire.Resource(
        kind="Sidecar", namespace=record.namespace, name=record.sidecar_id, sidecar=message
    )


def _groups(state: RouterState, plane: ControlPlane) -> Iterator[Entry]:
    for record in state.groups.values():
        yield record.namespace or model.DEFAULT_NAMESPACE, record.name, partial(_group, record)


def _group(record: GroupRecord) -> wire.Resource:
    return wire.Resource(
        kind="Group",
        namespace=record.namespace or model.DEFAULT_NAMESPACE,
        name=record.name,
        group=group_message(record),
    )


def _namespaces(state: RouterState, plane: ControlPlane) -> Iterator[Entry]:
    """Yield every namespace that has resources or a quota."""
    for name, use in uses_of(state).items():
        document = state.manifests.get(("Namespace", name, name))
        yield name, name, partial(_namespace, name, use, document)


def _namespace(name: str, use: Use, record: ManifestRecord | None) -> wire.Resource:
    resource = wire.Resource(kind="Namespace", namespace=name, name=name)
    if record is not None:
        resource = _document(record)
    resource.use.CopyFrom(wire.NamespaceUse(**use))
    return resource


LISTINGS: dict[str, Callable[[RouterState, ControlPlane], Iterator[Entry]]] = {
    "Pipeline": _pipelines,
    **{kind.value: _documents_of(kind.value) for kind in model.ServiceKind},
    "Namespace": _namespaces,
    "Service": _services,
    "Sidecar": _sidecars,
    "Group": _groups,
}


def _entries(state: RouterState, plane: ControlPlane, kind: str, namespace: str) -> list[Entry]:
    """Return the entries of a kind, in one namespace or in all if it is empty.

    Raises:
        InvalidRequestError: The kind is unknown.
    """
    listing = LISTINGS.get(kind)
    if listing is None:
        close = model.nearest(kind, LISTINGS)
        hint = f"; did you mean {close}?" if close else ""
        raise InvalidRequestError(f"{kind!r} is not one of {', '.join(LISTINGS)}{hint}")
    return [entry for entry in listing(state, plane) if namespace in ("", entry[0])]


async def listed(
    state: RouterState, plane: ControlPlane, kind: str, namespace: str
) -> list[wire.Resource]:
    """Return the sorted resources of a kind, in one namespace or in all if it is empty.

    Raises:
        InvalidRequestError: The kind is unknown.
    """
    entries = sorted(_entries(state, plane, kind, namespace), key=itemgetter(0, 1))
    found = []
    for place in range(0, len(entries), MADE_AT_ONCE):
        found += [make() for _, _, make in entries[place : place + MADE_AT_ONCE]]
        await asyncio.sleep(0)
    return found


def found(
    state: RouterState, plane: ControlPlane, kind: str, namespace: str, name: str
) -> wire.Resource:
    """Return one resource. Without a namespace, services and sidecars are searched in all.

    Raises:
        InvalidRequestError: The kind is unknown.
        NotFoundError: The resource does not exist. The message suggests the most similar name.
    """
    if kind == "Namespace":
        namespace = name
    elif not namespace and kind not in ("Service", "Sidecar"):
        namespace = model.DEFAULT_NAMESPACE
    entries = _entries(state, plane, kind, namespace)
    named = [entry for entry in entries if entry[1] == name]
    if named:
        return min(named, key=itemgetter(0))[2]()
    close = model.nearest(name, [entry[1] for entry in entries])
    place = f" in namespace {namespace}" if namespace and kind != "Namespace" else ""
    hint = f"; did you mean {close!r}?" if close else ""
    raise NotFoundError(f"there is no {kind} {name!r}{place}{hint}")

"""Builds the responses of `ClusterStatus`, `Audit` and `WatchEvents`."""

from __future__ import annotations

from itertools import islice

from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_grpc.convert.services import timestamp
from conveyor_grpc.errors import NotFoundError
from conveyor_grpc.vitals import own_vitals
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_raft.router import Change, PipelineRecord, RouterState, Table, levels
from conveyor_registry import model, parsed_pipeline
from conveyor_router.control_plane import ControlPlane
from conveyor_router.identity.visibility import sees

EVENT_KINDS: dict[Table, str] = {
    Table.SERVICES: "Service",
    Table.SIDECARS: "Sidecar",
    Table.PIPELINES: "Pipeline",
    Table.INSTANCES: "Instance",
    Table.PARTITIONS: "Partition",
    Table.GROUPS: "Group",
}
"""The event kind for each table. Documents use their own kind, and other tables have no events."""


LOOKED_AT_PER_EVENT = 20
"""The number of changes scanned per requested event. Most concern instances and partitions."""


def cluster_status(
    plane: ControlPlane, state: RouterState, request: wire.ClusterStatusRequest
) -> wire.ClusterStatusResponse:
    """Return this router's view of the cluster."""
    node, status = plane.node, plane.node.status()
    leader, options = node.leader_member, plane.options
    vitals = own_vitals(options.data_dir, options.credentials, {})
    own = vitals.certificate if vitals.HasField("certificate") else None
    return wire.ClusterStatusResponse(
        node_id=node.node_id,
        role=status.role.value,
        term=status.term,
        leader_id=status.leader_id or 0,
        leader_address=leader.client_address if leader is not None else "",
        last_log_index=status.last_index,
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        snapshot_index=status.snapshot_index,
        revision=state.revision,
        cluster_id=status.cluster_id,
        version=plane.options.version,
        disk_obstacle=status.disk_obstacle,
        flush_ms=status.statistics.get("flush_ms", 0),
        suspicion=status.suspicion,
        members=[
            wire.Member(
                node_id=member.node_id,
                raft_address=member.raft_address,
                client_address=member.client_address,
                leader=member.node_id == status.leader_id,
            )
            for member in status.members
        ],
        sidecars=len(state.sidecars),
        services=len(state.services),
        pipelines=len(state.pipelines),
        held_expiries=[
            wire.HeldExpiry(
                sidecar_id=held.sidecar_id, silent_ms=held.silent_ms, reason=held.reason
            )
            for held in plane.liveness.held
            if _sees(state, held.sidecar_id)
        ],
        told_tables=[
            wire.ToldTable(sidecar_id=sidecar_id, revision=revision, at=timestamp(at_ms))
            for sidecar_id, (revision, at_ms) in plane.told_tables.items()
            if not request.brief and sidecar_id in state.sidecars and _sees(state, sidecar_id)
        ],
        command_level=levels.NEWEST,
        clock=timestamp(plane.wall_ms()),
        certificate_begins=None if own is None else Timestamp(seconds=own.begins_s),
        certificate_expires=None if own is None else Timestamp(seconds=own.ends_s),
        authority=vitals.authority if vitals.HasField("authority") else None,
        network_trusted=plane.options.open_links,
        dashboard_address=plane.options.dashboard_address,
        dashboard_url=plane.options.dashboard_url,
        disk_free_bytes=vitals.disk_free_bytes,
        disk_bytes=vitals.disk_bytes,
        settings=plane.reported_settings if sees("") else None,
    )


def _sees(state: RouterState, sidecar_id: str) -> bool:
    record = state.sidecars.get(sidecar_id)
    return sees("" if record is None else record.namespace)


def audit(
    plane: ControlPlane, state: RouterState, request: wire.AuditRequest
) -> wire.AuditResponse:
    """Return the audit history of a pipeline's edges.

    Raises:
        NotFoundError: The pipeline does not exist.
    """
    record = pipeline_record(state, request.namespace, request.name)
    pipeline_id = record.pipeline_id
    pipeline = parsed_pipeline(record.manifest)
    now_ms = plane.wall_ms()
    from_ms = plane.audit.since_ms
    if request.HasField("since"):
        from_ms = max(from_ms, now_ms - request.since.ToMilliseconds())
    answer = wire.AuditResponse(
        pipeline=pipeline_id,
        begin=timestamp(from_ms),
        end=timestamp(now_ms),
        spans=audit_spans(plane, pipeline_id, pipeline, from_ms),
    )
    reported = {span.edge for span in answer.spans}
    if state.instances_of(pipeline_id):  # It is running, so missing reports mean unverified.
        answer.spans.extend(
            wire.AuditSpan(
                edge=edge.id,
                verdict=wire.AUDIT_VERDICT_UNVERIFIED,
                begin=answer.begin,
                end=answer.end,
                reason="no sidecar has reported on this edge yet",
            )
            for edge in pipeline.edges
            if edge.id not in reported
        )
    return answer


def audit_spans(
    plane: ControlPlane, pipeline_id: str, pipeline: model.Pipeline, since_ms: int
) -> list[wire.AuditSpan]:
    """Return the audit spans of a pipeline's stages and edges since `since_ms`."""
    silence_ms = plane.options.sidecar_lease_ms
    return [
        wire.AuditSpan(
            edge=edge,
            verdict=wire.AuditVerdict.ValueType(span.verdict),
            begin=timestamp(span.from_ms),
            end=timestamp(span.to_ms),
            sent=span.sent,
            confirmed=span.confirmed,
            returned=span.returned,
            given_up=span.given_up,
            missing=span.missing,
            surplus=span.surplus,
            reason=span.reason,
        )
        for edge in _places(pipeline)
        for span in plane.audit.spans(pipeline_id, edge, since_ms, plane.wall_ms(), silence_ms)
    ]


def _places(pipeline: model.Pipeline) -> list[str]:
    """Return the stages and edges that have accounts, in topological order."""
    found: list[str] = []
    for stage in model.Graph.of(pipeline).order():
        if pipeline.stage(stage).kind is not model.ServiceKind.SOURCE:
            found.append(stage)
        found += [edge.id for edge in pipeline.edges if edge.from_stage == stage]
    return found


def pipeline_record(state: RouterState, namespace: str, name: str) -> PipelineRecord:
    """Return a pipeline by namespace and name. An empty namespace means `default`.

    Raises:
        NotFoundError: It does not exist. The message suggests the most similar name.
    """
    pipeline_id = f"{namespace or model.DEFAULT_NAMESPACE}/{name}"
    record = state.pipelines.get(pipeline_id)
    if record is None:
        known = [one for one in state.pipelines if sees(one.partition("/")[0])]
        close = model.nearest(pipeline_id, known)
        hint = f"; did you mean {close!r}?" if close else ""
        raise NotFoundError(f"there is no pipeline {pipeline_id!r}{hint}")
    return record


def newest_events(state: RouterState, namespace: str, count: int) -> list[wire.Event]:
    """Return the latest events of a namespace (all if empty), newest first.

    Partition and instance events are omitted; `conveyor get assignments` shows those.
    """
    request = wire.WatchEventsRequest(namespace=namespace)
    events = map(event_of, state.newest_changes(count * LOOKED_AT_PER_EVENT))
    told = (
        event
        for event in events
        if event is not None and event.kind not in {"Instance", "Partition"}
        if concerns(event, request)
    )
    return list(islice(told, count))


def event_of(change: Change) -> wire.Event | None:
    """Return the event for a change, or None if the change has no event."""
    parts = (change.key,) if isinstance(change.key, str) else tuple(map(str, change.key))
    if change.table is Table.MANIFESTS:
        return _event(change, parts[0], "/".join(parts[1:]))
    kind = EVENT_KINDS.get(change.table)
    return None if kind is None else _event(change, kind, "/".join(parts))


def _event(change: Change, kind: str, name: str) -> wire.Event:
    kind_of_event = wire.EVENT_TYPE_UPDATED
    if change.dropped:
        kind_of_event = wire.EVENT_TYPE_DELETED
    elif change.created:
        kind_of_event = wire.EVENT_TYPE_CREATED
    return wire.Event(
        revision=change.revision,
        at=timestamp(change.timestamp_ms),
        kind=kind,
        name=name,
        type=kind_of_event,
        reason=change.reason,
    )


def concerns(event: wire.Event, request: wire.WatchEventsRequest) -> bool:
    """Return whether an event matches a watch request."""
    if request.kind and event.kind != request.kind:
        return False
    if not request.namespace and not request.name:
        return True
    namespace, _, name = event.name.partition("/")
    return request.namespace in ("", namespace) and request.name in ("", name, event.name)

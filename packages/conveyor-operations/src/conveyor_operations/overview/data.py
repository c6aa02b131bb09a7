"""Convert cluster status into plain data for JSON and YAML output. The keys are stable."""

from typing import Any

from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire import sidecar_pb2
from conveyor_grpc.wire.sidecar_pb2 import EdgeAccount
from conveyor_operations.overview.cluster import ClusterView, Member, told_tables
from conveyor_operations.overview.figures import Data, health_word, iso_of, kind_word, seconds_of
from conveyor_operations.overview.policies import policies_of, policy_data
from conveyor_operations.overview.silence import silence_data
from conveyor_operations.overview.watermarks import watermark_data

VERDICTS = {
    wire.AUDIT_VERDICT_BALANCED: "balanced",
    wire.AUDIT_VERDICT_UNVERIFIED: "unverified",
    wire.AUDIT_VERDICT_UNBALANCED: "unbalanced",
}


def summary_data(summary: wire.PipelineSummary) -> Data:
    """Return a pipeline's phase and the reason for it."""
    return {
        "enabled": summary.enabled,
        "phase": summary.phase,
        "reason": summary.reason,
        "changed_at": iso_of(summary.changed_at),
    }


def service_data(resource: Any) -> Data:
    """Return a registered service as plain data."""
    service = resource.service
    description = service.description
    return {
        "kind": "Service",
        "namespace": resource.namespace,
        "id": service.service_id,
        "name": description.name,
        "service_kind": kind_word(description.kind),
        "version": description.version,
        "labels": dict(description.labels),
        "endpoint": service.endpoint,
        "health": health_word(service.health),
        "health_reason": service.health_reason,
        "group": service.group_id,
        "sidecar": service.sidecar_id,
        "registered_at": iso_of(service.registered_at),
        "last_heartbeat": iso_of(service.last_heartbeat),
        "partitions": list(description.partitions),
        "bounded": description.bounded,
        "stable_offsets": description.stable_offsets,
        "idempotent": description.idempotent,
        "transactional": description.transactional,
        "database": description.database,
        "push": description.push,
        "described": not service.undescribed,
    }


def sidecar_data(resource: Any) -> Data:
    """Return a sidecar as plain data."""
    sidecar: sidecar_pb2.Sidecar = resource.sidecar
    return {
        "kind": "Sidecar",
        "namespace": resource.namespace,
        "id": sidecar.sidecar_id,
        "boot_id": sidecar.boot_id,
        "endpoint": sidecar.endpoint,
        "pod": sidecar.pod_name,
        "labels": dict(sidecar.labels),
        "version": sidecar.version,
        "worker_of": sidecar.worker_of,
        "services": list(sidecar.service_ids),
        "health": health_word(sidecar.health),
        "health_reason": sidecar.health_reason,
        "draining": sidecar.draining,
        "registered_at": iso_of(sidecar.registered_at),
        "last_heartbeat": iso_of(sidecar.last_heartbeat),
        "revision_applied": sidecar.revision_applied,
        "table_confirmed_at": iso_of(sidecar.table_confirmed_at),
        "load": sidecar.load,
        "dead_letters": [
            {"pipeline": held.pipeline, "records": held.records, "bytes": held.bytes}
            for held in sidecar.dead_letters
        ],
    }


def span_data(span: wire.AuditSpan) -> Data:
    """Return one audit period as plain data."""
    return {
        "edge": span.edge,
        "verdict": VERDICTS.get(span.verdict, "unknown"),
        "begin": iso_of(span.begin),
        "end": iso_of(span.end),
        "sent": span.sent,
        "confirmed": span.confirmed,
        "returned": span.returned,
        "given_up": span.given_up,
        "missing": span.missing,
        "surplus": span.surplus,
        "reason": span.reason or None,
    }


def cluster_data(view: ClusterView) -> Data:
    """Return the routers and their Raft state as plain data."""
    cluster, leader = view.cluster, view.leader
    return {
        "id": cluster.cluster_id or None,
        "leader": leader.node_id if leader else None,
        "leader_address": leader.address if leader else None,
        "term": cluster.term,
        "revision": cluster.revision,
        "members": [_member_data(member) for member in view.members],
        "held_expiries": [
            {"sidecar": h.sidecar_id, "silent_ms": h.silent_ms, "reason": h.reason}
            for h in cluster.held_expiries
        ],
    }


def structured(view: ClusterView) -> Data:
    """Return the whole view as plain data."""
    return {
        "kind": "Status",
        "cluster": cluster_data(view),
        "trouble": view.hindrance or view.trouble or None,
        "tables": [
            {
                "sidecar": sidecar_id,
                "revision": one.revision,
                "age_s": _age_s(one.at, view.taken_at),
            }
            for sidecar_id, one in told_tables(view).items()
        ],
        "pipelines": [status_data(status) for status in view.pipelines],
        "sidecars": [
            {
                **sidecar_data(resource),
                "heartbeat_age_s": _age_s(resource.sidecar.last_heartbeat, view.taken_at),
            }
            for resource in view.sidecars
        ],
    }


def _age_s(moment: Any, now: float) -> float | None:
    seconds = seconds_of(moment)
    return None if seconds is None else round(max(0.0, now - seconds), 3)


def _member_data(item: Member) -> Data:
    answer = item.answer
    return {
        "node_id": item.node_id,
        "role": item.role,
        "address": item.address,
        "raft_address": item.raft_address or None,
        "trouble": item.trouble or None,
        "disk_obstacle": item.disk_obstacle or None,
        "suspicion": item.suspicion or None,
        "term": answer.term if answer else None,
        "last_log_index": answer.last_log_index if answer else None,
        "commit_index": answer.commit_index if answer else None,
        "applied_index": answer.applied_index if answer else None,
        "snapshot_index": answer.snapshot_index if answer else None,
        "version": answer.version if answer else None,
    }


def status_data(status: wire.PipelineStatusResponse) -> Data:
    """Return a pipeline's status as plain data."""
    since = status.counters_since
    return {
        "pipeline": status.pipeline,
        "version": status.version,
        **summary_data(status.summary),
        "counters_since": since.ToJsonString() if seconds_of(since) else None,
        "counters_complete": status.counters_complete,
        "dead_letters_kept": status.dead_letters_kept,
        "silent_sidecars": [silence_data(one) for one in status.silent_sidecars],
        "paused_for": status.summary.paused_for or None,
        "checkpoints": [_checkpoint_data(report) for report in status.checkpoints],
        "stages": [_stage_data(stage) for stage in status.stages],
        "edges": [_edge_data(edge) for edge in status.edges],
        "imbalances": [span_data(span) for span in status.imbalances],
        "problems": [problem.message for problem in status.problems],
    }


def _checkpoint_data(report: wire.CheckpointReport) -> Data:
    is_stored = report.HasField("stored_ago_ms")
    return {
        "place": report.place,
        "age_s": report.stored_ago_ms / 1_000 if is_stored else None,
        "rested_s": report.rested_ms / 1_000 if is_stored else None,
        "every_s": report.every_ms / 1_000 or None,
        "failure": report.failure or None,
        "slow": report.slow,
    }


def _edge_data(edge: EdgeAccount) -> Data:
    return {
        "edge": edge.edge,
        "sent": edge.sent,
        "confirmed": edge.confirmed,
        "returned": edge.returned,
        "given_up": edge.given_up,
        "unproven": edge.unproven,
        "outstanding": edge.outstanding if edge.HasField("outstanding") else None,
        "oldest_outstanding_ms": edge.oldest_outstanding_ms
        if edge.HasField("outstanding")
        else None,
        "lanes": edge.lanes,
        "lanes_open": edge.lanes_open,
        "lanes_starved": edge.lanes_starved,
        "set_aside": list(edge.set_aside),
    }


def rate_of(stage: wire.StageStatus) -> float | None:
    """Return a stage's input rate in records per second, or None if it is not known yet."""
    return stage.records_per_second if stage.HasField("records_per_second") else None


def _stage_data(stage: wire.StageStatus) -> Data:
    total = stage.total
    return {
        "stage": stage.stage,
        "kind": stage.kind,
        "service": stage.service_name,
        "wanted": stage.wanted or None,
        "instances": len(stage.instances),
        "records_in": total.records_in,
        "records_out": total.records_out,
        "filtered": total.filtered,
        "consumed": total.consumed,
        "dead_lettered": total.dead_lettered,
        "retried": total.retried,
        "dropped": total.dropped,
        "duplicates": total.duplicates,
        "open_records": total.open_records,
        "open_bytes": total.open_bytes,
        "uncommitted": total.uncommitted,
        "backlog": total.backlog if total.HasField("backlog") else None,
        "credit_wait_ms": total.credit_wait_ms,
        "oldest_open_ms": total.oldest_open_ms,
        "stalled_ms": total.stalled_ms,
        "records_per_second": rate_of(stage),
        "recent": _recent_data(stage.recent) if stage.HasField("recent") else None,
        "watermark": watermark_data(total),
        "policies": [policy_data(report) for report in policies_of(stage)],
        "last_error": total.last_error or None,
    }


def _recent_data(recent: wire.RecentCounts) -> Data:
    return {
        "window_ms": recent.window_ms,
        "records_in": recent.records_in,
        "records_out": recent.records_out,
        "filtered": recent.filtered,
        "dead_lettered": recent.dead_lettered,
        "dropped": recent.dropped,
    }

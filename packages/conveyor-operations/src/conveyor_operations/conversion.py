"""Convert protocol messages into the public result types."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire import checkpoint_pb2, errors_pb2, taps_pb2
from conveyor_operations import results
from conveyor_operations.dead_letters.sidecars import Redrive
from conveyor_operations.overview.cluster import ClusterView
from conveyor_operations.overview.data import rate_of, structured
from conveyor_operations.pipelines.positions import START, position_text
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_operations.pipelines.rejections import (
    after_rejection,
    outcome_word,
    rejected,
    rejection_message,
)
from conveyor_operations.taps import as_data
from conveyor_registry.model import parse_path

if TYPE_CHECKING:
    from conveyor_config import Manifest, Manifests
    from conveyor_operations.checkpoints.saving import Saved


def apply_result(
    manifests: Manifests, response: wire.ApplyResponse, *, allow_reset: bool
) -> results.ApplyResult:
    """Convert the response to an apply.

    Raises:
        ApplyRejectedError: The routers rejected a document.
    """
    documents = tuple(map(_document, manifests, response.documents))
    result = results.ApplyResult(response.revision, documents)
    if rejected(response):
        lines = [rejection_message(response), *(line for one in documents for line in one.errors)]
        hint = after_rejection(response, allow_reset=allow_reset)
        raise results.ApplyRejectedError("\n".join(lines), hint, result)
    return result


def _document(manifest: Manifest, applied: wire.AppliedDocument) -> results.DocumentResult:
    errors: list[str] = []
    warnings: list[str] = []
    for problem in applied.problems:
        lines = errors if problem.severity == errors_pb2.SEVERITY_ERROR else warnings
        lines.append(f"{manifest.place_of(parse_path(problem.path))}: {problem.message}")
    return results.DocumentResult(
        kind=manifest.document.kind,
        namespace=manifest.document.namespace,
        name=manifest.document.name,
        outcome=outcome_word(applied),
        version=applied.version,
        phase=applied.phase,
        reason=applied.reason,
        errors=tuple(errors),
        warnings=tuple(warnings),
        effects=_effects(applied.effects),
    )


def _effects(effects: Iterable[wire.DataEffect]) -> tuple[results.DataEffect, ...]:
    return tuple(
        results.DataEffect(one.stage, one.kind, one.message, one.needs_confirmation)
        for one in effects
    )


def _positions(positions: Iterable[checkpoint_pb2.Position]) -> tuple[results.Position, ...]:
    return tuple(
        results.Position(one.stage, one.partition, one.ordinal, position_text(one) or START)
        for one in positions
    )


def cluster_status(view: ClusterView) -> results.ClusterStatus:
    """Convert a view of the cluster."""
    return results.ClusterStatus(
        leader=view.leader.address if view.leader else "",
        routers={member.address: member.role for member in view.members},
        sidecars=tuple(one.name for one in view.sidecars),
        pipelines=tuple(map(_pipeline, view.pipelines)),
        details=structured(view),
    )


def _pipeline(status: wire.PipelineStatusResponse) -> results.PipelineStatus:
    return results.PipelineStatus(
        pipeline=PipelineRef.parse(status.pipeline),
        version=status.version,
        enabled=status.summary.enabled,
        phase=status.summary.phase,
        reason=status.summary.reason,
        dead_letters=status.dead_letters_kept,
        stages=tuple(map(_stage, status.stages)),
        positions=_positions(status.positions),
        silent_sidecars=tuple(one.sidecar_id for one in status.silent_sidecars),
    )


def _stage(stage: wire.StageStatus) -> results.StageStatus:
    return results.StageStatus(
        stage=stage.stage,
        kind=stage.kind,
        service=stage.service_name,
        instances=len(stage.instances),
        records_in=stage.total.records_in,
        records_out=stage.total.records_out,
        dead_lettered=stage.total.dead_lettered,
        in_flight=stage.total.open_records,
        records_per_second=rate_of(stage),
        last_error=stage.total.last_error,
    )


def seek_result(response: wire.SeekResponse) -> results.SeekResult:
    """Convert the response to a seek."""
    return results.SeekResult(_positions(response.before), _effects(response.effects))


def redrive_result(state: Redrive) -> results.RedriveResult:
    """Convert the final state of a redrive."""
    total = state.total
    return results.RedriveResult(
        sent=total.sent,
        acknowledged=total.ended,
        failed=total.failed,
        unfit=total.unfit,
        stray=total.stray,
        reason=total.reason,
        unreachable=tuple(one.sidecar_id for one in state.away),
    )


def tapped_record(tapped: taps_pb2.TappedRecord, mask: Collection[str]) -> results.TappedRecord:
    """Convert a tapped record, hiding the fields in `mask`."""
    return results.TappedRecord(**{**as_data(tapped, mask), "at": tapped.at.ToDatetime(UTC)})


def checkpoint_result(saved: Saved) -> results.CheckpointResult:
    """Describe a checkpoint that was just stored."""
    header = saved.checkpoint.header
    return results.CheckpointResult(
        name=saved.name,
        taken_at=datetime.fromtimestamp(header.taken_ms / 1_000, UTC),
        positions=_positions(one.message() for one in header.positions),
        size=saved.checkpoint.size,
        new_bytes=saved.checkpoint.new_bytes,
        paused_seconds=saved.paused_s,
    )

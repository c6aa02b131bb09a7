"""Match the stages of a checkpoint to a pipeline's current stages, across renames."""

from __future__ import annotations

from conveyor_grpc.wire import admin_pb2
from conveyor_operations.checkpoints.file import Header
from conveyor_registry.model.storage_ids import identity


def current_ids(header: Header, status: admin_pb2.PipelineStatusResponse) -> dict[str, str]:
    """Map each saved stage ID to its current ID, for the stages that the pipeline still has.

    Stages are matched by storage identity first, and the remaining ones by ID. Identities are not
    comparable with another pipeline, or with one that was deleted and applied again.
    """
    saved = {one.stage for one in header.stages} | {one.stage for one in header.positions}
    saved |= {one["id"] for one in header.document.get("spec", {}).get("stages", ())}
    present = {one.stage for one in status.stages}
    found = {}
    if header.incarnation in {0, status.summary.incarnation}:
        holders = {identity(status.summary.storage_ids, stage): stage for stage in present}
        found = {
            stage: holder
            for stage in saved
            if (holder := holders.get(identity(header.storage_ids, stage)))
        }
    left = (saved - found.keys()) & (present - set(found.values()))
    return found | {stage: stage for stage in left}

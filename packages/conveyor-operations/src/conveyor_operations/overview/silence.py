"""Describe sidecars without a current report, whose figures are unknown rather than zero."""

from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse, SilentSidecar
from conveyor_operations.overview.figures import Data, age, count, counted

SILENT_SHARE = 2 / 3
"""A report is stale after this share of a lease: by default two missed heartbeats."""


def unknown_stages(status: PipelineStatusResponse) -> set[str]:
    """Return the stages whose current figures are not known."""
    return {stage for one in status.silent_sidecars for stage in one.stages}


def silence_sentence(silent: SilentSidecar) -> str:
    """Say which sidecar is silent, and what is unknown because of that."""
    name = f"sidecar {silent.sidecar_id}"
    letters = counted(count(silent.dead_letters), "dead letter")
    silence = age(silent.silent_ms / 1_000)
    if silent.removed:
        return (
            f"{name} left the cluster {silence} ago with {letters}; start it with its data "
            "directory to access them"
        )
    said = f"{name} has not reported " + (
        f"for {silence}" if silent.HasField("silent_ms") else "to this leader yet"
    )
    if silent.stages:
        noun = "stage" if len(silent.stages) == 1 else "stages"
        said += f", so the state of {noun} {', '.join(silent.stages)} is unknown"
    return f"{said}; it last held {letters}" if silent.dead_letters else said


def silence_data(silent: SilentSidecar) -> Data:
    """Return a silent sidecar as plain data."""
    return {
        "sidecar": silent.sidecar_id,
        "silent_ms": silent.silent_ms if silent.HasField("silent_ms") else None,
        "stages": list(silent.stages),
        "dead_letters": silent.dead_letters if silent.HasField("silent_ms") else None,
        "removed": silent.removed,
    }

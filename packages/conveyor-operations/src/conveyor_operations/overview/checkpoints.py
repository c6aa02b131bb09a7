"""Describe the checkpoint reports that the routers have received for a pipeline."""

from conveyor_grpc.wire.admin_pb2 import CheckpointReport, PipelineSummary
from conveyor_operations.overview.figures import age

OVERDUE_TIMES, OVERDUE_MS = 2, 60_000
"""A checkpoint is overdue after this many intervals plus this margin."""


def pause_words(summary: PipelineSummary) -> str:
    """Describe a pause for a checkpoint, or return an empty string if there is none."""
    if not summary.paused_for:
        return ""
    return f"is {'paused' if summary.phase == 'Stopped' else 'draining'} for a checkpoint"


def last_stored(report: CheckpointReport) -> str:
    """Describe the latest checkpoint stored in a location."""
    if not report.HasField("stored_ago_ms"):
        return f"no checkpoint is known in {report.place}"
    return (
        f"the last checkpoint was stored in {report.place} {age(report.stored_ago_ms / 1_000)} "
        f"ago, with a pause of {report.rested_ms / 1_000:.1f} s"
    )


def is_overdue(report: CheckpointReport) -> bool:
    """Return whether periodic checkpoints have stopped arriving."""
    return 0 < report.every_ms < (report.stored_ago_ms - OVERDUE_MS) / OVERDUE_TIMES

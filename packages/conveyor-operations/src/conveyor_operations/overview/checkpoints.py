"""What routers were told of a pipeline's checkpoints, in words."""

from conveyor_grpc.wire.admin_pb2 import CheckpointReport, PipelineSummary
from conveyor_operations.overview.figures import age

OVERDUE_TIMES, OVERDUE_MS = 2, 60_000
"""A checkpoint is overdue after so many times what should lie between two, and so much more."""


def pause_words(summary: PipelineSummary) -> str:
    """Return what a pipeline does that is paused for a checkpoint; empty: it is not."""
    if not summary.paused_for:
        return ""
    return f"{'rests' if summary.phase == 'Stopped' else 'comes to rest'} for a checkpoint"


def last_stored(report: CheckpointReport) -> str:
    """Return when the last checkpoint was stored in a place."""
    if not report.HasField("stored_ago_ms"):
        return f"no checkpoint is known in {report.place}"
    return (
        f"the last checkpoint was stored in {report.place} {age(report.stored_ago_ms / 1_000)} ago,"
        f" after a rest of {report.rested_ms / 1_000:.1f} s"
    )


def is_overdue(report: CheckpointReport) -> bool:
    """Whether checkpoints were taken regularly, and are not any more."""
    return 0 < report.every_ms < (report.stored_ago_ms - OVERDUE_MS) / OVERDUE_TIMES

"""The rules for offsets, watermarks and service checkpoints.

These values only increase. An older or equal value changes nothing and is reported as `OUTDATED`,
because its sender may have restarted from old state. The number of records is bounded.
"""

from __future__ import annotations

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router.commands import (
    AdvanceWatermark,
    CommitSourceOffset,
    SaveServiceCheckpoint,
)
from conveyor_raft.router.outcome import Moment, Outcome, Refusal, RefusalCode
from conveyor_raft.router.records import CheckpointKind, CheckpointRecord
from conveyor_raft.router.state import RouterState

CHECKPOINTS_MAX = 100_000


def commit_source_offset(
    state: RouterState, command: CommitSourceOffset, moment: Moment
) -> Outcome:
    """Record the offset if it is higher than the stored one."""
    return _put(
        state,
        CheckpointRecord(
            kind=CheckpointKind.SOURCE_OFFSET,
            owner_id=command.source_id,
            partition=command.partition,
            value=command.offset,
            saved_ms=moment.timestamp_ms,
        ),
    )


def advance_watermark(state: RouterState, command: AdvanceWatermark, moment: Moment) -> Outcome:
    """Record the watermark if it is later than the stored one."""
    return _put(
        state,
        CheckpointRecord(
            kind=CheckpointKind.WATERMARK,
            owner_id=command.source_id,
            partition=command.partition,
            value=command.watermark_ms,
            saved_ms=moment.timestamp_ms,
        ),
    )


def save_service_checkpoint(
    state: RouterState, command: SaveServiceCheckpoint, moment: Moment
) -> Outcome:
    """Store the checkpoint if it is newer, or delete the service's checkpoint."""
    record = CheckpointRecord(
        kind=CheckpointKind.SERVICE,
        owner_id=command.service_id,
        value=command.checkpoint,
        data=command.data or b"",
        saved_ms=moment.timestamp_ms,
    )
    if command.data is not None:
        return _put(state, record)
    old = state.checkpoint_records.get((record.kind, record.owner_id, ""))
    if old is not None and old.value <= record.value:
        state.drop(old)
    return Outcome()


def _put(state: RouterState, record: CheckpointRecord) -> Outcome:
    old = state.checkpoint_records.get((record.kind, record.owner_id, record.partition))
    if old is None and len(state.checkpoint_records) >= CHECKPOINTS_MAX:
        raise CommandRejected(
            "full", f"{CHECKPOINTS_MAX} checkpoints are kept; forget some of them first"
        )
    if old is not None and record.value <= old.value:
        item = f"{record.kind} {record.owner_id} {record.partition}".strip()
        message = f"{item} stands at {old.value} already"
        return Outcome(refused=(Refusal(0, item, RefusalCode.OUTDATED, message),))
    state.put(record)
    return Outcome()

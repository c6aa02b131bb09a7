"""A read-only view of the checkpoint records, by kind.

The source positions of pipelines are handled in `positions`.
"""

from __future__ import annotations

from collections.abc import Mapping

from conveyor_raft.router.records import CheckpointKind, CheckpointRecord, GroupRecord


class Checkpoints:
    """Offsets, watermarks and service checkpoints. Each property is computed on access."""

    def __init__(
        self,
        records: Mapping[tuple[str, str, str], CheckpointRecord],
        groups: Mapping[str, GroupRecord],
    ) -> None:
        self._records = records
        self._groups = groups

    @property
    def source_offsets(self) -> dict[tuple[str, str], int]:
        """The offset for each (source, partition)."""
        return self._values(CheckpointKind.SOURCE_OFFSET)

    @property
    def watermarks(self) -> dict[tuple[str, str], int]:
        """The watermark in milliseconds for each (source, partition)."""
        return self._values(CheckpointKind.WATERMARK)

    @property
    def service_checkpoints(self) -> dict[str, CheckpointRecord]:
        """The latest checkpoint of each service."""
        return {
            record.owner_id: record
            for record in self._records.values()
            if record.kind is CheckpointKind.SERVICE
        }

    @property
    def group_offsets(self) -> dict[tuple[str, int], int]:
        """The offset for each (consumer group, partition)."""
        return {
            (group.group_id, partition): offset
            for group in self._groups.values()
            for partition, offset in group.offsets.items()
        }

    def _values(self, kind: CheckpointKind) -> dict[tuple[str, str], int]:
        return {
            (record.owner_id, record.partition): record.value
            for record in self._records.values()
            if record.kind is kind
        }

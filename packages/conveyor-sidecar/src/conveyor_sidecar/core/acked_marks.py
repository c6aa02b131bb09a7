"""Marks that tell a transactional service below which record IDs all is acknowledged.

The service may delete its deduplication records below a mark.
"""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_sdk.carrier.columns import is_uniform
from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.lineage import lineage


def paths_of(frame: Frame) -> set[tuple[int, int]]:
    """Return each (origin index, path) pair that occurs in a frame."""
    if frame.count and len(frame.origins) == 1 and is_uniform(frame.paths_column):
        return {(0, int.from_bytes(frame.paths_column[:8], "little"))}
    return set(zip(frame.origin_indexes, frame.paths, strict=True))


def ended_marks(frame: Frame, stable: Sequence[int]) -> bytes:
    """Return the marks for a call: one for each origin and path that occurs in it.

    Args:
        frame: The records of the call.
        stable: For each origin of the frame, the offset below which all records are acknowledged.
    """
    if not any(stable):
        return b""
    return b"".join(
        lineage(frame.origins[index], stable[index], path)
        for index, path in sorted(paths_of(frame))
        if stable[index]
    )

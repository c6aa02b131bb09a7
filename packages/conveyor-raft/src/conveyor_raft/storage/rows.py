"""The rows of the log table: runs of frames that are chained by a CRC.

A row holds whole frames of at most 256 KiB in total, or one larger frame, so that a partial read
never loads much more than it needs. A row's CRC covers the checksums of its frames and the CRC of
the previous row.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from conveyor_raft.core.frames import Frame, encode_frames
from conveyor_raft.core.types import LogIndex

_ROW_BYTES_MAX = 256 * 1024
_CRC_BYTES = 4


class Row(NamedTuple):
    """One row of the log table."""

    first: LogIndex
    last: LogIndex
    before: int
    """The CRC of the previous row."""
    chain: int
    data: bytes


def chain_crc(frames: Iterable[Frame], before: int) -> int:
    """Return the CRC over the frames' checksums, continuing from the previous row's CRC."""
    return zlib.crc32(b"".join([frame.data[:_CRC_BYTES] for frame in frames]), before)


def group_rows(frames: Iterable[Frame], before: int) -> list[Row]:
    """Group consecutive frames into rows, chained to the CRC `before`."""
    groups: list[list[Frame]] = []
    room = 0
    for frame in frames:
        if frame.size > room:
            groups.append([])
            room = _ROW_BYTES_MAX
        groups[-1].append(frame)
        room -= frame.size
    rows = []
    for group in groups:
        chain = chain_crc(group, before)
        ends = (group[0].first_index, group[-1].last_index)
        rows.append(Row(*ends, before, chain, encode_frames(group)))
        before = chain
    return rows


def insert_statement(rows: Sequence[Row]) -> list[tuple[str, Sequence[object]]]:
    """Return a list with one statement that appends all rows, or an empty list."""
    if not rows:
        return []
    places = ", ".join(["(?, ?, ?, ?, ?)"] * len(rows))
    values = [value for row in rows for value in row]
    return [(f"INSERT INTO log VALUES {places}", values)]  # noqa: S608 - question marks only

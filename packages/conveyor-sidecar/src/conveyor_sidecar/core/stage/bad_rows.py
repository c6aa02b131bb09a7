"""Separates the rows that a service has rejected from their table, without parsing its payload.

Each such row becomes a dead letter, and the table lists it in `skipped_rows` from then on. The
frame's `rows` column counts only the remaining rows.

A row's record ID derives from its table's ID and its index, but under a separate origin that no
commit mark covers. Otherwise its redrive could be lost: a service skips the replay of a table that
it has committed without the row, so the source reports that offset as complete, and the service
would then ignore every redriven record of that offset.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import NamedTuple

from conveyor_sdk.carrier.columns import new_varint, write_u32, write_u64
from conveyor_sdk.carrier.frame import Frame
from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.carrier.table_paths import row_path
from conveyor_sidecar.core.events import BadRow, Failure, FailureKind
from conveyor_sidecar.protobuf_fields import fields_of, packed_varints

ROWS_PARTITION = " (rows)"
"""The suffix of the partition in the origin of a dead-lettered row."""

_TABLE, _SKIPPED_ROWS = 6, 7
_ROWS = 1
_SKIPPED_ROWS_TAG = bytes([_SKIPPED_ROWS << 3 | 2])


class TableRows(NamedTuple):
    """The number of rows in a table's payload, and the indexes of those that are skipped."""

    total: int
    skipped: frozenset[int]

    @property
    def remaining(self) -> int:
        """The number of rows that are not dead letters."""
        return max(0, self.total - len(self.skipped))


def table_rows(record: bytes | memoryview) -> TableRows:
    """Describe a serialized record. Its total is 0 if it is not a valid table."""
    total, skipped = 0, set[int]()
    try:
        for field in fields_of(memoryview(record)):
            value = field.value
            if field.number == _SKIPPED_ROWS:
                skipped.update([value] if isinstance(value, int) else packed_varints(value))
            elif field.number == _TABLE and not isinstance(value, int):
                for part in fields_of(value):
                    if part.number == _ROWS and isinstance(part.value, int):
                        total = part.value & 0xFFFFFFFF
    except ValueError:
        return TableRows(0, frozenset())
    return TableRows(total, frozenset(skipped))


def has_skipped_rows(frame: Frame) -> bool:
    """Return whether a table of this frame has lost rows to the dead letters."""
    return bool(frame.rows_column) and any(table_rows(record).skipped for record in _records(frame))


def rows_problem(frame: Frame, failures: Sequence[Failure]) -> str:
    """Describe what is wrong with a response's failures of kind `ROWS`, if anything."""
    for failure in failures:
        if failure.kind is not FailureKind.ROWS:
            continue
        table = table_rows(_records(frame)[failure.index])
        rows = [bad.row for bad in failure.rows]
        said = f"the response rejects rows of record {failure.index}"
        if not (table.total and frame.table_rows[failure.index]):
            return f"{said}, which is not a table"
        if not rows:
            return f"{said}, but lists none"
        if max(rows) >= table.total:
            return f"{said} and lists row {max(rows)}; the table has {table.total} rows"
        if len(table.skipped.union(rows)) < len(table.skipped) + len(rows):
            return f"{said} and lists a row twice, or one that is already skipped"
    return ""


def rows_frame(table: Frame, rows: Sequence[BadRow]) -> Frame:
    """Return rows of the only record of `table` as records of their own."""
    origin = table.origins[table.origin_indexes[0]]
    if not origin.partition.endswith(ROWS_PARTITION):
        origin = origin._replace(partition=origin.partition + ROWS_PARTITION)
    records = [record_field(bad.record) for bad in rows]
    return Frame(
        count=len(rows),
        lengths_column=write_u32(map(len, records)),
        origin_indexes_column=b"",
        offsets_column=table.offsets_column * len(rows),
        paths_column=write_u64([row_path(table.paths[0], bad.row) for bad in rows]),
        key_hashes_column=b"",
        origins=(origin,),
        body=b"".join(records),
        traceparent=table.traceparent,
    )


def without_rows(table: Frame, rows: Iterable[int]) -> Frame | None:
    """Return the only record of `table` with these rows skipped too, or None if none remain."""
    (record,) = _records(table)
    known = table_rows(record)
    new = sorted(set(rows) - known.skipped)
    remaining = min(known.remaining, table.rows) - len(new)
    if remaining <= 0:
        return None
    packed = b"".join(map(new_varint, new))
    body = record_field(b"".join((record, _SKIPPED_ROWS_TAG, new_varint(len(packed)), packed)))
    lengths = write_u32([len(body)])
    return replace(table, body=body, lengths_column=lengths, rows_column=write_u32([remaining]))


def _records(frame: Frame) -> list[memoryview]:
    """Return a frame's serialized records, without copying them."""
    body = memoryview(frame.body)
    return [_content(body[start:end]) for start, end in pairwise(frame.starts())]


def _content(field: memoryview) -> memoryview:
    """Return the record in an element of a body. An invalid element counts as an empty record."""
    try:
        (only,) = fields_of(field)
    except ValueError:
        return field[:0]
    return field[:0] if isinstance(only.value, int) else only.value

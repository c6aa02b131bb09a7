"""The paths of tables, which keep their record IDs apart from those of rows.

The same rows can be emitted one by one, as whole tables, or as one table per key bucket, and the
form can change between a delivery and its replay. A consumer that mistook a table for a row that it
has written would lose the other rows. So each form has its own paths.

A lone table of one row is the same in every form, and has the path of that row.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from conveyor_sdk.carrier.columns import write_u64
from conveyor_sdk.carrier.lineage import mix

# No stage ID contains a NUL, so these cannot produce the path of a single record.
_WHOLE, _BY_KEY, _ROW = "\0table", "\0bucket", "\0row"


def cut_paths(rows: Sequence[int]) -> bytes:
    """Return the path column of a source's cut, given the rows of its table or key buckets."""
    if sum(rows) <= 1:
        return b""
    return write_u64([cut_path(by_key=len(rows) > 1)]) * len(rows)


def cut_path(*, by_key: bool) -> int:
    """Return the path of a source's multi-row table, or of its key buckets."""
    return mix(0, _BY_KEY if by_key else _WHOLE, 0)


def table_path(path: int, stage: str, ordinal: int, *, by_key: bool) -> int:
    """Like `mix`, for an output of a parent whose outputs include a table."""
    return mix(path, stage + (_BY_KEY if by_key else _WHOLE), ordinal)


def table_output_paths(
    parents: Sequence[int],
    parent_paths: Sequence[int],
    rows: Sequence[int],
    stage: str,
    *,
    by_key: bool,
) -> list[int]:
    """Like `output_paths`, for outputs of which some are tables.

    Args:
        parents: The index of each output's input.
        parent_paths: The paths of the inputs.
        rows: The number of rows of each output, or 0 if it is not a table.
        stage: The ID of the stage.
        by_key: Whether the stage splits its tables into key buckets.
    """
    siblings = Counter(parents)
    with_tables = {
        parent
        for parent, count in zip(parents, rows, strict=True)
        if count > 1 or (count and siblings[parent] > 1)
    }
    ordinals: Counter[int] = Counter()
    paths = []
    for parent in parents:
        path, ordinal = parent_paths[parent], ordinals[parent]
        ordinals[parent] += 1
        if parent in with_tables:
            paths.append(table_path(path, stage, ordinal, by_key=by_key))
        else:
            paths.append(mix(path, stage, ordinal))
    return paths


def row_path(path: int, row: int) -> int:
    """Return the path of a dead-lettered row of the table with `path`."""
    return mix(path, _ROW, row)

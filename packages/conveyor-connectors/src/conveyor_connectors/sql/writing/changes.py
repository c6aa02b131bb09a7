"""Groups rows into few statements that have the same effect as writing them one by one."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence, Set
from itertools import groupby
from typing import Any

from conveyor_connectors.sql.dialects.base import Columns
from conveyor_connectors.sql.schema import Table
from conveyor_connectors.sql.writing.arrays import listed

Shapes = Sequence[frozenset[str]] | None


def inserts(
    table: Table, columns: Columns, shapes: Shapes, indexes: Sequence[int]
) -> Iterator[Columns]:
    """Yield the rows at `indexes` in order. An omitted field is null, unless it has a default."""
    defaults = frozenset(name for name in columns if table.columns[name].has_default)
    if shapes is None or not defaults:
        yield _taken(columns, columns, indexes)
        return
    for omitted, run in groupby(indexes, lambda index: defaults - shapes[index]):
        yield _taken(columns, [name for name in columns if name not in omitted], list(run))


def first_of_each_key(columns: Columns, keys: Sequence[str]) -> list[int]:
    """Return the index of the first row of each key."""
    firsts: dict[object, int] = {}
    for index, key in enumerate(_keys(columns, keys)):
        firsts.setdefault(key, index)
    return list(firsts.values())


def folded(
    columns: Columns, shapes: Shapes, keys: Sequence[str], deletes: Set[int]
) -> tuple[Columns, list[Columns]]:
    """Fold the changes of each key in order. Return the keys to delete first, and the upserts."""
    of_rows = _keys(columns, keys)
    if shapes is None and not deletes:
        lasts = {key: index for index, key in enumerate(of_rows)}
        return {}, [_taken(columns, columns, sorted(lasts.values()))]
    lists = {name: listed(values) for name, values in columns.items()}
    deleted: dict[object, int] = {}
    rows: dict[object, dict[str, Any]] = {}
    for index, key in enumerate(of_rows):
        if index in deletes:
            deleted[key] = index
            rows.pop(key, None)
        else:
            row = rows.setdefault(key, {})
            for name in lists if shapes is None else shapes[index]:
                row[name] = lists[name][index]
    groups: dict[frozenset[str], list[dict[str, Any]]] = {}
    for row in rows.values():
        groups.setdefault(frozenset(row), []).append(row)
    upserts = [
        {name: [row[name] for row in group] for name in lists if name in shape}
        for shape, group in groups.items()
    ]
    return _taken(lists, keys, sorted(deleted.values())) if deleted else {}, upserts


def _keys(columns: Columns, keys: Sequence[str]) -> Iterator[tuple[object, ...]]:
    return zip(*(listed(columns[name]) for name in keys), strict=True)


def _taken(columns: Columns, names: Collection[str], indexes: Sequence[int]) -> Columns:
    """Select columns, and rows by ascending indexes."""
    taken = {}
    for name in names:
        values = columns[name]
        if len(indexes) < len(values):
            is_list = isinstance(values, list)
            values = [values[index] for index in indexes] if is_list else values.take(indexes)
        taken[name] = values
    return taken

"""Groups rows into few statements that have the same effect as writing them one by one."""

from __future__ import annotations

import unicodedata
from collections.abc import Collection, Iterator, Sequence, Set
from itertools import groupby
from typing import Any

from conveyor_connectors.shared.sql.dialect import Columns
from conveyor_connectors.shared.sql.schema import VERSION_COLUMN, Table
from conveyor_connectors.shared.sql.writing.arrays import listed

Shapes = Sequence[frozenset[str]] | None


def inserts(
    table: Table, columns: Columns, shapes: Shapes, indexes: Sequence[int]
) -> Iterator[Columns]:
    """Yield the rows at `indexes` in order. An omitted field is null, unless it has a default."""
    defaults = frozenset(name for name in columns if table.columns[name].has_default)
    if shapes is None or not defaults:
        yield taken(columns, columns, indexes)
        return
    for omitted, run in groupby(indexes, lambda index: defaults - shapes[index]):
        yield taken(columns, [name for name in columns if name not in omitted], list(run))


def first_of_each_key(columns: Columns, keys: Sequence[str]) -> list[int]:
    """Return the index of the first row of each key."""
    firsts: dict[object, int] = {}
    for index, key in enumerate(_keys(columns, keys)):
        firsts.setdefault(key, index)
    return list(firsts.values())


def folded(
    columns: Columns, shapes: Shapes, keys: Sequence[str], deletes: Set[int]
) -> Iterator[tuple[Columns, list[Columns]]]:
    """Fold the changes of each key in order. Yield keys to delete, and upserts that follow them."""
    of_rows = list(_keys(columns, keys))
    if shapes is None and not deletes:
        lasts = {key: index for index, key in enumerate(of_rows)}
        yield {}, [taken(columns, columns, sorted(lasts.values()))]
        return
    lists = {name: listed(values) for name, values in columns.items()}
    for run in _unambiguous_runs(of_rows):
        deleted: dict[object, int] = {}
        rows: dict[object, dict[str, Any]] = {}
        for index in run:
            if index in deletes:
                deleted[of_rows[index]] = index
                rows.pop(of_rows[index], None)
            else:
                row = rows.setdefault(of_rows[index], {})
                for name in lists if shapes is None else shapes[index]:
                    row[name] = lists[name][index]
        groups: dict[frozenset[str], list[dict[str, Any]]] = {}
        for row in rows.values():
            groups.setdefault(frozenset(row), []).append(row)
        upserts = [
            {name: [row[name] for row in group] for name in lists if name in shape}
            for shape, group in groups.items()
        ]
        yield taken(lists, keys, sorted(deleted.values())) if deleted else {}, upserts


def versioned(
    columns: Columns, shapes: Shapes, keys: Sequence[str], deletes: Set[int]
) -> Iterator[tuple[bool, Columns]]:
    """Yield groups of versioned changes, each with whether it deletes.

    A change is dropped if a later one replaces all its columns. Changes are never combined, because
    the stored version may be between theirs.
    """
    of_rows, versions = list(_keys(columns, keys)), listed(columns[VERSION_COLUMN])
    order = sorted(range(len(versions)), key=versions.__getitem__)
    if shapes is None and not deletes:
        yield False, taken(columns, columns, sorted({of_rows[at]: at for at in order}.values()))
        return
    shapes = shapes or [frozenset(columns)] * len(order)
    deleted: dict[object, int] = {}
    chains: dict[object, list[int]] = {}
    for at in order:
        earlier = chains.pop(key := of_rows[at], ())
        if at in deletes:
            deleted[key] = at
        else:
            chains[key] = [*(one for one in earlier if not shapes[one] <= shapes[at]), at]
    if deleted:
        yield True, taken(columns, [*keys, VERSION_COLUMN], sorted(deleted.values()))
    groups: dict[tuple[int, frozenset[str]], list[int]] = {}
    for chain in chains.values():
        for step, at in enumerate(chain):
            groups.setdefault((step, shapes[at]), []).append(at)
    for (_, shape), group in sorted(groups.items(), key=lambda one: one[0][0]):
        yield False, taken(columns, [name for name in columns if name in shape], sorted(group))


def _unambiguous_runs(keys: Sequence[tuple[object, ...]]) -> Iterator[range]:
    """Split rows where a collation may equate two keys, because folding reorders different keys."""
    start, spellings = 0, dict[object, object]()
    for index, key in enumerate(keys):
        loose = tuple([_loose(one) if isinstance(one, str) else one for one in key])
        if spellings.setdefault(loose, key) is not key and spellings[loose] != key:
            yield range(start, index)
            start, spellings = index, {loose: key}
    yield range(start, len(keys))


def _loose(text: str) -> str:
    """Remove case, accents and trailing spaces."""
    if not text.isascii():
        parts = unicodedata.normalize("NFKD", text)
        text = "".join([one for one in parts if not unicodedata.combining(one)])
    return text.casefold().rstrip()


def _keys(columns: Columns, keys: Sequence[str]) -> Iterator[tuple[object, ...]]:
    return zip(*(listed(columns[name]) for name in keys), strict=True)


def taken(columns: Columns, names: Collection[str], indexes: Sequence[int]) -> Columns:
    """Select columns, and rows by ascending indexes."""
    selected = {}
    for name in names:
        values = columns[name]
        if len(indexes) < len(values):
            is_list = isinstance(values, list)
            values = [values[index] for index in indexes] if is_list else values.take(indexes)
        selected[name] = values
    return selected

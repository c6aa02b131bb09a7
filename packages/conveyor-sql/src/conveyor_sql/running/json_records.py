"""Parses JSON records into the columns of a query, whose types are declared or inferred."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any

import pyarrow as pa

from conveyor_sdk.errors import CodecError, Partial
from conveyor_sdk.tables.json_rows import TableBuilder
from conveyor_sdk.tables.json_values import widened

_FIELDS_MAX = 2_000
_DEPTH_MAX = 32
"""Arrow cannot read back a schema that is twice as deep."""
_ANY_RECORD = pa.field("$record", pa.null())
"""Makes a row of a record without fields."""
_AS_JSON = "declare the column as JSON under `types`"


def parse_records(
    payloads: Sequence[bytes], declared: pa.Schema, known: pa.Schema, is_used: Callable[[str], bool]
) -> tuple[pa.Table, pa.Schema]:
    """Return a row for each record, with the `known` columns and those that any record has.

    Args:
        payloads: The records.
        declared: The columns whose types are not inferred.
        known: The second result for the earlier records.
        is_used: Whether a column is needed. The others are null, whatever their values.

    Raises:
        Partial: Some records do not fit.
        CodecError: One does not, and the caller's bisection finds it.
    """
    try:
        table = _Inference(declared, known, is_used).table(payloads)
    except RecursionError:
        raise CodecError(f"the record is nested too deeply; {_AS_JSON}") from None
    inferred = pa.schema([field for field in table.schema if is_used(field.name)])
    if present := pa.schema([field for field in declared if field.name in inferred.names]):
        typed = _Builder(present, present.names, is_used).table(payloads)
        for name in present.names:
            table = table.set_column(table.schema.get_field_index(name), name, typed[name])
    return table, inferred


class _Builder(TableBuilder):
    """Matches fields to columns in any case, as SQL does. The last of `names` is the spelling."""

    def __init__(
        self, schema: pa.Schema | None, names: Sequence[str], is_used: Callable[[str], bool]
    ) -> None:
        super().__init__(schema)
        self._spellings, self._is_used = {name.lower(): name for name in names}, is_used

    def table(self, payloads: Sequence[bytes]) -> pa.Table:
        table, _, faults = self.build(payloads)
        if faults:
            raise Partial({row: CodecError(_for_sql(why)) for row, why in faults.items()})
        return table.select([name for name in table.column_names if name != _ANY_RECORD.name])

    def _parsed(self, payloads: Sequence[bytes], faults: dict[int, str]) -> list[Any]:
        rows, renamed = super()._parsed(payloads, faults), {}
        for name in filter(self._is_used, dict.fromkeys(chain(*filter(None, rows)))):
            if (spelling := self._spellings.setdefault(name.lower(), name)) != name:
                renamed[name] = spelling
        for place, row in enumerate(rows if renamed else ()):
            for name in sorted(renamed.keys() & (row or ())):
                if renamed[name] in row:
                    faults[place] = f"{_alike(renamed[name], name)}; rename one upstream"
                row[renamed[name]] = row.pop(name)
        return rows


class _Inference(_Builder):
    """Leaves the declared and the unused columns null."""

    def __init__(
        self, declared: pa.Schema, known: pa.Schema, is_used: Callable[[str], bool]
    ) -> None:
        super().__init__(None, known.names + declared.names, is_used)
        self.inferred = {self._spellings[field.name.lower()]: field.type for field in known}
        self._skipped = set(declared.names)

    def _columns(self, rows: Sequence[dict[str, Any]]) -> Iterator[tuple[pa.Field, Sequence[Any]]]:
        names, nulls = dict.fromkeys(chain(self.inferred, *rows)), [None] * len(rows)
        used = set(filter(self._is_used, names))
        if len(used) > _FIELDS_MAX:
            raise CodecError(f"the records have over {_FIELDS_MAX:,} fields; select fewer by name")
        yield _ANY_RECORD, nulls
        for place, name in enumerate(names):
            if name in used and name not in self._skipped:
                values, before = [row.get(name) for row in rows], self.inferred.get(name, pa.null())
                if (kind := widened(before, values)) != before:
                    _check_nested(name, kind)
                yield pa.field(name, kind), values
            elif name in used or place < _FIELDS_MAX:  # DuckDB suggests them for a misspelled name.
                yield pa.field(name, pa.null()), nulls


def _check_nested(column: str, kind: pa.DataType) -> None:
    """Reject a type that would also break the later records, because types only widen."""
    level, count = [kind], 0
    for _ in range(_DEPTH_MAX):
        for struct in filter(pa.types.is_struct, level):
            spellings: dict[str, str] = {}
            for field in struct:
                if (first := spellings.setdefault(field.name.lower(), field.name)) != field.name:
                    raise CodecError(f"column {column!r}: {_alike(first, field.name)}; {_AS_JSON}")
        level = [one.field(place).type for one in level for place in range(one.num_fields)]
        count += len(level)
    if level or count > _FIELDS_MAX:
        raise CodecError(
            f"column {column!r} has over {_FIELDS_MAX:,} different fields or {_DEPTH_MAX} levels; "
            f"{_AS_JSON}"
        )


def _alike(one: str, other: str) -> str:
    return f"SQL cannot tell the fields {one!r} and {other!r} apart"


def _for_sql(why: str) -> str:
    why = why.replace("a table handler needs", "a query needs")
    return why.replace("schema=", "`types` (schema= in Python)")

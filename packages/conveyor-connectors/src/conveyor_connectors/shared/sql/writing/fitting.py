"""Matches the fields of rows to the columns of a table, and finds the rows that do not fit."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from decimal import Decimal

import pyarrow.compute as pc

from conveyor_connectors.shared.sql.dialect import Columns, Session, Values
from conveyor_connectors.shared.sql.schema import Column, Table, column_of, shortened, spelling
from conveyor_connectors.shared.sql.settings import SinkSettings
from conveyor_connectors.shared.sql.writing.arrays import fitted, listed
from conveyor_connectors.shared.sql.writing.rows import Rows
from conveyor_connectors.shared.sql.writing.values import converted

_INFERRED = {bool: "boolean", int: "integer", Decimal: "float", dict: "json", list: "json"}


class Fitting:
    """Rows as one state of a table would store them.

    Attributes:
        keys: The key's columns.
        columns: The converted values by column.
        shapes: The columns that each row has, or None if every row has all.
        new: The columns that the table lacks.
        faults: By index, why a row cannot be written.
    """

    def __init__(
        self, config: SinkSettings, session: Session, table: Table | None, rows: Rows
    ) -> None:
        self._config, self._session, self._rows = config, session, rows
        self._known = dict(table.columns) if table else {}
        self.faults = dict(rows.faults)
        self.new: list[Column] = []
        self.keys = key_columns(config, session, table)
        names = self._matched()
        self.shapes = None
        if rows.shapes is not None:
            known = {
                one: frozenset(names[f] for f in one if f in names) for one in set(rows.shapes)
            }
            self.shapes = [known[one] for one in rows.shapes]
        self.columns: Columns = {
            name: self._converted(values, self._known[name])
            for name, values in self._merged(names).items()
        }
        if config.mode in ("append", "ignore"):
            self._fail(rows.deletes, "the record is a tombstone, which needs mode: upsert")
        for name in self.keys:
            if rows.versions and name in self.columns and self._known[name].is_nullable:
                continue
            missing = _nulls(self.columns[name]) if name in self.columns else range(rows.count)
            is_untyped = rows.versions and name not in self._known
            advice = ", so its type is unknown; declare it under `types`" if is_untyped else ""
            self._fail(missing, f"the key column {name!r} has no value{advice}")
        if not self.columns or (self.shapes and not all(self.shapes)):
            empty = [at for at in range(rows.count) if not (self.shapes and self.shapes[at])]
            self._fail(empty, "the record has no field with a value")

    def _matched(self) -> dict[str, str]:
        """Return the column of each field, and plan the columns that are missing."""
        names, waiting = {}, []
        for name, values in self._rows.fields.items():
            short = shortened(name, self._session.name_bytes_max)
            if (found := spelling(short, self._known)) is not None:
                names[name] = found
            elif (column := self._planned(name, spelling(short, self.keys) or short)) is None:
                waiting.append((name, short))
            elif self._config.schema_ == "freeze" or not name or "\0" in name:
                why = "add it, or drop the field" if name and "\0" not in name else "rename it"
                valued = set(range(self._rows.count)).difference(_nulls(values))
                self._fail(valued, f"there is no column for the field {name!r:.100}; {why}")
            else:
                names[name], self._known[column.name] = column.name, column
                self.new.append(column)
        # A field that is all null may be another spelling of a column that was planned after it.
        return names | {
            name: one for name, short in waiting if (one := spelling(short, self._known))
        }

    def _planned(self, field: str, name: str) -> Column | None:
        """Return the new column for a field, or None while its type is unknown."""
        declared = self._config.types.get(spelling(field, self._config.types) or "")
        column = column_of(name, declared or self._rows.types.get(field, ""))
        if column is None and isinstance(values := self._rows.fields[field], list):
            kept = [one for at, one in enumerate(values) if at not in self._rows.deletes]
            column = column_of(name, _inferred(kept))
        column = column and self._session.planned(column, self.keys)
        return replace(column, is_nullable=True) if column and self._rows.versions else column

    def _merged(self, names: dict[str, str]) -> Columns:
        """Return the values by column. Several spellings of a field may share one."""
        merged: Columns = {}
        for field, name in names.items():
            values = self._rows.fields[field]
            if name in merged:
                pairs = list(zip(listed(merged[name]), listed(values), strict=True))
                both = [at for at, pair in enumerate(pairs) if None not in pair]
                self._fail(
                    both, f"{field!r} and another field both match column {name!r}; rename one"
                )
                values = [first if second is None else second for first, second in pairs]
            merged[name] = values
        return merged

    def _converted(self, values: Values, column: Column) -> Values:
        result = None if isinstance(values, list) else fitted(values, column)
        faults: dict[int, str] = {}
        if result is None:
            result, faults = converted(listed(values, column.name), column)
        if column.kind == "float" and not self._session.stores_nan:
            result = listed(result)
            faults |= {
                at: "is not finite"
                for at, one in enumerate(result)
                if one and not math.isfinite(one)
            }
        given = listed(values, column.name) if faults else []
        for index, why in faults.items():
            self._fail(
                [index],
                f"column {column.name!r} ({column.declared}) cannot store {shown(given[index])}:"
                f" it {why}. Correct the value, or change the column's type",
            )
        return result

    def _fail(self, indexes: Iterable[int], why: str) -> None:
        for index in indexes:
            self.faults.setdefault(index, why)


def key_columns(config: SinkSettings, session: Session, table: Table | None) -> list[str]:
    """Return the key as the table spells it."""
    names = [shortened(one, session.name_bytes_max) for one in config.keys]
    return [spelling(one, table.columns if table else ()) or one for one in names]


def shown(value: object) -> str:
    """Return a value for a message."""
    text = repr(value) if isinstance(value, str | bytes) else str(value)
    return text if len(text) <= 60 else f"{text[:59]}…"


def _nulls(values: Values) -> list[int]:
    if isinstance(values, list):
        return [at for at, one in enumerate(values) if one is None]
    return listed(pc.indices_nonzero(values.is_null())) if values.null_count else []


def _inferred(values: list[object]) -> str:
    """Return the type of most JSON values, so that one stray value does not decide it."""
    counts = Counter(_INFERRED.get(type(one), "text") for one in values if one is not None)
    if "float" in counts:
        counts["float"] += counts.pop("integer", 0)
    kind = counts.most_common(1)[0][0] if counts else ""
    is_wide = any(type(one) is int and not -(1 << 63) <= one < 1 << 63 for one in values)
    return "decimal(38,0)" if kind == "integer" and is_wide else kind

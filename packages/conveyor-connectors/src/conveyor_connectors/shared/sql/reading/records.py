"""Converts fetched rows to JSON records that name their column types."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import msgspec

from conveyor_connectors.shared.column_types import HEADER, format_types
from conveyor_connectors.shared.sql.reading.plan import Plan
from conveyor_connectors.shared.sql.schema import Column
from conveyor_sdk import Record, Unreadable

_NANOSECONDS = re.compile(r"\.[0-9]{7}")
_STORED_TYPES = {int: "integer", float: "float", str: "text", bytes: "binary"}
_encode = msgspec.json.Encoder().encode


def _exactly(kind: type) -> Callable[[Any], object]:
    def checked(value: Any) -> object:
        if type(value) is not kind:
            raise TypeError
        return value

    return checked


def _float(value: Any) -> object:
    """JSON lacks NaN and the infinities, so they are strings, which a SQL sink converts back."""
    if type(value) is not float:
        raise TypeError
    return value if math.isfinite(value) else str(Decimal(value))


def _timestamp(value: str) -> str:
    if (moment := datetime.fromisoformat(value)).tzinfo is not None or len(value) <= 10:
        raise ValueError
    return value.replace(" ", "T") if _NANOSECONDS.search(value) else moment.isoformat()


def _timestamptz(value: str, *, is_utc: bool = True) -> str:
    moment = datetime.fromisoformat(value)
    if _NANOSECONDS.search(value) or (moment.tzinfo is None and not is_utc):
        raise ValueError
    return moment.replace(tzinfo=moment.tzinfo or UTC).astimezone(UTC).isoformat()


def _time(value: str) -> str:
    if _NANOSECONDS.search(value) or value.startswith("24"):
        raise ValueError
    return time.fromisoformat(value).isoformat()


def _json(value: str) -> object:
    """Keep the text, so that numbers keep their digits."""
    return msgspec.Raw(msgspec.json.format(value.encode(), indent=-1))


def _untyped(value: object) -> object:
    raise TypeError


FORMS: dict[str, Callable[[Any], object]] = {
    "text": _exactly(str),
    "uuid": _exactly(str),
    "integer": _exactly(int),
    "float": _float,
    "decimal": lambda value: f"{Decimal(str(value)):f}",
    "boolean": lambda value: {0: False, 1: True}[value],
    "date": lambda value: date.fromisoformat(value).isoformat(),
    "time": _time,
    "timestamp": _timestamp,
    "timestamptz": _timestamptz,
    "binary": _exactly(bytes),
    "json": _json,
    "any": _untyped,
}
_MISFITS = (ValueError, TypeError, LookupError, ArithmeticError, AttributeError, RecursionError)


class Records:
    """Converts the rows of one plan.

    Args:
        table: The table's name, for messages.
        plan: The plan that has fetched the rows.
        is_loosely_typed: Whether any column may hold any type, as in SQLite. Such a value is
            emitted as it is stored, and the header names its own type.
    """

    def __init__(self, table: str, plan: Plan, *, is_loosely_typed: bool) -> None:
        self._table, self._plan, self._is_loose = table, plan, is_loosely_typed
        self._forms = [FORMS[one.portable_type.partition("(")[0]] for one in plan.selected]
        self._names = [one.name for one in dict.fromkeys(plan.emitted)]
        self._types = {one.name: one.portable_type for one in plan.emitted if one.kind != "any"}
        self._headers = {HEADER: format_types(self._types)}
        self._key = [plan.selected.index(one) for one in plan.key]
        self._time = plan.selected.index(plan.event_time) if plan.event_time else None

    def of(self, row: Sequence[Any]) -> Record[bytes] | Unreadable:
        """Return a row's record, or its dead letter."""
        try:
            pairs = zip(self._forms, row, strict=True)
            values = [None if value is None else form(value) for form, value in pairs]
            return self._record(values, self._headers, self._event_time(values))
        except _MISFITS:
            return self._of_unusual(row)

    def _of_unusual(self, row: Sequence[Any]) -> Record[bytes] | Unreadable:
        values, types, problem = [], dict(self._types), ""
        for column, form, stored in zip(self._plan.selected, self._forms, row, strict=True):
            value = stored
            try:
                value = None if stored is None else form(stored)
            except _MISFITS:
                value = _float(stored) if type(stored) is float else stored
                if not (self._is_loose or column.kind == "boolean"):  # MySQL's is a TINYINT.
                    problem = problem or _problem(column, stored, f"a valid {column.kind}")
                if column.name in self._names:
                    types[column.name] = _STORED_TYPES.get(type(stored), "text")
            if isinstance(value, str) and re.search(r"[\ud800-\udfff]", value):
                value = value.encode(errors="surrogateescape")
                problem = problem or _problem(column, value, "valid UTF-8")
                if column.name in self._names:
                    types[column.name] = "binary"
            values.append(value)
        try:
            event_time = self._event_time(values)
        except _MISFITS:
            assert self._time is not None
            column, event_time = self._plan.selected[self._time], None
            problem = problem or _problem(column, row[self._time], "a time with a time zone")
        record = self._record(values, {HEADER: format_types(types)}, event_time)
        if not problem:
            return record
        key = ", ".join(f"{self._plan.selected[at].name}={row[at]!r:.60}" for at in self._key)
        return Unreadable(record, f"table {self._table}, key {key}: {problem}")

    def _record(
        self, values: Sequence[Any], headers: dict[str, str], event_time: datetime | None
    ) -> Record[bytes]:
        key = values[self._key[0]] if len(self._key) == 1 else [values[at] for at in self._key]
        return Record(
            _encode(dict(zip(self._names, values, strict=False))),
            key=key if isinstance(key, str | bytes) else _encode(key),
            headers=headers,
            event_time=event_time,
        )

    def _event_time(self, values: Sequence[Any]) -> datetime | None:
        if self._time is None or (value := values[self._time]) is None:
            return None
        is_date = len(value) <= 10
        return datetime.fromisoformat(_timestamptz(value, is_utc=is_date or self._is_loose))


def _problem(column: Column, value: object, expected: str) -> str:
    return f"column {column.name!r} has {value!r:.60}, which is not {expected}. Correct the row"

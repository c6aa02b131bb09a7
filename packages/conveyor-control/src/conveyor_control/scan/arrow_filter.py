"""Apply a scan filter to Arrow batches.

The filter is checked against the schema before any row is read, so a mistake raises an error
instead of producing an empty result. Literals are converted to the type of the column that they are
compared with. For example, '2026-01-01' compared with a timestamp column is a timestamp, in UTC
unless it has a time zone.
"""

from __future__ import annotations

import math
from contextlib import suppress
from decimal import Decimal
from functools import reduce
from typing import Any, TypeGuard

import pyarrow as pa
import pyarrow.compute as pc

from conveyor_control.core.scan_filter import (
    And,
    Column,
    Compare,
    Condition,
    FilterError,
    In,
    IsNull,
    Like,
    Literal,
    Not,
    Operand,
    Or,
    Value,
    columns_of,
    parse_filter,
)

Mask = Any
"""A boolean Arrow array or scalar. It is null where an operand is null."""

_COMPARE = {
    "=": pc.equal,
    "!=": pc.not_equal,
    "<": pc.less,
    "<=": pc.less_equal,
    ">": pc.greater,
    ">=": pc.greater_equal,
}
_TURNED = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}
_UNKNOWN = pa.scalar(None, pa.bool_())
_IS_BINARY = (pa.types.is_binary, pa.types.is_large_binary, pa.types.is_fixed_size_binary)


class ArrowFilter:
    """A filter that has been checked against one schema."""

    def __init__(self, text: str, schema: pa.Schema) -> None:
        """Parse a filter and check it against `schema`.

        Raises:
            FilterError: The filter is malformed or does not match the schema.
        """
        self._condition = parse_filter(text)
        for name in sorted(columns_of(self._condition)):
            check_column(schema, name)
        self._mask(pa.RecordBatch.from_pylist([], schema))

    def apply(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Return the rows for which the filter is true."""
        mask = self._mask(batch)
        if isinstance(mask, pa.Scalar):
            return batch if mask.as_py() else batch.slice(0, 0)
        return batch.filter(mask)

    def _mask(self, batch: pa.RecordBatch) -> Mask:
        try:
            mask = _evaluate(self._condition, batch)
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError) as error:
            raise FilterError(f"the filter does not match the table's schema: {error}") from error
        if mask.type != pa.bool_():
            raise FilterError(f"the filter has type {mask.type}, not bool; add a comparison")
        return mask


def check_column(schema: pa.Schema, name: str) -> None:
    """Raise `FilterError` unless exactly one column has this name."""
    found = schema.names.count(name)
    if not found:
        raise FilterError(
            f"there is no column {name!r}; the columns are {', '.join(schema.names)} (string "
            "literals need single quotes)"
        )
    if found > 1:
        raise FilterError(f"{found} columns are named {name!r}")


def _evaluate(condition: Condition, batch: pa.RecordBatch) -> Mask:
    match condition:
        case And(conditions):
            return reduce(pc.and_kleene, (_evaluate(one, batch) for one in conditions))
        case Or(conditions):
            return reduce(pc.or_kleene, (_evaluate(one, batch) for one in conditions))
        case Not(inner):
            return pc.invert(_evaluate(inner, batch))
        case IsNull(operand):
            return pc.is_null(_operand(operand, batch))
        case Like(operand, pattern, any_case):
            return pc.match_like(_operand(operand, batch), pattern, ignore_case=any_case)
        case In(operand, values):
            return _is_in(_operand(operand, batch), values)
        case Compare(operator, Column() as column, Literal(value)):
            return _compared(operator, _operand(column, batch), value)
        case Compare(operator, Literal(value), Column() as column):
            return _compared(_TURNED.get(operator, operator), _operand(column, batch), value)
        case Compare(operator, left, right):
            return _COMPARE[operator](_operand(left, batch), _operand(right, batch))
        case Column() | Literal():
            return _operand(condition, batch)


def _operand(operand: Operand, batch: pa.RecordBatch) -> Any:
    """Return a literal as a scalar, or a column in a form that Arrow can compare."""
    if isinstance(operand, Literal):
        return pa.scalar(operand.value)
    column = batch.column(operand.name)
    return column.dictionary_decode() if pa.types.is_dictionary(column.type) else column


def _compared(operator: str, column: Any, value: Value) -> Mask:
    if value is None:
        raise FilterError(f"{operator} NULL is never true; use IS NULL or IS NOT NULL")
    if pa.types.is_integer(column.type) and _is_number(value):
        low, high = _limits(column.type)
        whole = math.floor(min(max(value, low - 1), high + 1))
        if whole != value or not low <= whole <= high:
            # The value is fractional or out of range, so only its order relative to the column
            # matters.
            return _where_known(column, _beside(operator, column, whole, low, high))
        value = whole
    return _COMPARE[operator](column, _like_column(value, column.type))


def _beside(operator: str, column: Any, whole: int, low: int, high: int) -> Mask:
    """Compare an integer column with a number between `whole` and `whole + 1`."""
    if operator in {"=", "!="}:
        return pa.scalar(operator == "!=")
    if low <= whole <= high:
        below = pc.less_equal(column, pa.scalar(whole, column.type))
        return below if operator in {"<", "<="} else pc.invert(below)
    return pa.scalar((whole > high) == (operator in {"<", "<="}))


def _is_in(column: Any, values: tuple[Value, ...]) -> Mask:
    """Evaluate `IN` with the null semantics of SQL."""
    known = [value for value in values if value is not None]
    if pa.types.is_integer(column.type):
        low, high = _limits(column.type)
        known = [
            one for one in known if not _is_number(one) or (one == one // 1 and low <= one <= high)
        ]
    found = pc.is_in(
        column, pa.array([_like_column(one, column.type) for one in known], column.type)
    )
    if None in values:
        found = pc.if_else(found, found, _UNKNOWN)
    return _where_known(column, found)


def _where_known(column: Any, mask: Mask) -> Mask:
    return pc.if_else(pc.is_valid(column), mask, _UNKNOWN)


def _like_column(value: Value, kind: pa.DataType) -> pa.Scalar:
    """Convert a literal to a column's type, or raise `FilterError` if it is incompatible."""
    types = pa.types
    if isinstance(value, str) and types.is_temporal(kind):
        return _moment(value, kind)
    if isinstance(value, str):
        fits = any(test(kind) for test in (types.is_string, types.is_large_string, *_IS_BINARY))
    elif isinstance(value, bool):
        fits = types.is_boolean(kind)
    else:
        fits = types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind)
    if not fits:
        raise FilterError(f"{value!r} cannot be compared with a column of type {kind}")
    if types.is_decimal(kind):
        return pa.scalar(Decimal(str(value)))
    if types.is_floating(kind):
        return pa.scalar(float(value or 0), kind)
    return pa.scalar(value, kind)


def _moment(text: str, kind: pa.DataType) -> pa.Scalar:
    with suppress(pa.ArrowInvalid):
        return pa.scalar(text).cast(kind)
    if getattr(kind, "tz", None) is not None:
        with suppress(pa.ArrowInvalid):  # The literal has no time zone.
            return pa.scalar(pa.scalar(text).cast(pa.timestamp(kind.unit)).value, kind)
    raise FilterError(f"{text!r} is not a valid {kind}; write it like 2026-01-31T12:00:00Z")


def _is_number(value: Value) -> TypeGuard[int | float]:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _limits(kind: pa.DataType) -> tuple[int, int]:
    bits = kind.bit_width
    if pa.types.is_unsigned_integer(kind):
        return 0, 2**bits - 1
    return -(2 ** (bits - 1)), 2 ** (bits - 1) - 1

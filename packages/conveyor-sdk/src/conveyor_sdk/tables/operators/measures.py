"""The measures of an aggregation.

A measure turns each row into a *partial result* of one or more columns, merges the partial results
of a group, and finishes them when the window closes. Merging is associative, so it does not matter
how rows were cut into tables. As in SQL, nulls are ignored, and a measure without values is null,
except for the counts.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import reduce
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.errors import DefinitionError, Reject
from conveyor_sdk.tables.operators.keys import INTEGER_SUM, Groups, Integers, integers, key_ids

Parts = Sequence[pa.Array]
_DECIMAL_DIGITS = 38
_DECIMAL_SUM_DIGITS = 76


@dataclass(frozen=True)
class Measure(ABC):
    """A value that `aggregate` computes for each key and window, such as `count()`."""

    column: str | None

    def __post_init__(self) -> None:
        if not isinstance(self.column, str) and not (self.column is None and self.word == "count"):
            raise DefinitionError(f"{self.word}() takes the name of a column, not {self.column!r}")

    def __str__(self) -> str:
        return f"{self.word}({self.column or ''})"

    @property
    def word(self) -> str:
        """The name of the function that declares the measure."""
        return type(self).__name__.strip("_").lower().replace("distinct", "distinct_count")

    @abstractmethod
    def start(self, values: pa.Array, times: Integers) -> Parts:
        """Return a partial result for each row.

        Raises:
            Reject: The measure does not support the column's type.
        """

    @abstractmethod
    def merge(self, groups: Groups, parts: Parts) -> Parts:
        """Return a partial result for each group."""

    def finish(self, parts: Parts, input_type: pa.DataType) -> pa.Array:
        """Convert partial results to results."""
        return parts[0]

    def _unsupported(self, values: pa.Array, needed: str) -> Reject:
        return Reject(
            f"{self} needs {needed}, but column {self.column!r} has the type {values.type}; "
            "convert the column in an upstream transform"
        )


class _Count(Measure):
    def start(self, values: pa.Array, times: Integers) -> Parts:
        return [values.is_valid().cast(pa.int64())]

    def merge(self, groups: Groups, parts: Parts) -> Parts:
        counts = np.zeros(groups.count, np.int64)
        np.add.at(counts, groups.ids, integers(parts[0]))
        return [pa.array(counts)]


class _Total(Measure):
    def start(self, values: pa.Array, times: Integers) -> Parts:
        kind = values.type
        if pa.types.is_boolean(kind) or pa.types.is_duration(kind):
            return [values.cast(pa.int64()).cast(INTEGER_SUM)]
        if pa.types.is_integer(kind):
            return [values.cast(INTEGER_SUM)]
        if pa.types.is_decimal(kind) and kind.precision <= _DECIMAL_DIGITS:
            return [values.cast(pa.decimal256(_DECIMAL_SUM_DIGITS, kind.scale))]
        if pa.types.is_floating(kind):
            return [values.cast(pa.float64())]
        if pa.types.is_null(kind):
            return [values]
        raise self._unsupported(values, f"numbers of at most {_DECIMAL_DIGITS} digits")

    def merge(self, groups: Groups, parts: Parts) -> Parts:
        return [groups.reduce(part, "sum") for part in parts]

    def finish(self, parts: Parts, input_type: pa.DataType) -> pa.Array:
        (sums,) = parts
        if not pa.types.is_decimal(sums.type):
            return sums
        is_decimal = pa.types.is_decimal(input_type)
        result = pa.decimal128(_DECIMAL_DIGITS, input_type.scale) if is_decimal else pa.int64()
        try:
            sums = sums.cast(result)
        except pa.ArrowInvalid:
            raise Reject(
                f"{self} is {max(sums.drop_null().to_pylist(), key=abs)}, which overflows {result};"
                f" convert column {self.column!r} to a {'float' if is_decimal else 'decimal'} in "
                "an upstream transform"
            ) from None
        return sums.cast(input_type) if pa.types.is_duration(input_type) else sums


class _Mean(_Total):
    def start(self, values: pa.Array, times: Integers) -> Parts:
        return [*super().start(values, times), values.is_valid().cast(pa.int64())]

    def finish(self, parts: Parts, input_type: pa.DataType) -> pa.Array:
        means = pc.divide(*[part.cast(pa.float64(), safe=False) for part in parts])
        if pa.types.is_duration(input_type):
            return pc.round(means).cast(pa.int64()).cast(input_type)
        return means


class _Minimum(Measure):
    _function = "min"

    def start(self, values: pa.Array, times: Integers) -> Parts:
        if pa.types.is_nested(values.type):
            raise self._unsupported(values, "values that can be ordered")
        return [values]

    def merge(self, groups: Groups, parts: Parts) -> Parts:
        (values,) = parts
        if pa.types.is_duration(values.type):
            return [groups.reduce(values.cast(pa.int64()), self._function).cast(values.type)]
        if not (pa.types.is_floating(values.type) and pc.any(pc.is_nan(values)).as_py()):
            return [groups.reduce(values, self._function)]
        order = integers(pc.sort_indices(values))  # NaN is the greatest number, as in PostgreSQL.
        return [values.take(groups.pick(order if self._function == "min" else order[::-1], values))]


class _Maximum(_Minimum):
    _function = "max"


class _First(Measure):
    _step = 1

    def start(self, values: pa.Array, times: Integers) -> Parts:
        return [values, pa.array(times)]

    def merge(self, groups: Groups, parts: Parts) -> Parts:
        values, times = parts
        order = np.argsort(integers(times), kind="stable")[:: self._step]
        rows = groups.pick(order, values)
        return [values.take(rows), times.take(rows).fill_null(0)]


class _Last(_First):
    _step = -1


class _Distinct(Measure):
    def start(self, values: pa.Array, times: Integers) -> Parts:
        if pa.types.is_nested(values.type):
            raise self._unsupported(values, "values that are not nested")
        return [pa.LargeListArray.from_arrays(np.arange(len(values) + 1), values)]

    def merge(self, groups: Groups, parts: Parts) -> Parts:
        values = parts[0].flatten()
        ids = np.repeat(groups.ids, integers(parts[0].value_lengths()))
        rows = Groups(key_ids([pa.array(ids), values], len(ids))).first_rows
        rows = rows[np.asarray(values.is_valid())[rows]]
        return [groups.lists(ids[rows], values.take(rows))]

    def finish(self, parts: Parts, input_type: pa.DataType) -> pa.Array:
        return parts[0].value_lengths()


@dataclass(frozen=True)
class _Combine(Measure):
    function: Callable[[Any, Any], Any]

    def start(self, values: pa.Array, times: Integers) -> Parts:
        return [values]

    def merge(self, groups: Groups, parts: Parts) -> Parts:
        (values,) = parts
        valid = np.asarray(values.is_valid())
        lists = groups.lists(groups.ids[valid], values.drop_null()).to_pylist()
        results = [reduce(self.function, some) if some else None for some in lists]
        try:
            is_whole = {int, type(None)}.issuperset(map(type, results))
            if pa.types.is_integer(values.type) and not is_whole:  # `pa.array` would truncate.
                return [pa.array(results).cast(values.type)]
            return [pa.array(results, values.type)]
        except (pa.ArrowException, OverflowError) as error:
            raise Reject(
                f"the function of {self} must return values of the column's type, {values.type}: "
                f"{error}"
            ) from None


def count(column: str | None = None) -> Measure:
    """Count the rows, or with `column`, the rows in which it is not null."""
    return _Count(column)


def total(column: str) -> Measure:
    """Sum a column. Sums of integers and decimals are exact, and never overflow silently."""
    return _Total(column)


def mean(column: str) -> Measure:
    """Average a column. The mean of numbers is a 64-bit float."""
    return _Mean(column)


def minimum(column: str) -> Measure:
    """Find the least value of a column."""
    return _Minimum(column)


def maximum(column: str) -> Measure:
    """Find the greatest value of a column. NaN is greater than any number."""
    return _Maximum(column)


def first(column: str) -> Measure:
    """Find the value with the earliest event time, ignoring nulls."""
    return _First(column)


def last(column: str) -> Measure:
    """Find the value with the latest event time, ignoring nulls."""
    return _Last(column)


def distinct_count(column: str) -> Measure:
    """Count the distinct values of a column exactly. They are stored until the window closes."""
    return _Distinct(column)


def combine(column: str, function: Callable[[Any, Any], Any]) -> Measure:
    """Reduce a column with your own function, such as `combine("flags", operator.or_)`.

    Args:
        column: The column's name.
        function: Combines two values into one of the same type. It never receives None. It must be
            associative and commutative, because values are combined in any order.
    """
    if not callable(function):
        raise DefinitionError(f"combine({column!r}, ...) takes a function, not {function!r}")
    return _Combine(column, function)

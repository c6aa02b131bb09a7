"""What the table readers share: selecting columns, and converting text to declared types."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.errors import Busy
from conveyor_sdk.readers.row_offsets import without
from conveyor_sdk.tables.casts import lossless_cast

T = TypeVar("T")

LOOK_AGAIN_S = 10.0
_NAMES_SHOWN = 50


class UnreadableError(ValueError):
    """The file cannot be read as requested. The message continues the file's name."""


@contextmanager
def waiting_for_repair(path: str | Path) -> Iterator[None]:
    """Turn a file's errors into `Busy`, so that the source waits and loses nothing."""
    try:
        yield
    except UnreadableError as error:
        raise Busy(f"{path} {error}", after=LOOK_AGAIN_S) from error
    except (OSError, EOFError) as error:
        why = getattr(error, "strerror", None) or error
        raise Busy(f"{path} cannot be read: {why}", after=LOOK_AGAIN_S) from error


def check_options(columns: Sequence[str] | None, schema: pa.Schema | None) -> None:
    """Validate the `columns` and `schema` arguments of a reader."""
    if isinstance(columns, str):
        raise TypeError(f"columns must be a list of names, not the string {columns!r}")
    if columns is not None and (not columns or len(set(columns)) != len(columns)):
        raise ValueError(f"columns={columns!r}: name at least one column, and each only once")
    if schema is not None and not isinstance(schema, pa.Schema):
        raise TypeError(f"schema must be a pyarrow.schema(...), not {type(schema).__name__}")


def selected(
    found: pa.Schema, columns: Sequence[str] | None, declared: pa.Schema | None, advice: str = ""
) -> pa.Schema:
    """Return the schema of a reader's tables: the selected columns, with their declared types.

    Raises:
        UnreadableError: `columns` or `declared` names a column that is not in `found`.
    """
    fields = {field.name: field for field in declared or ()}
    for name in (*(columns or ()), *fields):
        if name not in found.names:
            raise UnreadableError(
                f"has no column {name!r}; it has {', '.join(found.names[:_NAMES_SHOWN])}. "
                f"Correct columns= or schema={advice}"
            )
    for name in columns or found.names:
        if len(found.get_all_field_indices(name)) > 1:
            raise UnreadableError(f"has two columns named {name!r}. Select others with columns=")
    return pa.schema(fields.get(name) or found.field(name) for name in columns or found.names)


def bisected(
    attempt: Callable[[int, int], T], start: int, stop: int, failed: dict[int, str]
) -> Iterator[T]:
    """Yield `attempt`'s results for the ranges of rows that it accepts, in order.

    Each row for which it raises `ArrowInvalid` is added to `failed`, with the message.
    """
    try:
        result = attempt(start, stop)
    except pa.ArrowInvalid as error:
        if stop - start <= 1:
            failed[start] = str(error)
            return
    else:
        yield result
        return
    middle = (start + stop) // 2
    yield from bisected(attempt, start, middle, failed)
    yield from bisected(attempt, middle, stop, failed)


def converted(table: pa.Table, schema: pa.Schema) -> tuple[pa.Table, dict[int, str]]:
    """Convert a table to `schema`.

    Returns:
        The rows that fit, and for the index of each other row the reason.

    Raises:
        UnreadableError: No value of a column's type can be converted to the declared type.
    """
    faults: dict[int, str] = {}
    columns = [_fitting(table[field.name], field, faults) for field in schema]
    if faults:
        return converted(table.filter(without(len(table), faults)), schema)[0], faults
    return pa.Table.from_arrays(columns, schema=schema), faults


def _fitting(column: pa.ChunkedArray, field: pa.Field, faults: dict[int, str]) -> pa.ChunkedArray:
    if not field.nullable and column.null_count:
        for row in pc.indices_nonzero(column.is_null()).to_pylist():
            faults.setdefault(row, f"column {field.name!r} is null, but is declared not nullable")
    if column.type == field.type:
        return column
    if not len(column):
        return pa.chunked_array([], field.type)
    failed: dict[int, str] = {}
    try:
        parts = list(bisected(lambda a, b: _cast(column[a:b], field.type), 0, len(column), failed))
    except (pa.ArrowNotImplementedError, pa.ArrowTypeError) as error:
        raise UnreadableError(
            f"has {column.type} in column {field.name!r}, which cannot be converted to "
            f"{field.type}. Declare another type in schema="
        ) from error
    for row, why in failed.items():
        faults.setdefault(
            row,
            f"column {field.name!r} is not a valid {field.type}: {why:.300}. Correct the value, or "
            "declare another type with schema=",
        )
    return pa.chunked_array([chunk for part in parts for chunk in part.chunks], field.type)


def _cast(values: pa.ChunkedArray, kind: pa.DataType) -> pa.ChunkedArray:
    if pa.types.is_string(values.type) and pa.types.is_time(kind):
        values = pc.binary_join_element_wise("1970-01-01", values, "T")
        return values.cast(pa.timestamp(kind.unit)).cast(kind)
    return lossless_cast(values, kind)

"""Recognizes Arrow tables and Polars and pandas frames, and converts between them.

Importing this module imports none of these libraries.
"""

from __future__ import annotations

import enum
import functools
import importlib.util
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from conveyor_sdk.errors import CodecError, text_of
from conveyor_sdk.record import Record

if TYPE_CHECKING:
    import pyarrow as pa

MISSING_EXTRA = "tables need pyarrow and numpy; install the extra conveyor-sdk[tables]"


class Form(enum.Enum):
    """A class in which user code holds a table: its package and its name."""

    TABLE = ("pyarrow", "Table")
    RECORD_BATCH = ("pyarrow", "RecordBatch")
    POLARS = ("polars", "DataFrame")
    PANDAS = ("pandas", "DataFrame")


_FORMS = {form.value: form for form in Form}


@dataclass(frozen=True, slots=True)
class Keyed:
    """A table that a transform emits, with the columns that hold its keys and event times.

    Use it when the outputs of one transform need different columns. Otherwise pass `key=` and
    `event_time=` to `@transform`.

    Attributes:
        table: A `pyarrow.Table` or `RecordBatch`, or a Polars or pandas `DataFrame`.
        key: The column with each row's key, if any.
        event_time: The column with each row's event time, if any.
    """

    table: Any
    key: str = ""
    event_time: str = ""


@dataclass(frozen=True, slots=True)
class Compressible(Keyed):
    """Internal. A table that is compressed if it is large, so that it still fits in a response."""


def form_for(hint: object) -> Form | None:
    """Return the form that a type hint asks for, or None if it is not a table class."""
    return _form_of_class(hint) if isinstance(hint, type) else None


@functools.lru_cache(maxsize=256)
def _form_of_class(kind: type) -> Form | None:
    names = ((base.__module__.partition(".")[0], base.__name__) for base in kind.__mro__)
    return next((_FORMS[name] for name in names if name in _FORMS), None)


def is_table(value: object) -> bool:
    """Whether a value is a `pyarrow.Table` or `RecordBatch`, or a Polars or pandas `DataFrame`."""
    kind: type = type(value)
    return _form_of_class(kind) is not None


def holds_table(value: object) -> bool:
    """Return whether a value is a table, or a `Record` of one."""
    inner = value.value if isinstance(value, Record) else value
    return type(inner) is not dict and is_table(inner)


@functools.cache
def has_extra() -> bool:
    """Whether the packages of the extra `tables` are installed."""
    return all(importlib.util.find_spec(name) for name in ("pyarrow", "numpy"))


def to_arrow(value: Any) -> pa.Table:
    """Convert any value for which `is_table` holds to a `pyarrow.Table`.

    The named levels of a pandas index become columns, and an unnamed index is dropped.

    Raises:
        CodecError: The value is not a table, Arrow cannot hold one of its columns, two columns
            have the same name, or it has rows but no columns.
    """
    form = form_for(type(value))
    if form is None:
        raise CodecError(
            f"expected a pyarrow Table or RecordBatch, or a Polars or pandas DataFrame, but got "
            f"{type(value).__name__}"
        )
    if not has_extra():
        raise CodecError(MISSING_EXTRA)
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency

    try:
        if form is Form.PANDAS:
            table = _module("pandas_frames").from_pandas(value)
        elif form is Form.POLARS:
            table = _module("polars_frames").from_polars(value)
        else:
            table = value if form is Form.TABLE else pa.Table.from_batches([value])
    except (pa.ArrowException, ValueError, TypeError, OverflowError) as error:
        why = "; ".join(map(text_of, error.args))
        raise CodecError(
            f"cannot convert the frame to Arrow: {why}. Give each column one name and one type"
        ) from error
    names = table.column_names
    if len(value) and not names:  # Most Arrow operations would silently drop these rows.
        raise CodecError("the table has rows but no columns; select at least one column")
    if len(set(names)) < len(names):
        twice = next(name for name in names if names.count(name) > 1)
        raise CodecError(f"the table has two columns named {twice!r}; rename one")
    return _module("column_types").portable(table)


def from_arrow(table: pa.Table, form: Form) -> Any:
    """Convert a table to the form that a handler asks for."""
    if form is Form.TABLE:
        return table
    if form is Form.POLARS:
        return _module("polars_frames").to_polars(table)
    if form is Form.PANDAS:
        return _module("pandas_frames").to_pandas(table)
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency

    return pa.record_batch([one.combine_chunks() for one in table.columns], schema=table.schema)


@functools.cache
def _module(name: str) -> Any:
    """Import a sibling module on first use, because it imports an optional dependency."""
    return importlib.import_module(f"conveyor_sdk.tables.{name}")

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


@functools.cache
def has_extra() -> bool:
    """Whether the packages of the extra `tables` are installed."""
    return all(importlib.util.find_spec(name) for name in ("pyarrow", "numpy"))


def to_arrow(value: Any) -> pa.Table:
    """Convert any value for which `is_table` holds to a `pyarrow.Table`.

    The named levels of a pandas index become columns, and an unnamed index is dropped.

    Raises:
        CodecError: The value is not a table, Arrow cannot hold one of its columns, or two columns
            have the same name.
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
            table = _from_pandas(value)
        elif form is Form.POLARS:
            table = _from_polars(value)
        else:
            table = value if form is Form.TABLE else pa.Table.from_batches([value])
    except (pa.ArrowException, ValueError, TypeError, OverflowError) as error:
        why = "; ".join(map(text_of, error.args))
        raise CodecError(
            f"cannot convert the frame to Arrow: {why}. Give each column one name and one type"
        ) from error
    names = table.column_names
    if len(set(names)) < len(names):
        twice = next(name for name in names if names.count(name) > 1)
        raise CodecError(f"the table has two columns named {twice!r}; rename one")
    for field in table.schema if form is Form.PANDAS else ():
        if pa.types.is_dictionary(field.type) and hasattr(field.type.value_type, "storage_type"):
            raise CodecError(  # Arrow would write a stream that it cannot read.
                f"column {field.name!r} has categories that Arrow cannot send, such as the "
                "intervals of pandas.cut; pass labels=, or convert it with astype(str)"
            )
    return without_views(table)


def from_arrow(table: pa.Table, form: Form) -> Any:
    """Convert a table to the form that a handler asks for."""
    if form is Form.TABLE:
        return table
    if form is Form.POLARS:
        import polars as pl  # noqa: PLC0415 - only if the handler's hint is from Polars

        for field in table.schema:
            if "decimal256" in str(field.type):  # Polars would panic.
                raise CodecError(
                    f"Polars cannot hold column {field.name!r} of type {field.type}; convert it "
                    "with schema=, or take a pyarrow.Table"
                )
        return pl.from_arrow(table, rechunk=False)
    if form is Form.PANDAS:
        return _to_pandas(table)
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency

    return pa.record_batch([one.combine_chunks() for one in table.columns], schema=table.schema)


def without_views(table: pa.Table) -> pa.Table:
    """Replace string and binary views, which few kernels support and which cannot be sliced."""
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency

    plain = {pa.string_view().id: pa.large_string(), pa.binary_view().id: pa.large_binary()}
    for place, field in enumerate(table.schema):
        if (kind := plain.get(field.type.id)) is not None:
            table = table.set_column(place, field.with_type(kind), table[place].cast(kind))
    return table


def _from_polars(frame: Any) -> pa.Table:
    for name, kind in frame.schema.items():
        if kind.is_object():  # Polars would export the objects' addresses.
            raise TypeError(f"column {name!r} holds Python objects")
        if "Int128" in str(kind):
            raise TypeError(f"column {name!r} is {kind}, which Arrow lacks; cast it to Decimal")
    return frame.to_arrow()


def _from_pandas(frame: Any) -> pa.Table:
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency

    if named := [name for name in frame.index.names if name is not None and name not in frame]:
        frame = frame.reset_index(level=named)
    return pa.Table.from_pandas(frame, preserve_index=False, nthreads=1).replace_schema_metadata()


def _to_pandas(table: pa.Table) -> Any:
    """Use nullable types for integers and booleans, and Arrow's where NumPy's lose something.

    The types depend only on the schema, never on whether a table happens to contain a null.
    """
    import pandas as pd  # noqa: PLC0415 - only if the handler's hint is from pandas
    import pyarrow as pa  # noqa: PLC0415 - an optional dependency

    def dtype(kind: pa.DataType) -> object:
        if pa.types.is_integer(kind):
            sign = "" if pa.types.is_signed_integer(kind) else "U"
            return pd.api.types.pandas_dtype(f"{sign}Int{kind.bit_width}")
        if pa.types.is_boolean(kind):
            return pd.BooleanDtype()
        is_native = (
            pa.types.is_floating(kind)
            or pa.types.is_timestamp(kind)
            or pa.types.is_duration(kind)
            or pa.types.is_dictionary(kind)
            or kind in (pa.string(), pa.large_string())
        )
        return None if is_native else pd.ArrowDtype(kind)

    return table.to_pandas(types_mapper=dtype, ignore_metadata=True, use_threads=False)

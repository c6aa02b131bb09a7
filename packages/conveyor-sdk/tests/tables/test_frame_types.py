"""Types that only some libraries have, and conversions that Arrow would get silently wrong."""

import json
from datetime import UTC, date, datetime, time
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from conveyor_sdk.errors import CodecError
from conveyor_sdk.readers import parquet_tables
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.casts import lossless_cast
from conveyor_sdk.tables.frames import Form, from_arrow, to_arrow
from conveyor_sdk.tables.json_rows import TableBuilder, to_records
from conveyor_sdk.tables.row_metadata import Columns

NOON = datetime(2024, 7, 1, 12, tzinfo=UTC)
LOCAL = NOON.replace(tzinfo=None)
MONTHS = pd.PeriodIndex(["2024-05", None], freq="M")
each_nesting = pytest.mark.parametrize(
    ("of_type", "of_value"),
    [
        (lambda kind: kind, lambda one: one),
        (pa.list_, lambda one: [one]),
        (lambda kind: pa.list_(kind, 1), lambda one: [one]),
        (lambda kind: pa.struct({"a": pa.large_list(kind)}), lambda one: {"a": [one]}),
        (lambda kind: pa.map_(pa.string(), kind), lambda one: [("a", one)]),
    ],
    ids=["flat", "list", "fixed", "struct", "map"],
)


def sent(frame: object) -> list[Any]:
    table = ipc.decode(ipc.encode(to_arrow(frame)))
    return list(map(json.loads, to_records(table, Columns()).payloads))


@pytest.mark.parametrize(
    ("column", "expected"),
    [
        (MONTHS, ["2024-05", None]),
        (pd.Categorical(MONTHS), ["2024-05", None]),
        (pd.interval_range(0, 1, closed="left"), ["[0, 1)"]),
        (pd.cut([1, 9], [0, 2]), ["(0, 2]", None]),
        (pd.Series([date(2024, 1, 2), None, np.nan], dtype=object), ["2024-01-02", None, None]),
        (pd.Series([NOON, pd.NaT], dtype=object), [NOON.isoformat(), None]),
        (pd.Series([np.ones(1), [2, None], None]), [[1.0], [2.0, None], None]),
    ],
)
def test_pandas_values_have_the_forms_of_records(column: Any, expected: list[Any]) -> None:
    frame = pd.DataFrame({"v": column})
    before = frame.copy()
    assert [row["v"] for row in sent(frame)] == expected
    assert frame.equals(before)


def test_periods_and_intervals_that_are_already_in_arrow_become_strings() -> None:
    days = pd.interval_range(pd.Timestamp("2024"), periods=2)
    table = pa.Table.from_pandas(pd.DataFrame({"p": MONTHS, "i": days}))
    assert sent(table) == [{"p": "2024-05", "i": str(days[0])}, {"p": None, "i": str(days[1])}]
    names = {"ARROW:extension:name": "pandas.period", "ARROW:extension:metadata": '{"freq":"M"}'}
    unregistered = pa.schema([pa.field("p", pa.int64(), metadata=names)])
    assert sent(pa.table({"p": [652]}, unregistered)) == [{"p": "2024-05"}]
    with pytest.raises(CodecError, match="column 's' has pandas periods"):
        to_arrow(pa.table({"s": table.to_struct_array()}))


@pytest.mark.parametrize(
    "values",
    [
        [date(2024, 1, 1), LOCAL],
        [LOCAL, NOON],
        [NOON, LOCAL],
        [LOCAL, 5],
        [1.5, True],
        ["a", b"b"],
        [pd.Timestamp(1)],
        [pd.Timedelta(1)],
        [time(1, tzinfo=UTC)],
        [{"a": [date(2024, 1, 1), LOCAL]}],
    ],
    ids=str,
)
def test_pandas_objects_are_not_coerced(values: list[Any]) -> None:
    with pytest.raises(CodecError, match="column 'v' would be"):
        to_arrow(pd.DataFrame({"v": pd.Series(values, dtype=object)}))


def test_no_named_index_is_lost() -> None:
    frame = pd.DataFrame({"k": MONTHS[:1], "n": [3]})
    assert sent(frame.set_index("k", drop=False)) == [{"k": "2024-05", "n": 3}]
    assert sent(frame.groupby("k").agg({"n": ["max"]})) == [{"k": "2024-05", "n_max": 3}]
    with pytest.raises(CodecError, match="both named 'k'"):
        to_arrow(frame.groupby("k").agg(k=("n", "sum")))


def test_polars_types_are_sent_by_value_or_rejected() -> None:
    enum = pl.Series(["Int128"], dtype=pl.Enum(["a", "Int128"]))
    frame = pl.DataFrame({"e": enum, "c": enum.cast(pl.Categorical), "s": [{"Int128": 1}]})
    assert sent(frame) == [{"e": "Int128", "c": "Int128", "s": {"Int128": 1}}]
    for column in (pl.Series([[1]], dtype=pl.List(pl.Int128)), pl.Series([object()])):
        with pytest.raises(CodecError, match="column 'v'"):
            to_arrow(pl.DataFrame({"v": column}))


@each_nesting
@pytest.mark.parametrize("kind", [pa.timestamp("s"), pa.duration("s")], ids=str)
def test_a_time_that_overflows_in_polars_fails_only_its_row(
    of_type: Any, of_value: Any, kind: pa.DataType
) -> None:
    table = pa.table({"v": pa.array(map(of_value, [5, 10**17, 6]), of_type(kind))})
    with pytest.raises(CodecError, match="Polars cannot hold column 'v'"):
        from_arrow(table, Form.POLARS)
    for good in (table[:1], table[2:]):
        assert sent(from_arrow(good, Form.POLARS)) == sent(good)


@each_nesting
@pytest.mark.parametrize("zone", ["+05:30", "-03:30", "-14:00", "+02:00", "+00:00"])
def test_polars_gets_the_instants_of_any_offset(of_type: Any, of_value: Any, zone: str) -> None:
    table = pa.table({"v": pa.array([of_value(NOON)], of_type(pa.timestamp("us", zone)))})
    assert to_arrow(from_arrow(table, Form.POLARS)).to_pylist() == table.to_pylist()


@pytest.mark.parametrize("form", [Form.POLARS, Form.PANDAS])
@pytest.mark.parametrize(
    "column",
    [
        pa.array([NOON], pa.timestamp("s", "-02:00")).dictionary_encode(),
        pa.array([UUID(int=1).bytes, None], pa.uuid()),
        pa.array([date(2024, 1, 2)], pa.date64()),
    ],
    ids=lambda column: str(column.type),
)
def test_a_frame_keeps_the_json_of_a_column(form: Form, column: pa.Array) -> None:
    table = pa.table({"v": column})
    assert sent(from_arrow(table, form)) == sent(table)


@each_nesting
@pytest.mark.parametrize(
    ("old", "new", "good", "bad", "expected"),
    [
        (pa.timestamp("s"), pa.timestamp("ns"), LOCAL, 10**11, LOCAL),
        (pa.timestamp("s"), pa.timestamp("s", "+02:00"), None, LOCAL, None),
        (pa.int8(), pa.bool_(), 1, 5, True),
        (pa.float64(), pa.float32(), 0.5, 1e300, 0.5),
        (pa.string(), pa.decimal128(9, 0), "7", str(2**128 + 1), Decimal(7)),
        (pa.string(), pa.decimal128(9, 2), "7e1", "1e300", Decimal(70)),
        (pa.int64(), pa.decimal128(4, 2), 7, 100, Decimal(7)),
        (pa.float64(), pa.decimal128(4, 2), 0.1, 0.125, Decimal("0.1")),
    ],
    ids=str,
)
def test_casts_check_values_at_any_depth(
    of_type: Any, of_value: Any, old: Any, new: Any, good: Any, bad: Any, expected: Any
) -> None:
    values = pa.array([of_value(good), of_value(bad)], of_type(old))
    with pytest.raises(pa.ArrowInvalid):
        lossless_cast(values, of_type(new))
    assert lossless_cast(values[:1], of_type(new)).to_pylist() == [of_value(expected)]


def test_int96_timestamps_do_not_wrap(tmp_path: Path) -> None:
    end = datetime.max
    rows, path = [{"flat": end, "nested": [end]}], tmp_path / "spark.parquet"
    table = pa.Table.from_pylist(rows)
    pq.write_table(table, path, use_deprecated_int96_timestamps=True, store_schema=False)
    assert [one.to_pylist() for one, _ in parquet_tables(path)] == [rows]


def test_a_half_float_does_not_overflow() -> None:
    built = TableBuilder(pa.schema({"v": pa.float16()})).build([b'{"v":1e10}', b'{"v":1.5}'])
    assert built.table.to_pylist() == [{"v": 1.5}]

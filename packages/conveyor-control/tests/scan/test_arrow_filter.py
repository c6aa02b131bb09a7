"""Filters follow SQL semantics for every column type, or fail with a clear error."""

from __future__ import annotations

import sqlite3
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_control.core.scan_filter import FilterError
from conveyor_control.scan.arrow_filter import ArrowFilter

ROWS = pa.record_batch(
    {
        "n": pa.array([0, 1, 2, 3, None], pa.int8()),
        "big": pa.array([0, 2**63 + 5, 2**64 - 1, 7, None], pa.uint64()),
        "x": pa.array([0.5, 1.0, 2.5, None, 3.0]),
        "s": pa.array(["it's", "b%", "", None, "Bo"]),
        "d": pa.array(["a", "b", "a", None, "c"]).dictionary_encode(),
        "at": pa.array([datetime(2026, 1, day, tzinfo=UTC) for day in range(1, 6)]),
        "ok": pa.array([True, False, True, None, False]),
        "raw": pa.array([b"a", b"b", None, b"", b"c"]),
        "m": pa.array([Decimal("1.10"), Decimal("2.20"), None, Decimal(0), Decimal(9)]),
    }
)


def places(text: str) -> list[int]:
    """Return the indexes of the rows that pass a filter."""
    numbered = ROWS.append_column("row", pa.array(range(5)))
    return ArrowFilter(text, numbered.schema).apply(numbered).column("row").to_pylist()


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("n > 1", [2, 3]),
        ("1 < n", [2, 3]),
        ("n > 1.5", [2, 3]),
        ("n >= 1.5 AND n <= 2.5", [2]),
        ("n = 1.5", []),
        ("n != 1.5", [0, 1, 2, 3]),
        ("n < 1000", [0, 1, 2, 3]),
        ("n > -1000", [0, 1, 2, 3]),
        ("n >= 1e300", []),
        ("NOT n > 1", [0, 1]),
        ("big > -1", [0, 1, 2, 3]),
        (f"big > {2**63}", [1, 2]),
        (f"big = {2**64 - 1}", [2]),
        ("x = 1", [1]),
        ("x > n", [0, 2]),
        ("s = 'it''s'", [0]),
        ("s LIKE 'b%'", [1]),
        ("s ILIKE 'b%'", [1, 4]),
        (r"s LIKE '_\%'", [1]),
        ("s IS NULL OR s = ''", [2, 3]),
        ("d = 'a'", [0, 2]),
        ("d LIKE 'a%' OR d LIKE 'c'", [0, 2, 4]),
        ("d IN ('a', 'c')", [0, 2, 4]),
        ("n IN (1, 2.0, 2.5, 1000)", [1, 2]),
        ("n NOT IN (1, 2)", [0, 3]),
        ("n NOT IN (1, NULL)", []),
        ("at >= '2026-01-04'", [3, 4]),
        ("at = '2026-01-02T02:00:00+02:00'", [1]),
        ("at BETWEEN '2026-01-02' AND '2026-01-03 12:00'", [1, 2]),
        ("ok", [0, 2]),
        ("NOT ok", [1, 4]),
        ("ok = false", [1, 4]),
        ("raw = 'a'", [0]),
        ("m > 1.1 AND m < 3", [1]),
        ("true", [0, 1, 2, 3, 4]),
        ("1 = 2", []),
        ('"n" = 1 OR "x" = 3.0', [1, 4]),
    ],
)
def test_rows_are_left_for_which_it_is_true(text: str, left: list[int]) -> None:
    assert places(text) == left


@pytest.mark.parametrize(
    ("text", "match"),
    [
        ("", "the end: expected a column"),
        ("n =", r"at character 4 .* the end: expected a column"),
        ("n = 1 OR", "the end: expected"),
        ("n ~ 1", "at character 3 of the filter, '~ 1'"),
        ("n = 'x' x", "expected AND, OR or the end"),
        ("s = 'open", "at character 5"),
        ('s = "Bo"', "no column 'Bo'; the columns are n, big.* single quotes"),
        ("m.__class__", "at character 2"),
        ("len(s) = 1", "at character 4"),
        ("n = NULL", "use IS NULL"),
        ("n = '1'", "'1' cannot be compared with a column of type int8"),
        ("s = 1", "1 cannot be compared with a column of type string"),
        ("n = true", "True cannot be compared"),
        ("at > 'soon'", "'soon' is not a valid timestamp.*write it like"),
        ("n", "the filter has type int8"),
        ("n AND ok", "does not match the table"),
        ("n LIKE 'a'", "does not match the table"),
        ("(" * 51 + "ok" + ")" * 51, "at most 50 levels"),
        ("n = " + "1" * 41, "expected a column, a number"),
        ("x" * 70_000, "at most 65536 characters"),
    ],
)
def test_what_cannot_be_meant_is_refused_before_any_row(text: str, match: str) -> None:
    with pytest.raises(FilterError, match=match):
        ArrowFilter(text, ROWS.schema)


def test_a_name_that_two_columns_have_is_refused() -> None:
    twice = pa.schema([("a", pa.int8()), ("a", pa.int8())])
    with pytest.raises(FilterError, match="2 columns are named 'a'"):
        ArrowFilter("a = 1", twice)


NUMBERS = st.one_of(st.integers(-3, 3), st.sampled_from([0.5, -1.5, 200, -200]))
COMPARISONS = st.builds(
    "{} {} {}".format,
    st.sampled_from(["a", "b"]),
    st.sampled_from(["=", "!=", "<", "<=", ">", ">="]),
    NUMBERS,
)
LISTS = st.builds(
    lambda name, negated, values: f"{name} {negated} IN ({', '.join(map(str, values))})",
    st.sampled_from(["a", "b"]),
    st.sampled_from(["", "NOT"]),
    st.lists(st.one_of(NUMBERS, st.just("NULL")), min_size=1, max_size=3),
)
FILTERS: st.SearchStrategy[str] = st.recursive(
    st.one_of(COMPARISONS, LISTS, st.sampled_from(["a IS NULL", "b IS NOT NULL", "a < b"])),
    lambda inner: st.one_of(
        st.builds("({} AND {})".format, inner, inner),
        st.builds("({} OR {})".format, inner, inner),
        st.builds("NOT ({})".format, inner),
    ),
    max_leaves=6,
)
CELLS = st.one_of(st.none(), st.integers(-3, 3))


@pytest.mark.long
@settings(max_examples=120, deadline=None, derandomize=True)
@given(FILTERS, st.lists(st.tuples(CELLS, CELLS), max_size=8))
def test_it_leaves_the_rows_that_a_database_leaves(text: str, rows: list[tuple[Any, Any]]) -> None:
    """A filter selects the same rows as SQLite, including with NULL, `IN` and `NOT`."""
    with sqlite3.connect(":memory:") as database:
        database.execute("CREATE TABLE t (a INTEGER, b INTEGER)")
        database.executemany("INSERT INTO t VALUES (?, ?)", rows)
        wanted = database.execute(f"SELECT a, b FROM t WHERE {text} ORDER BY rowid").fetchall()
    database.close()
    schema = pa.schema([("a", pa.int8()), ("b", pa.int64())])
    batch = pa.RecordBatch.from_pylist([{"a": a, "b": b} for a, b in rows], schema)
    left = ArrowFilter(text, schema).apply(batch).to_pylist()
    assert [(row["a"], row["b"]) for row in left] == wanted

"""Partial results give DuckDB's values, names and types, however the rows are divided."""

import pyarrow as pa
import pytest

from conveyor_sql.planning import syntax
from conveyor_sql.planning.partials import decompose
from conveyor_sql.sandbox import Sandbox

SANDBOX = Sandbox()
ANY_TYPE = (
    "count(x), min(x), max(x), avg(x), avg(x) FILTER (i % 2 = 0), arg_min(x, i), max_by(x, i)"
)


def check(query, value="n"):
    rows = SANDBOX.run(
        f"SELECT i, nullif(i % 5, 0) AS k, if(i % 7 = 0 OR k = 1, NULL, {value}) AS x"
        " FROM (SELECT i, i * i * 7919 % 10007 - 3000 AS n FROM range(200) t(i))"
    )
    partials = decompose(syntax.parse(query), None)
    stored = SANDBOX.run(partials.start, {"input": rows[:3]})
    for part in (rows[3:90], rows[90:]):
        both = pa.concat_tables([stored, SANDBOX.run(partials.start, {"input": part})])
        stored = SANDBOX.run(partials.merge, {"$partials": both})
    found = SANDBOX.run(f"{partials.finish} ORDER BY 1", {"$partials": stored})
    assert len(found)
    assert found == SANDBOX.run(f"{query} ORDER BY 1", {"input": rows})


@pytest.mark.long
@pytest.mark.parametrize(
    "value",
    ["n", "n::SMALLINT", "(n % 99)::TINYINT", "n * 987654321098765", "n * 0.001", "n::FLOAT / 8"],
)
def test_numbers(value):
    check(f"SELECT k, sum(x), {ANY_TYPE} FROM input GROUP BY k", value)


@pytest.mark.parametrize(
    "value",
    ["to_months(i) + to_days(n) + to_seconds(n)", "to_timestamp(n)", "DATE '2024-01-01' + n::INT"],
)
def test_times_and_intervals(value):
    check(f"SELECT k, {ANY_TYPE} FROM input GROUP BY k", value)


@pytest.mark.long
@pytest.mark.parametrize(
    "query",
    [
        "SELECT count(*), count_if(x > 0), sum(x > 0), arg_max(x, i) FILTER (i < 99) FROM input",
        "SELECT k, bool_and(x > 0), bool_or(x > 0), bit_and(x), bit_xor(x) FROM input GROUP BY k",
        "SELECT k % 2 + 1, round(sum(x) / count(*), 1) + k % 2 FROM input GROUP BY k % 2",
        "SELECT k, sum(x) AS x FROM input GROUP BY k HAVING x > 0 AND min(i) > 0",
        "SELECT -k AS k, count(*) FROM input GROUP BY k HAVING k > 1",
        "SELECT k, sum(x) AS s FROM input GROUP BY k QUALIFY rank() OVER (ORDER BY s) < 3",
        "SELECT k FROM input GROUP BY k",
    ],
)
def test_expressions_and_clauses(query):
    check(query)


@pytest.mark.parametrize(
    "item",
    ["median(x)", "count(DISTINCT x)", "max(x, 3)", "any_value(x ORDER BY i)", "min(x COLLATE de)"],
)
def test_other_aggregates_need_their_rows(item):
    assert decompose(syntax.parse(f"SELECT k, {item} FROM input GROUP BY k"), None) is None

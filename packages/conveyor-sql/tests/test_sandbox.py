"""The sandbox keeps types exact, classifies errors, and reaches nothing outside itself."""

import math
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pyarrow as pa
import pytest

from conveyor_sdk.tables.json_rows import TableBuilder, to_records
from conveyor_sdk.tables.row_metadata import Columns
from conveyor_sql.errors import DataError, LimitError, QueryError
from conveyor_sql.sandbox import Sandbox

ROWS = {"input": pa.table({"n": [1, 2], "text": ["1", "x"]})}


@pytest.fixture(scope="module")
def sandbox():
    with closing(Sandbox(memory_bytes=16 << 20, timeout_s=600)) as opened:
        yield opened


def values(table):
    return table.column(0).to_pylist()


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        ("FROM 'own.csv'", "disabled"),
        ("FROM read_text('own.csv')", "disabled"),
        ("FROM glob('*')", "disabled"),
        ("FROM query('FROM read_csv(''own.csv'')')", "disabled"),
        ("FROM sqlite_scan('own.csv', 't')", "not in the catalog"),
        ("FROM enable_logging()", "locked"),
        ("FROM connection", "does not exist"),  # A Python variable in the calling frame.
        ("COPY (SELECT 1) TO 'out.csv'", "one SELECT"),
        ("ATTACH 'out.db'", "one SELECT"),
        ("LOAD './own.csv'", "one SELECT"),
        ("SELECT 1; SET threads = 4", "one SELECT"),
    ],
)
def test_a_query_reaches_nothing_else(sandbox, tmp_path, monkeypatch, query, reason):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "own.csv").write_text("a\n1\n")
    with pytest.raises(QueryError, match=reason):
        sandbox.run(query)
    assert [one.name for one in tmp_path.iterdir()] == ["own.csv"]


@pytest.mark.parametrize("query", ["FROM range(1e9::INT)", "FROM range(1e7::INT) ORDER BY -#1"])
def test_memory_is_limited_without_spilling(sandbox, tmp_path, monkeypatch, query):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(LimitError, match="16 MiB"):
        sandbox.run(query)
    assert not list(tmp_path.iterdir())
    assert values(sandbox.run("SELECT 1")) == [1]


def test_time_is_limited():
    with closing(Sandbox(timeout_s=0.02)) as hurried, pytest.raises(LimitError, match="timeout"):
        hurried.run("SELECT max(hash(range)) FROM range(1e15::BIGINT)")


def test_an_error_points_at_characters_not_bytes(sandbox):
    with pytest.raises(QueryError) as raised:
        sandbox.describe("SELECT 'ü',\n  'é', cents FROM input", ROWS)
    message, *excerpt = str(raised.value).splitlines()
    assert message.startswith('line 2, column 8: Referenced column "cents" not found')
    assert excerpt == ["    'é', cents FROM input", "         ^^^^^"]


@pytest.mark.parametrize("position", [0, 49, 50, 150, 299])
def test_a_long_line_is_cut_around_the_error(position):
    query = ("a" * position + "!").ljust(300, "a")
    _, line, carets = str(QueryError("wrong", query=query, position=position)).splitlines()
    assert line.index("!") == carets.index("^")
    assert len(line) < 110


def test_a_bad_value_is_a_data_error_even_late_in_the_result(sandbox):
    for rows in (1, 300_000):
        with pytest.raises(DataError, match=r"^Could not convert string 'x'"):
            sandbox.run(
                "SELECT t::INT FROM input", {"input": pa.table({"t": list("1" * rows + "x")})}
            )


def test_filters_have_the_semantics_of_sql_not_of_arrow(sandbox):
    table = pa.table({"s": pa.array("abc", pa.string_view()), "x": [1, math.nan, None]})
    assert values(sandbox.run("FROM t WHERE x <= 'nan'::DOUBLE", {"t": table})) == ["a", "b"]
    assert values(sandbox.run("FROM t WHERE x > 1", {"t": table})) == ["b"]


def test_types_survive_between_queries(sandbox):
    kinds = "HUGEINT UHUGEINT[] UUID JSON BOOL BOOL[] BIT TIMETZ INTERVAL TIMESTAMP_NS VARIANT"
    query = "SELECT " + ", ".join(f"NULL::{kind}" for kind in kinds.split())
    assert sandbox.describe("FROM t", {"t": sandbox.run(query)}) == sandbox.describe(query)


@pytest.mark.parametrize(
    ("expression", "kind", "expected"),
    [
        ("unnest([-1, NULL, 9223372036854775807])::HUGEINT", pa.int64(), [-1, None, 2**63 - 1]),
        ("[sum(2)]", pa.list_(pa.int64()), [[2]]),
        ("{a: 1::HUGEINT, b: true}", pa.struct({"a": "int64", "b": "bool"}), [{"a": 1, "b": True}]),
        ("INTERVAL '1 month 2 hours'", pa.string(), ["1 month 02:00:00"]),
        ("'b'::ENUM('a', 'b')", pa.string(), ["b"]),
        ("union_value(a := 1)", pa.json_(), ['{"a":1}']),
        ("[1::VARIANT, 'a'::VARIANT]", pa.json_(), ['[1,"a"]']),
    ],
)
def test_results_are_exported_in_common_types(sandbox, expression, kind, expected):
    result = sandbox.run(f"SELECT {expression}")
    for start in (0, 1):
        table = sandbox.exported(result[start:])
        assert (table.schema.types, values(table)) == ([kind], expected[start:])


@pytest.mark.parametrize("number", [2**63, -(2**63) - 1, 2**64])
def test_a_sum_beyond_64_bits_is_not_truncated(sandbox, number):
    with pytest.raises(DataError, match=rf"'total'.*{number}.*DECIMAL"):
        sandbox.exported(sandbox.run(f"SELECT sum({number}) AS total"))


@pytest.mark.parametrize("kind", ["DATE", "TIMESTAMPTZ", "TIMESTAMP_NS"])
def test_an_infinite_time_does_not_become_a_real_one(sandbox, kind):
    assert values(sandbox.exported(sandbox.run(f"SELECT NULL::{kind}"))) == [None]
    for value in ("infinity", "-infinity"):
        with pytest.raises(DataError, match="infinite"):
            sandbox.exported(sandbox.run(f"SELECT '{value}'::{kind}"))


@pytest.mark.parametrize(
    "value", ["['infinity'::DATE]", "{a: MAP {1: '-infinity'::TIMESTAMP}}", "TIME '24:00:00'"]
)
def test_other_times_that_arrow_lacks_are_rejected(sandbox, value):
    with pytest.raises(DataError, match="result column 'v' has"):
        sandbox.exported(sandbox.run(f"SELECT {value} AS v"))


def test_a_json_column_is_a_value_in_a_record_not_a_string(sandbox):
    table = sandbox.run("""SELECT unnest(['{"a":\n 1.5}', '"x"', NULL])::JSON AS j""")
    payloads = to_records(table, Columns()).payloads
    assert payloads == [b'{"j":{"a":1.5}}', b'{"j":"x"}', b'{"j":null}']
    assert values(TableBuilder(table.schema).build(payloads)[0]) == ['{"a":1.5}', '"x"', None]


def test_repeated_names_are_numbered_as_in_duckdb(sandbox):
    query = "SELECT 1 id, 2 ID, 3 id, 4 id_1"
    assert sandbox.exported(sandbox.run(query)) == sandbox.run(f"FROM ({query})")


def test_a_load_frees_the_former_table_and_a_failed_one_keeps_it(sandbox):
    for number in range(20):
        sandbox.load("numbers", pa.table({"n": pa.repeat(number, 120_000)}))
    with pytest.raises(LimitError):
        sandbox.load("numbers", pa.table({"n": pa.repeat(0, 4_000_000)}))
    assert values(sandbox.run("SELECT DISTINCT n FROM numbers")) == [19]


def test_threads_see_their_own_rows(sandbox):
    def echo(number):
        return values(sandbox.run("FROM input", {"input": pa.table({"n": [number]})}))[0]

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(echo, range(40))) == list(range(40))


FORKING = """
import os, signal, threading
import pyarrow as pa
from conveyor_sql.sandbox import Sandbox
from conveyor_sdk.tables.json_rows import TableBuilder, to_records
from conveyor_sdk.tables.row_metadata import Columns

sandbox = Sandbox()
sandbox.load("t", pa.table({"at": pa.array([0], pa.timestamp("us", "UTC"))}))
holder = threading.Thread(target=sandbox._lock.acquire)
holder.start()
holder.join()
if os.fork():
    os.wait()
else:
    signal.alarm(100)
    print(sandbox.run("SELECT #1::VARCHAR FROM t")[0][0], flush=True)
    os._exit(0)
"""


@pytest.mark.long
@pytest.mark.processes
def test_a_forked_child_has_the_tables_and_ignores_the_locale(monkeypatch):
    monkeypatch.setenv("TZ", "Asia/Bangkok")
    monkeypatch.setenv("LC_ALL", "th_TH.UTF-8")
    output = subprocess.check_output([sys.executable, "-c", FORKING], text=True, timeout=120)
    assert output == "1970-01-01 00:00:00+00\n"

"""`jsonl_tables`, `csv_tables` and `parquet_tables`: values, types, bad lines and resuming."""

from __future__ import annotations

import gzip
import json
from datetime import UTC, date, datetime, time
from decimal import Decimal
from pathlib import Path
from unittest.mock import patch

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_sdk import Busy, source
from conveyor_sdk.readers import csv_rows, csv_tables, jsonl_tables, parquet_tables
from conveyor_sdk.readers.csv import tables as csv_module
from conveyor_sdk.readers.jsonl import inference
from conveyor_sdk.readers.jsonl import tables as jsonl_module
from conveyor_sdk.testing import run_pipeline


def read(reader, path, resume=None, **options):
    """Return the good rows with their offsets, the bad rows, and the schemas."""
    rows, bad, schemas = [], [], set()
    for table, offsets in reader(path, resume, **options):
        table.validate(full=True)
        rows += zip(table.to_pylist(), offsets.values.tolist(), strict=True)
        bad += offsets.bad_rows
        schemas.add(table.schema)
    return rows, bad, schemas


def values(rows):
    return [row for row, _ in rows]


@pytest.fixture
def written(tmp_path):
    def write(content):
        path = tmp_path / "file"
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return path

    return write


@pytest.fixture
def small_sample(monkeypatch):
    monkeypatch.setattr(inference, "SAMPLE_BYTES", 200)


def test_json_types_hold_the_values_exactly(written):
    path = written(
        '{"zip":"01234","at":"2026-01-01T00:00:00Z","id":9007199254740993,"x":1,"none":null,'
        '"big":18446744073709551616,"exact":0.12345678901234567890123,"o":{"l":[1]},"e":[null]}\n'
        '{"x":0.1}'
    )
    rows, bad, _ = read(jsonl_tables, path)
    assert not bad
    assert rows[0][0] == {
        "zip": "01234",
        "at": "2026-01-01T00:00:00Z",
        "id": 9007199254740993,
        "x": 1.0,
        "none": None,
        "big": 18446744073709551616,
        "exact": Decimal("0.12345678901234567890123"),
        "o": {"l": [1]},
        "e": [None],
    }
    assert rows[1][0] == dict.fromkeys(rows[0][0]) | {"x": 0.1}


GOOD = '{"n":1,"x":0.5,"s":"a","o":{"k":1}}\n'


@pytest.mark.usefixtures("small_sample")
@pytest.mark.parametrize("columns", [None, ["n", "x", "s", "o"]])
@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b'{"n":"2"}', "column 'n'"),
        (b'{"n":1.5}', "column 'n'"),
        (b'{"n":9223372036854775808}', "column 'n'"),
        (b'{"s":7}', "column 's'"),
        (b'{"x":9007199254740993}', "column 'x'"),
        (b'{"x":0.12345678901234567890123}', "column 'x'"),
        (b'{"o":{"k":1,"new":2}}', "column 'o.new'"),
        (b'{"n":1,"n":2}', "column 'n'"),
        (b'{"n":1}{"n":2}', "not valid JSON"),
        (b'{"n":', "not valid JSON"),
        (b'{"s":"\xff"}', "not UTF-8"),
        (b"[1]", "not a JSON object"),
        (b"null", "not a JSON object"),
    ],
)
def test_a_bad_json_line_is_one_bad_row(written, line, reason, columns):
    path = written(GOOD.encode() * 20 + line + b"\n" + GOOD.encode() * 5)
    rows, (bad,), _ = read(jsonl_tables, path, columns=columns)
    assert values(rows) == [json.loads(GOOD)] * 25
    assert reason in bad.reason
    assert bad.text == line.decode(errors="replace")
    assert rows[19][1] < bad.offset < rows[20][1]


@pytest.mark.usefixtures("small_sample")
def test_a_late_column_is_typed_or_reported_but_never_dropped(written):
    path = written('{"a":1,"b":null}\n' * 100 + '{"a":2,"b":2.5}\n{"a":3,"c":true}\n')
    rows, (bad,), _ = read(jsonl_tables, path)
    assert rows[-1][0] == {"a": 2, "b": 2.5}
    assert "column 'c'" in bad.reason
    assert read(jsonl_tables, path, columns=["c", "a"])[0][-1][0] == {"c": True, "a": 3}
    assert not read(jsonl_tables, path, schema=pa.schema({"c": pa.bool_()}))[1]
    with pytest.raises(Busy, match="has no column 'd'; it has a, b"):
        read(jsonl_tables, path, columns=["d"])


def test_unselected_columns_cannot_break_a_line(written):
    """Arrow's inference loses leading nulls of lists, and overflows the stack on deep values."""
    deep = "[" * 100_000 + "]" * 100_000
    path = written(f'{{"o":{{"l":[null,1]}},"z":[null,1]}}\n{{"z":{deep}}}\n')
    rows, bad, _ = read(jsonl_tables, path, columns=["o"])
    assert (values(rows), bad) == ([{"o": {"l": [None, 1]}}, {"o": None}], [])


JSON_LINES = st.sampled_from(
    [
        *(GOOD.strip(), '{"n":2,"s":"\\n"}', ' {"x":3} ', "{}", '{"s":"' + "é" * 70 + '"}'),
        *('{"z":[1,"a"],"n":4}', '{"z":"a"}', '{"z":1}', '{"o":{"j":1}}', '{"o":null}'),
        *("", " ", "{", "}", '{"n":"x"}', '{"n":1} {"n":2}', '{"o":{"k":1}', '{"x":1e400}'),
    ]
)


@given(
    st.lists(JSON_LINES, max_size=15),
    st.sampled_from(["\n", "\r\n", "\r"]),
    st.integers(1, 200),
    st.sampled_from([None, ["n"], ["o", "s"]]),
    st.data(),
)
def test_json_rows_do_not_depend_on_blocks_or_on_resuming(
    tmp_path_factory, lines, end, size, columns, data
):
    path = tmp_path_factory.getbasetemp() / "resumed.jsonl"
    path.write_bytes(end.join([GOOD.strip()] * 20 + lines).encode())
    with patch.object(inference, "SAMPLE_BYTES", 200):
        rows, bad, schemas = read(jsonl_tables, path, columns=columns)
        assert len(rows) + len(bad) == 20 + sum(bool(line.strip()) for line in lines)
        last = data.draw(st.sampled_from([one for _, one in rows] + [one.offset for one in bad]))
        with patch.object(jsonl_module, "BLOCK_BYTES", size):
            again = read(jsonl_tables, path, last + 1, columns=columns)
    assert again[0] == [one for one in rows if one[1] > last]
    assert again[1] == [one for one in bad if one.offset > last]
    assert again[2] <= schemas


def test_small_json_blocks_are_combined(written, monkeypatch):
    monkeypatch.setattr(jsonl_module, "BLOCK_BYTES", len(GOOD))
    path = written(GOOD * 9)
    assert [len(table) for table, _ in jsonl_tables(path)] == [4, 4, 1]
    monkeypatch.setattr(jsonl_module, "TABLE_BYTES", 1)
    assert [len(table) for table, _ in jsonl_tables(path)] == [1] * 9


def test_json_offsets_never_change(written):
    """They are stored as positions."""
    assert [offset for _, offset in read(jsonl_tables, written(GOOD * 2))[0]] == [2360083, 4780815]


def test_gzip_a_byte_order_mark_and_a_growing_file(written):
    plain = read(jsonl_tables, written(GOOD * 3))[0]
    packed = written(gzip.compress(GOOD.encode() * 3))
    assert read(jsonl_tables, packed, plain[0][1] + 1)[0] == plain[1:]
    assert values(read(jsonl_tables, written("\ufeff" + GOOD * 3))[0]) == values(plain)
    schema = pa.schema({"n": pa.int8()})
    rows, bad, _ = read(jsonl_tables, written(GOOD + '{"n":'), growing=True, schema=schema)
    assert (values(rows), bad) == ([{"n": 1}], [])


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ('[{"a":1}]', "not JSON lines"),
        ('{\n"a": 1\n}', "not JSON lines"),
        ("a,b\n1,2\n", "not JSON lines"),
        (GOOD.encode("utf-16"), "UTF-16"),
        (gzip.compress(GOOD.encode(), mtime=0)[:-9], "cannot be read"),
    ],
)
def test_a_file_that_is_not_json_lines_stops_the_source(written, content, message):
    with pytest.raises(Busy, match=message):
        read(jsonl_tables, written(content))


@pytest.mark.parametrize(
    ("reader", "text"), [(jsonl_tables, '{"a":1}\n{"a":2}\n'), (csv_tables, "a,b\n1,2\n3,4\n")]
)
def test_a_replaced_text_file_is_not_resumed(written, reader, text):
    offset = read(reader, written(text))[0][0][1]
    with pytest.raises(Busy, match="was replaced"):
        read(reader, written(text.replace("1", "7")), offset + 1)


TYPES = {
    "n": (pa.int32(), "7", 7, "1.5"),
    "money": (pa.decimal128(38, 0), "12", 12, "340282366920938463463374607431768211457"),
    "price": (pa.decimal128(6, 2), "0.10", Decimal("0.10"), "0.101"),
    "at": (
        pa.timestamp("us", "UTC"),
        '"2026-01-01T01:00:00+01:00"',
        datetime(2026, 1, 1, tzinfo=UTC),
        '"2026-01-01T01:00:00"',
    ),
    "day": (pa.date32(), '"2026-02-01"', date(2026, 2, 1), '"2026-02-30"'),
    "clock": (pa.time64("us"), '"10:30:00"', time(10, 30), '"25:00:00"'),
}


@pytest.mark.parametrize("name", TYPES)
@pytest.mark.parametrize("reader", [jsonl_tables, csv_tables])
def test_a_value_that_does_not_fit_its_declared_type_is_a_bad_row(written, reader, name):
    kind, text, value, misfit = TYPES[name]
    if reader is csv_tables:
        lines = [f"id,{name}", f"a,{text}", f"b,{misfit}", "c,"]
    else:
        lines = [
            f'{{"id":"{i}","{name}":{v}}}'
            for i, v in zip("abc", (text, misfit, "null"), strict=True)
        ]
    path = written("\n".join(lines) + "\n")
    rows, (bad,), _ = read(reader, path, schema=pa.schema({name: kind}))
    assert values(rows) == [{"id": "a", name: value}, {"id": "c", name: None}]
    assert f"column {name!r}" in bad.reason
    assert bad.text == lines[-2]


CELLS = st.sampled_from(
    [
        "007",
        "x",
        "",
        " ",
        " a",
        "a ",
        '"a,b"',
        '"a\nb"',
        '"a""b"',
        'a"b',
        "é",
        "\xa0",
        "\ufeffa",
        "# c",
        '""',
    ]
)


@given(
    st.lists(st.lists(CELLS, min_size=1, max_size=2), max_size=12),
    st.sampled_from([",", ";", "\t"]),
    st.sampled_from(["\n", "\r\n", "\r"]),
    st.sampled_from(["utf-8", "utf-8", "utf-8-sig", "utf-16", "cp1252"]),
    st.integers(1, 60),
    st.data(),
)
def test_csv_tables_equal_csv_rows(tmp_path_factory, cells, delimiter, end, encoding, size, data):
    path = tmp_path_factory.getbasetemp() / "equal.csv"
    text = end.join(delimiter.join(row) for row in [["Title"], ["a", "b"], ["1", "2"], *cells])
    path.write_bytes((text + data.draw(st.sampled_from(["", end]))).encode(encoding, "replace"))
    options = {"header_line": 2, "delimiter": delimiter}
    expected = list(csv_rows(path, **options))
    start = data.draw(st.integers(0, len(expected)))
    with patch.multiple(csv_module, BLOCK_BYTES=size, IRREGULAR_BYTES=size // 4 + 1):
        resume = expected[start - 1][1] + 1 if start else None
        rows, bad, _ = read(csv_tables, path, resume, **options)
    assert (rows, bad) == (expected[start:], [])


@pytest.mark.parametrize("kind", [pa.int8(), pa.uint64(), pa.int64()])
@pytest.mark.parametrize(
    "cell", ["0x10", "0XFF", '"0x1"', "\t0x1", "1e1", "1.0", "1_0", str(2**64)]
)
def test_a_csv_integer_has_only_decimal_digits(written, kind, cell):
    path = written(f"n,s\n{cell},a\n010,N10X\n")
    rows, (bad,), _ = read(csv_tables, path, schema=pa.schema({"n": kind}))
    assert values(rows) == [{"n": 10, "s": "N10X"}]
    assert "column 'n'" in bad.reason


def test_undeclared_csv_columns_keep_their_text(written):
    cells = ["0x10", "007", "+1", "1e5", str(2**64)]
    rows = read(csv_tables, written("id,n\n" + "".join(f"{one},1\n" for one in cells)))[0]
    assert [row["id"] for row in values(rows)] == cells


def test_a_csv_float_is_infinite_only_if_it_says_so(written):
    path = written("x,s\n12e345,a\n-inf,a\n")
    rows, (bad,), _ = read(csv_tables, path, schema=pa.schema({"x": pa.float64()}))
    assert (values(rows), bad.text) == ([{"x": float("-inf"), "s": "a"}], "12e345,a")


NUMBERS = ["1", "-1", "-1 ", '"2"', "+3", "007", "128", "0x1", "", '""', "NA", "NA ", "-", "\t"]
TIMES = ["2026-01-01T00:00:00Z", "2026-01-01 01:00+01", "2026-01-01", "2026-01-01T00:00:00.5Z", ""]


@given(
    st.lists(st.tuples(st.sampled_from(NUMBERS), st.sampled_from(TIMES)), min_size=1, max_size=3),
    st.sampled_from([[""], ["", "NA"], ["-1"], ["NA "], []]),
    st.sampled_from([None, "UTC"]),
)
def test_csv_types_do_not_depend_on_the_parser(tmp_path_factory, cells, null_values, zone):
    path = tmp_path_factory.getbasetemp() / "typed.csv"
    path.write_text("n,at,s\n" + "".join(f"{n},{at},x\n" for n, at in cells))
    schema = pa.schema({"n": pa.int8(), "at": pa.timestamp("s", zone)})
    options = {"schema": schema, "null_values": null_values, "header_line": 1}
    by_arrow = read(csv_tables, path, **options)
    with patch.object(csv_module, "BLOCK_BYTES", 1):  # No block then has a whole line.
        assert read(csv_tables, path, **options) == by_arrow


def test_malformed_csv_lines_are_bad_rows_until_row_boundaries_are_unknown(written):
    path = written('id,n\n1, +1\n2,2,2\n"3"x,3\n4,NA\n"5,5\n6,6\n')
    tables = csv_tables(path, schema=pa.schema({"n": pa.int64()}), null_values=["NA"])
    table, offsets = next(tables)
    assert table.to_pydict() == {"id": ["1", "4"], "n": [1, None]}
    assert [bad.text for bad in offsets.bad_rows] == ["2,2,2", '"3"x,3']
    with pytest.raises(Busy, match="from line 6"):
        next(tables)


def test_csv_columns_are_selected_and_named(written):
    path = written("1,2\n3,4\n")
    assert values(read(csv_tables, path, names=["a", "b"], columns=["b"])[0]) == [
        {"b": "2"},
        {"b": "4"},
    ]
    with pytest.raises(Busy, match="names="):
        read(csv_tables, path, columns=["a", "b"])


def test_parquet_resumes_at_any_row_of_the_same_file(tmp_path):
    path = tmp_path / "file.parquet"
    whole = pa.table({"n": range(10), "o": [{"d": Decimal("1.5")}] * 10})
    pq.write_table(whole, path, row_group_size=4)
    for resume in range(10):
        found = list(parquet_tables(path, resume, columns=["o", "n"]))
        assert pa.concat_tables(table for table, _ in found) == whole.select(["o", "n"])[resume:]
        assert all(table["n"][0].as_py() == offset for table, offset in found)
    assert not list(parquet_tables(path, 10))
    pq.write_table(pa.table({"n": range(120, 130)}), path)
    with pytest.raises(Busy, match="was replaced"):
        next(parquet_tables(path, found[0][1]))
    with pytest.raises(Busy, match="row 8: column 'n'"):
        next(parquet_tables(path, schema=pa.schema({"n": pa.int8()})))
    path.write_text("n\n1\n")
    with pytest.raises(Busy, match="not a valid Parquet file"):
        next(parquet_tables(path))


def test_bad_lines_become_dead_letters_even_if_the_source_filters(written):
    path = written('{"n":1}\n{"n":2}\n{"n":"three"}\n{"n":null}\n{"n":5}\n{"n"\n')

    @source(bounded=True, stable_offsets=True)
    async def numbers(resume):
        for table, offset in jsonl_tables(path, resume):
            mask = pc.greater(table["n"], 1)
            yield table.filter(mask), offset.filter(mask)

    result = run_pipeline(numbers)
    assert result.written == [{"n": 2}, {"n": 5}]
    assert [letter.detail for letter in result.dead_letters] == ['{"n":"three"}', '{"n"']
    assert not list(jsonl_tables(path, result.positions["0"]))


def test_the_sample_in_the_manual(tmp_path, monkeypatch):
    page = (Path(__file__).parents[4] / "docs/files.md").read_text()
    sample = {}
    exec(page.split('```python title="flights.py"')[1].split("```")[0], sample)
    monkeypatch.chdir(tmp_path)
    row = {"origin": "EWR", "time_hour": "2013-01-01T10:00:00Z", "dep_delay": 2}
    Path("flights.jsonl").write_text(json.dumps({"year": 2013} | row))
    (written,) = run_pipeline(sample["flights"]).written
    assert written == row | {"time_hour": datetime(2013, 1, 1, 10, tzinfo=UTC)}


def test_csv_strings_are_null_on_request(written):
    path = written("id,s\n1,\n2,NA\n3,x\n")
    assert [row["s"] for row in values(read(csv_tables, path)[0])] == ["", "NA", "x"]
    rows = read(csv_tables, path, null_values=["", "NA"], strings_can_be_null=True)[0]
    assert [row["s"] for row in values(rows)] == [None, None, "x"]


@pytest.mark.parametrize(
    ("reader", "text"),
    [(csv_tables, "x,y\n1e300,a\n1.5,a\n"), (jsonl_tables, '{"x":1e300}\n{"x":1.5}\n')],
)
def test_a_number_that_overflows_a_float_is_a_bad_row(written, reader, text):
    rows, bad, _ = read(reader, written(text), schema=pa.schema({"x": pa.float32()}))
    assert ([row["x"] for row in values(rows)], len(bad)) == ([1.5], 1)


@pytest.mark.parametrize(
    ("value", "declared"),
    [(datetime(2024, 1, 2, 3), pa.date32()), (1.234, pa.decimal128(9, 2)), (5, pa.bool_())],
)
def test_a_declared_type_never_changes_a_parquet_value(tmp_path, value, declared):
    pq.write_table(pa.table({"v": [value]}), tmp_path / "a.parquet")
    with pytest.raises(Busy, match=r"column 'v'.*would change a value"):
        list(parquet_tables(tmp_path / "a.parquet", None, schema=pa.schema({"v": declared})))

"""Formats, types, compression and bad rows of the `files` source."""

import gzip
import io
import zipfile
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import xlsxwriter
import yaml
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from conveyor_connectors.files import contents, line_numbers
from conveyor_connectors.files.casting import cast_column, cast_values
from conveyor_connectors.files.source import FilesSource
from conveyor_connectors.shared.casts import Cast
from conveyor_connectors.testing import read_source

ROWS = [{"id": "007", "city": "Köln"}, {"id": "008", "city": "Graz"}, {"id": "009", "city": "Bern"}]
CSV = "id,city\n007,Köln\n008,Graz\n009,Bern\n"


def zstd(data):
    return pa.compress(data, "zstd", asbytes=True)


def parquet(rows, **options):
    file = io.BytesIO()
    pq.write_table(pa.Table.from_pylist(rows), file, **options)
    return file.getvalue()


def workbook(*sheets, top=0, left=0):
    file = io.BytesIO()
    with xlsxwriter.Workbook(file, {"default_date_format": "dd.mm.yyyy"}) as book:
        for rows in sheets:
            sheet = book.add_worksheet()
            for number, row in enumerate(rows):
                sheet.write_row(top + number, left, row)
    return file.getvalue()


JSONL = "".join(f'{{"id":"{row["id"]}","city":"{row["city"]}"}}\n' for row in ROWS).encode()
FILES = {
    "a.csv": (CSV.encode(), 2),
    "mark.CSV": (CSV.replace("\n", "\r\n").encode("utf-8-sig"), 2),
    "wide.tsv": (CSV.replace(",", "\t").encode("utf-16"), 2),
    "mac.csv": (CSV.replace("\n", "\r").rstrip().encode(), 2),
    "titled.csv": (f"Cities of March\n\n{CSV.replace(',', ';')}\n\n".encode("cp1252"), 4),
    "members.csv.gz": (gzip.compress(CSV.encode()[:20]) + gzip.compress(CSV.encode()[20:]), 2),
    "frames.jsonl.zst": (zstd(JSONL[:40]) + zstd(JSONL[40:]), 1),
    "a.ndjson": (JSONL.rstrip(), 1),
    "a.parquet": (parquet(ROWS, row_group_size=2), 1),
    "a.xlsx": (workbook([["id", "city"], *(r.values() for r in ROWS)], top=2, left=1), 4),
}


@pytest.mark.long
@pytest.mark.parametrize("name", FILES)
def test_each_format_resumes_at_every_row(load, inbox, name, monkeypatch):
    monkeypatch.setattr(line_numbers, "_CHUNK_BYTES", 8)
    data, line = FILES[name]
    (inbox / name).write_bytes(data)
    config = {"fileColumn": "file", "lineColumn": "line"}
    first = load(**config)
    assert first.rows == [row | {"file": name, "line": line + n} for n, row in enumerate(ROWS)]
    for n, offset in enumerate(first.offsets):
        for resume, start in ((offset, n), (offset + 1, n + 1)):
            again = load(resume, **config)
            assert (again.rows, again.offsets) == (first.rows[start:], first.offsets[start:])


def test_small_files_share_a_table_where_their_columns_agree(load, inbox):
    for n in range(30):
        (inbox / f"{n:02}.csv").write_text(f"id,{'city' if n < 20 else 'town'}\n{n},x\n")
    assert [len(table) for table in load().tables] == [20, 10]


def test_a_bad_row_names_its_file_and_line(load, inbox):
    (inbox / "a.csv").write_text('n,s\n1,"two\nlines"\n\nx,b\n3,c,extra\n4,"d"d\n5,e\n')
    (inbox / "b.jsonl").write_text('{"n":6}\n\n{"n":\n{"n":7.5}\n{"n":8}\n')
    (inbox / "c.parquet").write_bytes(parquet([{"n": 9.0}, {"n": 9.5}]))
    (inbox / "d.xlsx").write_bytes(workbook([["n", "s"], [10, "a"], [10.5, "b"], [11, "c"]]))
    result = load(types={"n": "integer"})
    assert result.column("n") == [1, 5, 6, 8, 9, 10, 11]
    assert [bad.reason.removeprefix(f"{inbox}/").partition(":")[0] for bad in result.bad] == [
        *("a.csv, line 5", "a.csv, line 6", "a.csv, line 7", "b.jsonl, line 3", "b.jsonl, line 4"),
        *("c.parquet, row 2", "d.xlsx, row 3"),
    ]
    assert result.bad[1].text == "3,c,extra"
    assert not any("schema=" in bad.reason for bad in result.bad)


def test_types_read_local_spellings(load, inbox):
    (inbox / "a.csv").write_text("price;day;at;n\n1.234,50;01.02.2024;2024-02-01 10:00;NA\n")
    types = {
        "price": {"type": "decimal(9,2)", "decimalSeparator": ",", "thousandsSeparator": "."},
        "day": {"type": "date", "format": "%d.%m.%Y"},
        "at": {"type": "time", "timeZone": "Europe/Berlin"},
        "n": "integer",
    }
    at = datetime(2024, 2, 1, 9, tzinfo=UTC)
    assert load(types=types, nullValues=["NA"]).rows == [
        {"price": Decimal("1234.50"), "day": date(2024, 2, 1), "at": at, "n": None}
    ]


def test_thousands_are_never_read_as_a_fraction(load, inbox):
    (inbox / "a.csv").write_text("n;s\n1.000;a\n2\u00a0000;b\n", encoding="utf-8")
    result = load(types={"n": "integer"})
    assert not result.rows
    assert "ambiguous" in result.bad[0].reason
    assert 2000 in load(types={"n": {"type": "integer", "thousandsSeparator": " "}}).column("n")


def test_excel_numbers_and_dates_are_not_read_as_local_text(load, inbox):
    rows = [["id", "price", "day"], [12345678901, 1.234, date(2024, 2, 1)], [2, 0.1 + 0.2, None]]
    (inbox / "a.xlsx").write_bytes(workbook(rows))
    price = {"type": "decimal(9,3)", "decimalSeparator": ",", "thousandsSeparator": "."}
    assert load(types={"price": price, "day": {"type": "date", "format": "%d.%m.%Y"}}).rows == [
        {"id": "12345678901", "price": Decimal("1.234"), "day": date(2024, 2, 1)},
        {"id": "2", "price": Decimal("0.3"), "day": None},
    ]


def test_an_excel_row_with_an_error_value_is_a_bad_row(load, inbox):
    file = io.BytesIO()
    with xlsxwriter.Workbook(file) as book:
        book.add_worksheet("other").write_formula("B4", "=NA()", None, "#N/A")
        sheet = book.add_worksheet("R&D")
        for number, row in enumerate([["id", "share"], [1, "#REF!"], [2], [3, 0.5]]):
            sheet.write_row(2 + number, 1, row)
        sheet.write_formula("C5", "=1/0", None, "#DIV/0!")
        sheet.write_formula("B7", "=NA()", None, "#N/A")
    (inbox / "a.xlsx").write_bytes(file.getvalue())
    result = load(sheet="R&D")
    assert result.rows == [{"id": "1", "share": "#REF!"}, {"id": "3", "share": "0.5"}]
    assert [one.text for one in result.bad] == ["2,#DIV/0!", "#N/A,"]
    assert "row 5: column 'share': it has the error value #DIV/0!" in result.bad[0].reason
    result = load(sheet="R&D", columns=["id"], nullValues=["#N/A"], types={"id": "integer"})
    assert (result.column("id"), result.bad) == ([1, 2, 3, None], [])


def test_null_values_match_excel_numbers(load, inbox):
    (inbox / "a.xlsx").write_bytes(workbook([["id", "depth"], [1, -999], [2, 7]]))
    assert load(nullValues=["-999"], types={"depth": "float"}).column("depth") == [None, 7]


def test_declared_json_columns_may_be_absent_or_widen(load, inbox):
    (inbox / "a.jsonl").write_text('{"x":1,"other":1}\n')
    (inbox / "b.jsonl").write_text('{"x":"2.5","note":7}\n')
    result = load(columns=["note", "x"], types={"x": "float", "note": "text"})
    assert result.rows == [{"note": None, "x": 1.0}, {"note": "7", "x": 2.5}]
    assert len(result.tables) == 1


@given(
    st.sampled_from(["integer", "float", "decimal(5,2)", "date", "time"]),
    st.sampled_from(".,"),
    st.lists(
        st.from_regex(r"-?[0-9]{0,20}([.,][0-9]{1,3})?", fullmatch=True)
        | st.from_regex(
            r"[0129]{4}-[01][0-3]-[0-3][019]([T ][0-2][04]:[056]0:[056]0(Z|\+[02][04]:[036]0))?",
            fullmatch=True,
        ),
        min_size=1,
        max_size=2,
    ),
)
def test_arrow_converts_as_the_cast_step_does(kind, separator, texts):
    cast = Cast.model_validate({"type": kind, "decimalSeparator": separator})
    fast, slow = cast_column(pa.chunked_array([texts]), cast), cast_values(texts, cast)
    assert (fast[0].to_pylist(), fast[1]) == (slow[0].to_pylist(), slow[1])


def test_rows_have_their_key_and_event_time(tmp_path, inbox):
    (inbox / "a.csv").write_text("id,at\na,1970-01-01T01:00:05+01:00\nb,2024-01-01 10:00\n")
    result = read_source(
        FilesSource, {"path": str(inbox), "key": "id", "eventTime": "at"}, tmp_path
    )
    assert [(one.key, one.event_time.seconds) for one in result.records] == [(b"a", 5)]
    (letter,) = result.dead_letters
    assert "a.csv, line 3: column 'at'" in letter.reason
    assert "timeZone" in letter.reason


def with_false_size(data):
    """Make the directory of a zip file claim that its last member is small."""
    place = data.rindex(b"PK\x01\x02") + 24
    return data[:place] + (10).to_bytes(4, "little") + data[place + 4 :]


def padded_workbook():
    file = io.BytesIO(workbook([["n"], [1]]))
    with zipfile.ZipFile(file, "a", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("xl/padding.xml", bytes(4 << 20))
    return file.getvalue()


LONG = b"n\n" + b"".join(b"%d\n" % n for n in range(20_000))
BROKEN = {
    "cut.csv.gz": (lambda: gzip.compress(LONG)[:-4], "truncated or damaged gzip"),
    "cut.csv.zst": (lambda: zstd(LONG)[:-4], "truncated or damaged zstd"),
    "empty.csv.gz": (lambda: b"", "truncated"),
    "twice.jsonl.gz": (lambda: gzip.compress(gzip.compress(JSONL)), "compressed twice"),
    "cut.parquet": (lambda: parquet([{"n": 1}])[:-9], "not a complete Parquet"),
    "cut.xlsx": (lambda: workbook([["n"], [1]])[:-99], "not a complete Excel"),
    "bomb.csv.gz": (lambda: gzip.compress(bytes(4 << 20)), "raise `maxExpansion`"),
    "bomb.csv.zst": (lambda: zstd(bytes(4 << 20)), "raise `maxExpansion`"),
    "bomb.parquet": (lambda: parquet([{"n": "0" * (4 << 20)}], compression="zstd"), "maxExpansion"),
    "bomb.xlsx": (padded_workbook, "raise `maxExpansion`"),
    "false.xlsx": (lambda: with_false_size(padded_workbook()), "raise `maxExpansion`"),
    "sparse.xlsx": (lambda: workbook([[*[None] * 16_000, 1], *[[]] * 9999, [1]]), "stray cells"),
    "sheets.xlsx": (lambda: workbook([["n"], [1]], [["n"], [2]]), "Choose one with `sheet`"),
    "notes.txt": (lambda: b"hello\n", "Set `format`"),
    "headless.csv": (lambda: b"1,2.5\n2,3.5\n", "`headerLine: 1`"),
    "other.csv": (lambda: b"m,k\n1,a\n", "no column 'n'; it has m, k. Correct `types`"),
    "commas.csv": (lambda: b"n;s\n" + b"1,5;a\n" * 20, "In line 2, column 'n'"),
    "quote.csv": (lambda: b'n,s\n1,a\n2,"b\n3,c\n', "(from line 3)"),
    "array.json": (lambda: b'[{"n":1}]', "is not JSON lines"),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BROKEN)
def test_a_broken_file_sends_nothing_and_is_explained(load, inbox, name, monkeypatch):
    monkeypatch.setattr(contents, "FREE_EXPANSION_BYTES", 1 << 20)
    make, message = BROKEN[name]
    (inbox / "0.csv").write_text("n\n1\n")
    (inbox / name).write_bytes(make())
    (inbox / "z.csv").write_text("n\n2\n")
    first = load(types={"n": "integer"}, fails=True)
    assert first.rows == [{"n": 1}]
    assert first.busy.startswith(f"{inbox / name} ")
    assert message in first.busy
    assert load(first.resume, types={"n": "integer"}, exclude=[name]).rows == [{"n": 2}]


@pytest.mark.parametrize(
    "config",
    [
        {"path": "https://example.com/a.csv"},
        {"path": "s3://*/a"},
        {"columns": ["a"], "key": "b"},
        {"delimiter": ";;"},
        {"encoding": "klingon"},
        {"s3": {"accessKeyId": "a"}},
        {"s3": {"region": "x.example.com/"}},
        {"s3": {"endpoint": "http://user:word@host"}},
    ],
)
def test_a_mistake_is_found_by_validation(config):
    with pytest.raises(ValidationError):
        FilesSource.model_validate({"path": "inbox", **config})


@pytest.mark.parametrize("column", ["seen", "seen: local"])
def test_the_advice_for_an_event_time_without_an_offset_works(load, inbox, column):
    (inbox / "a.csv").write_text(f"n,{column}\n1,2025-03-01 10:00:00\n")
    (bad,) = load(eventTime=column).bad
    advised = yaml.safe_load(bad.reason.split("`")[1])
    (time,) = load(eventTime=column, **advised).column(column)
    assert time.isoformat() == "2025-03-01T10:00:00+00:00"

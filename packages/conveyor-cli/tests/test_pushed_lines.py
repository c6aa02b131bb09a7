"""Conversion of text lines and CSV rows into records."""

from __future__ import annotations

import io
import os
from datetime import UTC, datetime

import pytest

from conveyor_cli.push.pushed_lines import NoRecordError, record_of, values

ROWS = [{"id": "1", "city": "Köln"}, {"id": "2", "city": "a,\r\nb"}]


def read(data: bytes, *, as_csv: bool = False) -> list[object]:
    """Return the values in a file."""
    return [value for _, value in values(io.BytesIO(data), as_csv=as_csv)]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_lines_and_rows_come_as_they_were_meant(encoding: str, end: str) -> None:
    """The result does not depend on the encoding or the line endings."""
    text = end.join(['{"city": "Köln"}', "", "tea", ""])
    assert read(text.encode(encoding)) == ['{"city": "Köln"}', "tea"]
    table = end.join(["id,city", "1,Köln", '2,"a,\r\nb"', ""])
    assert read(table.encode(encoding), as_csv=True) == ROWS


def test_a_field_is_the_key_and_another_the_event_time() -> None:
    """This works for JSON lines and CSV rows, and a numeric key becomes a string."""
    text = '{"id": 17, "at": "2026-01-31T12:00:00"}'
    for value in (text, {"id": "17", "at": "2026-01-31T12:00:00Z"}):
        record = record_of(value, key="id", time="at")
        assert record.key == b"17"
        assert record.event_time == datetime(2026, 1, 31, 12, tzinfo=UTC)
        assert record.value == value


@pytest.mark.parametrize(
    ("value", "why"),
    [
        ("tea", "not JSON"),
        ("[1]", "'id' is missing"),
        ("{}", "'id' is missing"),
        ('{"id": "noon"}', "not a valid time"),
    ],
)
def test_what_has_no_such_field_is_no_record(value: str, why: str) -> None:
    """The message names the missing field."""
    with pytest.raises(NoRecordError, match=why):
        record_of(value, time="id")


def test_what_does_not_fit_is_refused() -> None:
    """Invalid input is rejected instead of guessed at."""
    first, wrong, last = read(b"a\n1\n1,2\n3\n", as_csv=True)
    assert (first, last) == ({"a": "1"}, {"a": "3"})
    assert isinstance(wrong, NoRecordError)
    with pytest.raises(NoRecordError, match="from line 2"):
        read(b'a\n"1\n2\n', as_csv=True)
    with pytest.raises(NoRecordError, match="UTF-8"):
        read("Köln".encode("latin-1"))


def test_csv_is_read_as_a_source_reads_it() -> None:
    """Messages name the flags of the command."""
    assert read(b"Report\n\nid;amount\n1;12,50\n", as_csv=True) == [{"id": "1", "amount": "12,50"}]
    with pytest.raises(NoRecordError, match="--header-line 1 or --header-line 2"):
        read(b"name\nSmith, John\nDoe, Jane\n", as_csv=True)


def test_an_idle_pipe_does_not_hold_back_its_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    """The writer keeps the pipe open, as `tail -f` does."""
    monkeypatch.setattr("conveyor_sdk.readers.csv.reader._IDLE_PIPE_S", 0)
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as pipe, os.fdopen(writing, "wb", buffering=0) as writer:
        writer.write(b"id;city\n1;Bonn\n")
        rows = values(pipe, as_csv=True)
        assert next(rows) == (2, {"id": "1", "city": "Bonn"})
        writer.write(b"2;Nice\n")
        assert next(rows) == (3, {"id": "2", "city": "Nice"})


@pytest.mark.parametrize("data", [b'[\n{"a": 1}\n]\n', b'[{"a": 1},\n{"a": 2}]', b'{\n"a": 1\n}'])
def test_a_json_document_is_not_pushed_in_fragments(data: bytes) -> None:
    """An array on one line is one record."""
    with pytest.raises(NoRecordError, match="Convert it to JSON lines"):
        read(data)
    assert read(b'[{"a": 1}]\n  \n') == ['[{"a": 1}]']

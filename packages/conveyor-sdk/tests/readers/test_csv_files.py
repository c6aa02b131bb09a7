"""Reading real-world CSV files incrementally."""

from __future__ import annotations

import gzip
from pathlib import Path

import pytest

from conveyor_sdk import Busy
from conveyor_sdk.readers import csv_rows
from conveyor_sdk.readers.csv import rows as csv_files

TEXT = "city;amount\nKöln;1,5\nNice;2\n"
ROWS = [{"city": "Köln", "amount": "1,5"}, {"city": "Nice", "amount": "2"}]
BONN = {"city": "Bonn", "amount": "4"}


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "orders.csv"


def rows(path: Path, resume: int | None = None, *, growing: bool = False) -> list[object]:
    return [row for row, _ in csv_rows(path, resume, growing=growing)]


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.rstrip().encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("cp1252"),
        TEXT.encode("utf-16"),
        TEXT.encode("utf-16-be"),
        TEXT.replace("\n", "\r").encode(),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace(";", "\t").encode(),
        TEXT.replace("\n", "\n\n").encode(),
        TEXT.replace("\n", ";;\n").encode(),
        f"sep=;\r\n{TEXT}".encode("utf-8-sig"),
        f"{TEXT};\n;\n".encode(),
        '"city"; amount\n"Köln";"1,5"\n"Nice";2\n'.encode(),
    ],
)
def test_whoever_saved_it_the_rows_are_the_same(file: Path, data: bytes) -> None:
    """BOM, encoding, line ending, delimiter, padding and quoting do not affect the rows.

    Reading can resume after each row.
    """
    file.write_bytes(data)
    assert rows(file) == ROWS
    for place, (_, offset) in enumerate(list(csv_rows(file)), start=1):
        assert rows(file, offset + 1) == ROWS[place:]


def test_rows_that_are_added_are_read_from_where_it_was(file: Path) -> None:
    """Reading resumes after any row, and a quoted line break does not end a row."""
    file.write_bytes(TEXT.encode() + b'"Le\nMans";3\n')
    everything = [*ROWS, {"city": "Le\nMans", "amount": "3"}]
    found = list(csv_rows(file))
    assert [row for row, _ in found] == everything
    with file.open("ab") as more:
        more.write(b"Bonn;4\n")
    for place, (_, offset) in enumerate(found, start=1):
        assert rows(file, offset + 1) == [*everything[place:], BONN]


@pytest.mark.parametrize("half", ["Bonn;4", 'Bonn;"4\n', 'Bonn;"4\nor'])
def test_a_row_that_is_being_written_is_left_alone(
    file: Path, half: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An unterminated last row is read only after the file has stopped growing."""
    monkeypatch.setattr(csv_files, "SETTLED_S", 1000.0)
    file.write_text(TEXT + half)
    assert rows(file, growing=True) == ROWS
    monkeypatch.setattr(csv_files, "SETTLED_S", 0.0)
    if '"' in half:
        with pytest.raises(Busy, match="has a malformed row before byte"):
            rows(file, growing=True)
    else:
        assert rows(file, growing=True) == [*ROWS, BONN]


def test_a_last_row_without_a_line_end_is_read_once(file: Path) -> None:
    """An unterminated last row is not repeated after more rows are appended."""
    file.write_text(TEXT.rstrip())
    *_, (_, last) = csv_rows(file)
    with file.open("a") as more:
        more.write("\nBonn;4\n")
    assert rows(file, last + 1) == [BONN]


@pytest.mark.parametrize(
    "changed",
    [
        "city;amount\nNice;2\n",
        "city;amount\nNice;2\nKöln;1,5\n",
        "city;amount\nKöln;1,6\nNice;2\nBonn;4\n",
        f"{TEXT[:11]};and a number of further columns\n{TEXT[12:]}",
    ],
)
def test_a_file_that_was_changed_before_that_place_is_refused(file: Path, changed: str) -> None:
    """Resuming in a modified file fails, because it could silently skip rows."""
    file.write_text(TEXT)
    *_, (_, last) = csv_rows(file)
    file.write_text(changed)
    with pytest.raises(Busy, match="changed before byte 29, "):
        rows(file, last + 1)


def test_what_a_row_lacks_or_has_too_much_is_told(file: Path) -> None:
    """A missing field is None, and surplus fields are kept under the empty name."""
    file.write_text("city;amount\nKöln\nNice;2;x;y\n")
    short, long = rows(file)
    assert short == {"city": "Köln", "amount": None}
    assert long == {"city": "Nice", "amount": "2", "": ["x", "y"]}


def test_a_file_that_cannot_be_read_says_why(file: Path) -> None:
    """A missing file, a compressed file and a stray quote each raise Busy with the cause."""
    with pytest.raises(Busy, match="No such file"):
        rows(file)
    file.write_bytes(gzip.compress(TEXT.encode()))
    with pytest.raises(Busy, match="Export it as plain CSV"):
        rows(file)
    file.write_text(TEXT.replace("Köln", '"Köln'))
    with pytest.raises(Busy, match="has a malformed row before byte"):
        rows(file)

"""Reads one sheet of an Excel workbook, with the header detection of CSV files."""

from __future__ import annotations

import csv
import io
import os
import re
import zipfile  # noqa: TID251 - it only measures a workbook, and extracts nothing
import zlib
from collections.abc import Iterator, Sequence
from datetime import date, time, timedelta
from decimal import Decimal
from itertools import islice
from typing import Any, BinaryIO

import numpy as np
import pyarrow as pa
import python_calamine as calamine

from conveyor_connectors.files.casting import cast_values
from conveyor_connectors.files.contents import CHUNK_BYTES, check_expansion
from conveyor_connectors.files.excel_errors import (
    ERROR_TYPE,
    ErrorValue,
    column_number,
    error_cells,
)
from conveyor_connectors.files.formats import Piece, csv_options, selected
from conveyor_connectors.files.row_settings import RowSettings
from conveyor_connectors.shared.casts import Cast, text_of
from conveyor_sdk.readers.columns import UnreadableError
from conveyor_sdk.readers.csv.reader import CsvReader
from conveyor_sdk.readers.row_offsets import TEXT_CHARACTERS_MAX, BadRow, Offsets, without

EXPANDED_BYTES_MAX = 1024 * 1024 * 1024
CELLS_MAX = 20_000_000
"""A sheet is held in memory, with 32 bytes for each cell between its corners, even if empty."""
_TABLE_CELLS = 100_000
_SAMPLE_ROWS = 100
_CELL = re.compile(rb"""\sr\s*=\s*["']([A-Za-z]{1,9})(\d{1,12})["'](?![^<>]{0,99}/>)""")
"""The reference of a cell that has content, and not just a format."""
_XLS = b"\xd0\xcf\x11\xe0"


class ExcelContent:
    """A sheet of a workbook. A row's place is its index in the sheet."""

    noun = "row"

    def __init__(self, file: BinaryIO, settings: RowSettings) -> None:
        self._settings = settings
        try:
            is_xls = os.pread(file.fileno(), len(_XLS), 0) == _XLS
            has_errors = not is_xls and _scan(file, settings.max_expansion)
            file.seek(0)
            with calamine.CalamineWorkbook.from_filelike(file) as book:
                self._sheet = _chosen_sheet(book, settings.sheet)
            self._errors = error_cells(file, self._sheet.name) if has_errors and self._sheet else {}
        except UnreadableError:
            raise
        except (calamine.CalamineError, zipfile.BadZipFile, zlib.error, RuntimeError) as error:
            raise UnreadableError(f"is not a complete Excel workbook: {error}") from None
        except BaseException as error:
            if type(error).__name__ != "PanicException":  # From Rust; it cannot be imported.
                raise
            raise UnreadableError(f"is a damaged Excel workbook: {error}") from None
        self.length = self._sheet.end[0] + 1 if self._sheet and self._sheet.end else 0

    def pieces(self, start: int) -> Iterator[Piece]:
        """Yield the rows from the place `start` on."""
        if self._sheet is None or not self.length:
            return
        header = self._header(self._sheet)
        if not header.names:
            return
        wanted = selected(header.names, self._settings, ", or set `headerLine` or `names`")
        rows = islice(enumerate(self._rows(self._sheet)), max(start, header.line), None)
        filled = (row for row in rows if not all(map(_is_blank, row[1])))
        while part := list(islice(filled, max(1, _TABLE_CELLS // self._sheet.width))):
            yield self._piece(part, header.names, wanted)

    def numbers(self, places: Offsets) -> Offsets:
        """Return the row numbers that Excel shows."""
        return places + 1

    def _rows(self, sheet: calamine.CalamineSheet) -> Iterator[list[Any]]:
        """Yield the rows from the sheet's first one on, and from its first used column on."""
        left = (sheet.start or (0, 0))[1]
        for place, cells in enumerate(sheet.iter_rows()):
            if errors := self._errors.get(place):
                yield [errors.get(column, cell) for column, cell in enumerate(cells, left)]
            else:
                yield cells

    def _header(self, sheet: calamine.CalamineSheet) -> CsvReader:
        count = _SAMPLE_ROWS + max(self._settings.header_line or 0, (sheet.start or (0,))[0])
        sample = io.StringIO()
        csv.writer(sample).writerows(
            [re.sub(r"[\r\n]+", " ", _text(cell) or "") for cell in row]
            for row in islice(self._rows(sheet), count)
        )
        data = io.BytesIO(sample.getvalue().encode())
        return CsvReader(data, csv_options(self._settings, ",", "utf-8"))

    def _piece(
        self, rows: Sequence[tuple[int, list[Any]]], names: Sequence[str], wanted: Sequence[str]
    ) -> Piece:
        faults = {
            index: "it has a value in a column without a name. Name the column in the header"
            for index, (_, cells) in enumerate(rows)
            if not all(map(_is_blank, cells[len(names) :]))
        }
        columns, nulls = {}, {"", *self._settings.null_values}
        for name in wanted:
            place = names.index(name)
            values = [cells[place] if place < len(cells) else "" for _, cells in rows]
            shown = map(_text, values) if self._settings.null_values else values
            values = [
                None if text in nulls else one for one, text in zip(values, shown, strict=True)
            ]
            if self._errors:
                faults = _error_faults(name, values) | faults
            cast = self._settings.casts().get(name)
            if cast is None or cast.type == "text":
                columns[name] = pa.array(map(_text, values), pa.string())
                continue
            columns[name], failed = cast_values((_typed(one, cast) for one in values), cast)
            faults = {row: f"column {name!r}: {why}" for row, why in failed.items()} | faults
        places, good = np.array([place for place, _ in rows], np.int64), without(len(rows), faults)
        bad_rows = [
            BadRow(rows[index][0], why, _row_text(rows[index][1]))
            for index, why in sorted(faults.items())
        ]
        return Piece(pa.table(columns).filter(good), places[good], bad_rows)


def _error_faults(name: str, values: Sequence[Any]) -> dict[int, str]:
    return {
        row: f"column {name!r}: it has the error value {value}. Correct the cell, or list the "
        "value in `nullValues`"
        for row, value in enumerate(values)
        if isinstance(value, ErrorValue)
    }


def _chosen_sheet(book: calamine.CalamineWorkbook, name: str | None) -> Any:
    """Return the named sheet, or else the only visible one that has cells, if any."""
    if name is not None:
        if name not in book.sheet_names:
            names = ", ".join(book.sheet_names)
            raise UnreadableError(f"has no sheet {name!r}; it has {names:.500}. Correct `sheet`")
        return book.get_sheet_by_name(name)
    sheets = (
        book.get_sheet_by_name(one.name)
        for one in book.sheets_metadata
        if one.typ == calamine.SheetTypeEnum.WorkSheet
        and one.visible == calamine.SheetVisibleEnum.Visible
    )
    filled = list(islice((sheet for sheet in sheets if sheet.end is not None), 2))
    if len(filled) > 1:
        names = ", ".join(book.sheet_names)
        raise UnreadableError(f"has several sheets: {names:.500}. Choose one with `sheet`")
    return filled[0] if filled else None


def _scan(file: BinaryIO, factor: int) -> bool:
    """Check a workbook's size, and return whether it may have error values.

    It is expanded without being kept, because the sizes that it declares may be false.
    """
    stored, size, has_errors = os.fstat(file.fileno()).st_size, 0, False
    with zipfile.ZipFile(file) as archive:
        members = archive.infolist()
        if "xl/workbook.xml" not in archive.namelist():
            raise UnreadableError("is not an Excel workbook. Save it as .xlsx")
        _check_expanded(sum(member.file_size for member in members), stored, factor)
        for member in members:
            if member.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
                raise UnreadableError("uses an unknown compression method. Save it again")
            member.file_size, rest = EXPANDED_BYTES_MAX + CHUNK_BYTES, b""
            columns: set[int] = set()
            rows: set[int] = set()
            with archive.open(member) as stream:
                while chunk := stream.read(CHUNK_BYTES):
                    size += len(chunk)
                    _check_expanded(size, stored, factor)
                    if cells := _CELL.findall(rest + chunk):
                        letters, digits = map(set, zip(*cells, strict=True))
                        columns |= set(map(column_number, letters))
                        rows = {min(found := rows | set(map(int, digits))), max(found)}
                        _check_area(columns, rows)
                    has_errors = has_errors or bool(ERROR_TYPE.search(rest + chunk))
                    rest = chunk[-64:]
    return has_errors


def _check_expanded(size: int, stored: int, factor: int) -> None:
    check_expansion(size, stored, factor)
    if size > EXPANDED_BYTES_MAX:
        raise UnreadableError("expands to more than 1 GiB, the limit of a workbook. Save it as CSV")


def _check_area(columns: set[int], rows: set[int]) -> None:
    width, height = max(columns) - min(columns) + 1, max(rows) - min(rows) + 1
    if width * height > CELLS_MAX:
        raise UnreadableError(
            f"has a sheet of at least {height} rows and {width} columns, but the limit is "
            f"{CELLS_MAX} cells. Delete stray cells, or save the sheet as CSV"
        )


def _is_blank(cell: Any) -> bool:
    return isinstance(cell, str) and not cell.strip()


def _text(cell: Any) -> str | None:
    if cell is None or isinstance(cell, str):
        return cell
    if isinstance(cell, float):
        return text_of(Decimal(repr(cell))).removesuffix(".0")
    if isinstance(cell, date | time):
        return cell.isoformat()
    return str(cell) if isinstance(cell, timedelta) else text_of(cell)


def _typed(cell: Any, cast: Cast) -> Any:
    """Return a number as Excel shows it, with 15 digits, unless it is to stay a float."""
    if not isinstance(cell, float) or cast.type == "float":
        return cell
    return int(cell) if cell.is_integer() else Decimal(f"{cell:.15g}")


def _row_text(cells: Sequence[Any]) -> str:
    line = io.StringIO()
    csv.writer(line, lineterminator="").writerow(map(_text, cells))
    return line.getvalue()[:TEXT_CHARACTERS_MAX]

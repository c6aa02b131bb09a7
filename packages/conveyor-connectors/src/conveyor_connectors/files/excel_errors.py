"""Finds the cells of an `.xlsx` sheet that have an error value, such as `#DIV/0!`.

Calamine returns an empty string for them, so they are looked up in the sheet's XML.
"""

from __future__ import annotations

import re
import zipfile  # noqa: TID251 - it only reads members, and extracts nothing
from collections.abc import Callable
from typing import BinaryIO
from xml.parsers import expat

from conveyor_sdk.readers.columns import UnreadableError

ERROR_TYPE = re.compile(rb"""t\s*=\s*["']e["']""")
"""A workbook without this attribute has no error value."""
_REFERENCE = re.compile(r"([A-Za-z]{1,9})([0-9]{1,12})")
_VALUE_CHARACTERS_MAX = 40

Attributes = dict[str, str]


class ErrorValue(str):
    """The value of a cell that shows an error."""

    __slots__ = ()


Errors = dict[int, dict[int, ErrorValue]]
"""Error values by the indexes of their row and column, from 0."""


def column_number(letters: bytes) -> int:
    """Return the number of a column, where `A` is 1."""
    return sum((letter - 64) * 26**n for n, letter in enumerate(reversed(letters.upper())))


def error_cells(file: BinaryIO, sheet: str) -> Errors:
    """Return the error values of a sheet, in a workbook whose size has been checked."""
    cells = _Cells()
    try:
        with zipfile.ZipFile(file) as archive:
            listed = _elements(archive, "xl/workbook.xml", "sheet")
            link = {one.get("name"): one.get("id") for one in listed}[sheet]
            links = _elements(archive, "xl/_rels/workbook.xml.rels", "Relationship")
            target = {one.get("Id"): one for one in links}[link]["Target"]
            member = f"xl/{target.lstrip('/').removeprefix('xl/')}"
            _parse(archive, member, cells.start, cells.text)
    except (expat.ExpatError, LookupError, ValueError) as error:
        raise UnreadableError(f"is a damaged Excel workbook: {error}") from None
    return cells.errors


class _Cells:
    """Follows the position in a sheet, where a row or cell may omit its reference."""

    def __init__(self) -> None:
        self.errors: Errors = {}
        self._row = self._column = -1
        self._is_error = self._is_value = False

    def start(self, tag: str, attributes: Attributes) -> None:
        self._is_value = self._is_error and tag == "v"
        if tag == "row":
            self._row, self._column = int(attributes.get("r", self._row + 2)) - 1, -1
        elif tag == "c":
            self._column += 1
            if found := _REFERENCE.fullmatch(attributes.get("r", "")):
                self._row, self._column = int(found[2]) - 1, column_number(found[1].encode()) - 1
            self._is_error = attributes.get("t") == "e"

    def text(self, text: str) -> None:
        if self._is_value and text.strip():
            row = self.errors.setdefault(self._row, {})
            whole = row.get(self._column, "") + text.strip()
            row[self._column] = ErrorValue(whole[:_VALUE_CHARACTERS_MAX])


def _elements(archive: zipfile.ZipFile, member: str, wanted: str) -> list[Attributes]:
    """Return the attributes of the elements with a tag, without their namespace prefixes."""
    found = []

    def start(tag: str, attributes: Attributes) -> None:
        if tag == wanted:
            found.append({name.rpartition(":")[2]: value for name, value in attributes.items()})

    _parse(archive, member, start)
    return found


def _parse(
    archive: zipfile.ZipFile,
    member: str,
    start: Callable[[str, Attributes], None],
    text: Callable[[str], None] | None = None,
) -> None:
    def reject_entities(*_: object) -> None:
        raise ValueError(f"{member} has a document type declaration")

    parser = expat.ParserCreate()
    parser.StartDoctypeDeclHandler = reject_entities
    parser.StartElementHandler = lambda tag, attributes: start(tag.rpartition(":")[2], attributes)
    parser.CharacterDataHandler = text
    with archive.open({name.lower(): name for name in archive.namelist()}[member.lower()]) as xml:
        parser.ParseFile(xml)

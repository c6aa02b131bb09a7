"""The CSV reader behind `csv_rows` and `conveyor push`.

It accepts files as spreadsheets and people save them: any line terminator, several encodings and
delimiters, titles and comments above the header, blank rows, and spaces after delimiters.
"""

from __future__ import annotations

import csv
import itertools
import re
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import IO, Any

from conveyor_sdk.readers.csv.header import (
    AmbiguousHeaderError,
    Header,
    find_delimiter,
    find_header,
)
from conveyor_sdk.readers.csv.text_lines import Line, NotTextError, TextLines

FIELD_CHARACTERS_MAX = 16 * 1024 * 1024
"""Bounds the field that an unclosed quote would make of the rest of the file."""
TAIL_BYTES = 64
_SAMPLE_LINES = 100
_IDLE_PIPE_S = 1.0
_SEPARATOR_LINE = re.compile(r'"?sep=(.)"?[,;\t|]*\s*')
_BINARY_STARTS = (b"PK\x03\x04", b"\x1f\x8b", b"PAR1\x15", b"\xd0\xcf\x11\xe0")

Cells = dict[str, Any]
"""Strings, and None for the cells that a short row lacks."""


class CsvError(ValueError):
    """The file cannot be read as CSV. The caller prefixes the message with the file name."""


class MalformedLineError(CsvError):
    """A row of one line is malformed. Another call of `CsvReader.rows` continues after it."""


@dataclass(frozen=True, slots=True)
class CsvOptions:
    """Options that override the reader's detection; see `csv_rows`.

    Attributes:
        spell: Formats an option and its value as the user would write them, for messages.
    """

    delimiter: str = ""
    header_line: int | None = None
    columns: Sequence[str] = ()
    encoding: str = ""
    spell: Callable[[str, object], str] = "{}={!r}".format


class CsvReader:
    """Reads the header when it is created, and then the rows. Methods raise `CsvError`.

    Args:
        file: A buffered binary file or pipe, at its start.
        options: See `CsvOptions`.
        resumed: Rows of this file were read before.
        is_growing: Called at a last line without a terminator; if true, that line is not read.

    Attributes:
        names: The names of the columns.
        delimiter: The given or detected delimiter.
        line: The number of the last line that was read; after `seek`, counted from there.
        place: The byte position after that line.
        tail: The `TAIL_BYTES` bytes before `place`.
    """

    def __init__(
        self,
        file: IO[bytes],
        options: CsvOptions,
        *,
        resumed: bool = False,
        is_growing: Callable[[], bool] = lambda: False,
    ) -> None:
        csv.field_size_limit(max(csv.field_size_limit(), FIELD_CHARACTERS_MAX))
        self._options, self._is_growing = options, is_growing
        self._counts_lines = True
        self._check_options()
        try:
            self._source = TextLines(file, options.encoding, fallback="cp1252")
        except NotTextError as error:
            raise CsvError(str(error)) from error
        self._lines = self._whole_lines()
        self._sample: deque[Line] = deque()
        self.line, self.place, self.tail = 0, len(self._source.mark), self._source.mark
        first, self.delimiter = self._find_header(resumed)
        deque(itertools.islice(self._texts(), first - 1), maxlen=0)
        has_header = options.header_line is not None or not options.columns
        self._header = next(self._records(), []) if has_header else []
        self._is_padded = len(self._header) > 1 and all(
            name.endswith(" ") for name in self._header[:-1]
        )
        self.names = _distinct(options.columns or self._header)

    @property
    def encoding(self) -> str:
        """The given or detected encoding."""
        return self._source.encoding

    @property
    def is_plain(self) -> bool:
        """Whether the file is UTF-8 with an ASCII delimiter, and its cells are not padded."""
        is_ascii = self.delimiter == "\t" or "!" <= self.delimiter <= "~"
        return self.encoding == "utf-8" and is_ascii and not self._is_padded

    def rows(self) -> Iterator[tuple[Cells, list[str]]]:
        """Yield each row by column name, with the cells that it has beyond the columns."""
        names, count = self.names, len(self.names)
        for cells in self._records():
            if self._is_padded:
                cells[:] = [cell.rstrip(" ") for cell in cells]
            row: Cells = dict(zip(names, cells, strict=False))
            if len(cells) == count:
                yield row, []
            elif len(cells) > count:
                yield row, cells[count:] if "".join(cells[count:]).strip() else []
            elif len(cells) > 1 or not cells[0].startswith(("# ", "```")):
                yield dict.fromkeys(names) | row, []

    def seek(self, place: int, tail: bytes) -> None:
        """Continue at a byte position after the header; `tail` is what precedes it."""
        self._source.seek(place)
        self._sample.clear()
        self._lines = self._whole_lines()
        self.line, self.place, self.tail, self._counts_lines = 0, place, tail, False

    def _check_options(self) -> None:
        delimiter, line = self._options.delimiter, self._options.header_line
        if len(delimiter) > 1 or delimiter in ('"', "\r", "\n"):
            option = self._options.spell("delimiter", delimiter)
            raise CsvError(f"cannot be read with {option}: use one character, such as ; or a tab")
        if line is not None and line < 1:
            option = self._options.spell("header_line", line)
            raise CsvError(f"cannot be read with {option}: lines are numbered from 1")

    def _whole_lines(self) -> Iterator[Line]:
        """Yield lines, except for a last one that a writer may still extend."""
        try:
            line = next(self._source, None)
            while line is not None:
                if line.text.endswith("\n"):
                    yield line
                    line = next(self._source, None)
                    continue
                following = next(self._source, None) if line.text.endswith("\r") else None
                if following is None and self._is_growing():
                    return
                yield line
                line = following
        except NotTextError as error:
            option = self._options.spell("encoding", "NAME")
            raise CsvError(f"{error}. Specify the file's encoding with {option}") from error

    def _find_header(self, resumed: bool) -> Header:
        wanted = _SAMPLE_LINES + (self._options.header_line or 0)
        has_text = False
        for line in self._lines:
            self._sample.append(line)
            has_text = has_text or bool(line.text.strip(" ,;\t|\r\n"))
            if len(self._sample) >= wanted:
                if has_text:
                    break
                wanted += _SAMPLE_LINES
            if not self._source.is_ready(_IDLE_PIPE_S) and self._can_decide():
                break
        if self._sample and self._sample[0].data.startswith(_BINARY_STARTS):
            raise CsvError("is a compressed file, a workbook or Parquet. Export it as plain CSV")
        try:
            return self._header_in_sample(resumed)
        except csv.Error as error:
            raise CsvError(f"is not valid CSV: {error}") from error
        except AmbiguousHeaderError as error:
            spell = self._options.spell
            choices = " or ".join(spell("header_line", line) for line in error.lines)
            raise CsvError(
                f"has an ambiguous header: {error}. Choose it with {choices}; if the file has no"
                f" header, name its columns with {spell('columns', ['a', 'b'])}"
            ) from error

    def _can_decide(self) -> bool:
        """Whether the lines so far show a header and a row, so an idle pipe need not hold them."""
        try:
            line, delimiter = self._header_in_sample(resumed=False)
        except (AmbiguousHeaderError, CsvError, csv.Error):
            return False
        texts = [one.text for one in self._sample][line - 1 :]
        needed = 2 if texts and delimiter in texts[0] else 5  # single cells may be titles
        return sum(bool(text.strip()) for text in texts) >= needed

    def _header_in_sample(self, resumed: bool) -> Header:
        options, texts = self._options, [line.text for line in self._sample]
        delimiter, first = options.delimiter, 1
        if texts and (found := _SEPARATOR_LINE.fullmatch(texts[0])):
            delimiter, texts[0], first = delimiter or found[1], "\n", 2
        if options.header_line is None and not options.columns:
            return find_header(texts, delimiter, resumed=resumed)
        first = options.header_line or first
        if options.header_line and first > len(texts) and not self._is_growing():
            raise CsvError(f"has no line {first} for {options.spell('header_line', first)}")
        texts = texts[first - 1 :]
        found_delimiter = find_delimiter(texts)
        if len(options.columns) == 1 or not texts or found_delimiter not in texts[0]:
            found_delimiter = ","
        return Header(first, delimiter or found_delimiter)

    def _texts(self) -> Iterator[str]:
        while line := self._sample.popleft() if self._sample else next(self._lines, None):
            self.line += 1
            self.place += len(line.data)
            self.tail = (self.tail + line.data)[-TAIL_BYTES:]
            yield line.text

    def _records(self) -> Iterator[list[str]]:
        """Yield the cells of each row that is not blank."""
        reader = csv.reader(
            self._texts(), delimiter=self.delimiter, skipinitialspace=True, strict=True
        )
        start = self.line + 1
        try:
            for cells in reader:
                if "".join(cells).strip():
                    yield cells
                start = self.line + 1
        except csv.Error as error:
            if "end of data" in str(error) and self._is_growing():  # a quote is still open
                return
            where = f" (from line {start})" if self._counts_lines else ""
            raise (MalformedLineError if self.line == start else CsvError)(
                f"has a malformed row before byte {self.place}{where}: {error}. Check its quotes"
            ) from error


def _distinct(header: Sequence[str]) -> list[str]:
    """Return column names. The last of equal names keeps it; the others get their column number."""
    names = [name.strip() for name in header]
    while names and not names[-1]:
        names.pop()
    taken = set(names)
    last = {name: place for place, name in enumerate(names)}
    for place, name in enumerate(names):
        if last[name] != place:
            other = f"{name}_{place + 1}"
            while other in taken:
                other += "_"
            taken.add(other)
            names[place] = other
    return names

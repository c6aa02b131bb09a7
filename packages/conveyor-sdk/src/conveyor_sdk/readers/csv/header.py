"""Finds the delimiter and the header in the first lines of a CSV file.

The first row is the header unless the lines show that it is a title or a comment. Where they allow
both readings, nothing is guessed: `AmbiguousHeaderError` names the lines.
"""

from __future__ import annotations

import csv
import itertools
import re
from collections.abc import Sequence
from typing import NamedTuple

DELIMITERS = ",;\t|"
COMMENT_MARKS = ("#", "//", "```")

_ROWS_COMPARED = 10
_TITLES_MAX = 3
_NUMERIC = re.compile(r"[-+(]?[$€£]?\s?\.?\d[\d\s.,:/'+\-TZeE]*[%)$€£]?|(?i:true|false)")
_YEAR = re.compile(r"(19|20)\d\d")
_FRACTION_OR_TIME = re.compile(r"\d[.,]\d+$|\d:\d\d")
_TAG = re.compile(r"#\w.*|# \w+")  # a comment, or the header of a single column
_COMMA_IN_TEXT = re.compile(r", |(?<=\d),(?=\d)")


class AmbiguousHeaderError(ValueError):
    """The header cannot be identified.

    Attributes:
        lines: The numbers of the lines that may be the header.
    """

    def __init__(self, why: str, *lines: int) -> None:
        super().__init__(why)
        self.lines = lines


class Header(NamedTuple):
    """The number of the header's first line, from 1, and the file's delimiter."""

    line: int
    delimiter: str


class _Row(NamedTuple):
    """A non-blank row.

    Attributes:
        line: The number of its first line.
        cells: Its cells, without trailing empty ones.
        count: The number of cells, including trailing empty ones.
        text: Its first line.
        after_blank: Whether a blank row precedes it.
    """

    line: int
    cells: list[str]
    count: int  # type: ignore[assignment]
    text: str
    after_blank: bool

    @property
    def is_comment(self) -> bool:
        """Whether it starts like a comment; `#` alone is the name of a column."""
        return self.text.lstrip().startswith(COMMENT_MARKS) and not (
            self.cells[0] == "#" and len(self.cells) > 1
        )

    @property
    def filled(self) -> int:
        """The number of non-empty cells."""
        return sum(map(bool, self.cells))

    @property
    def is_label(self) -> bool:
        """Whether it is like `Exported:,2026-01-31` or `Exported: 2026-01-31`."""
        if self.filled == 1:
            return self.cells[0].endswith(":") or ": " in self.cells[0]
        return self.filled == 2 and self.cells[0].endswith(":") and not self.cells[-1].endswith(":")

    @property
    def numeric(self) -> set[int]:
        """The columns with a number, a date or a boolean."""
        return {place for place, cell in enumerate(self.cells) if _NUMERIC.fullmatch(cell)}

    @property
    def has_values(self) -> bool:
        """Whether it has such a cell other than a year, which often names a column."""
        return not all(_YEAR.fullmatch(self.cells[place]) for place in self.numeric)


def find_header(lines: Sequence[str], delimiter: str = "", *, resumed: bool = False) -> Header:
    """Locate the header. If all lines are blank, return the line after them.

    Args:
        lines: The first lines of the file.
        delimiter: The delimiter, if it is known.
        resumed: Whether rows of the file were read before. If the first row is one of two possible
            headers, it stays the header, as it was in release 0.2.0.

    Raises:
        AmbiguousHeaderError: Two lines may be the header, or the file seems to have none.
    """
    found = delimiter or find_delimiter(lines)
    rows = _rows(lines, found)
    if not rows:
        return Header(len(lines) + 1, found)
    rows = _without_comments(rows, resumed)
    header = _below_titles(rows) or rows[0]
    try:
        header = _checked(rows[rows.index(header) :])
    except AmbiguousHeaderError as error:
        if not resumed or rows[0].line not in error.lines:
            raise
    return Header(header.line, found if header.count > 1 else delimiter or ",")


def find_delimiter(lines: Sequence[str]) -> str:
    """Return the delimiter that splits the longest run of rows, and splits it most evenly."""

    def score(delimiter: str) -> tuple[int, int, int]:
        rows = _rows(lines, delimiter)
        rows = [row for row in rows if not row.is_comment] or rows
        split = [list(run) for key, run in itertools.groupby(rows, lambda r: r.count > 1) if key]
        run = max(split, key=len, default=[])
        even = max((len([*one]) for _, one in itertools.groupby(run, lambda r: r.count)), default=0)
        in_text = len(_COMMA_IN_TEXT.findall(run[0].text)) if run and delimiter == "," else 0
        return len(run), even, run[0].count - in_text if run else 0

    return max(DELIMITERS, key=score)


def _rows(lines: Sequence[str], delimiter: str) -> list[_Row]:
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=True)
    rows: list[_Row] = []
    line, after_blank = 1, False
    for raw in reader:
        cells = [cell.strip() for cell in raw]
        while cells and not cells[-1]:
            cells.pop()
        if cells:
            rows.append(_Row(line, cells, len(raw), lines[line - 1], after_blank))
        line, after_blank = reader.line_num + 1, not cells
    return rows


def _either(first: _Row, second: _Row) -> AmbiguousHeaderError:
    return AmbiguousHeaderError(
        f"it may be line {first.line} ({first.text.strip():.60}) or line {second.line}"
        f" ({second.text.strip():.60})",
        *(first.line, second.line),
    )


def _names_columns(row: _Row, below: Sequence[_Row]) -> bool:
    """Whether a row has text above a column of numbers or dates, and has none of these itself."""
    named = {place for place, cell in enumerate(row.cells) if cell}
    return not row.numeric and any(one.numeric & named for one in below[:_ROWS_COMPARED])


def _without_comments(rows: list[_Row], resumed: bool) -> list[_Row]:
    """Drop leading comments, unless the last one is a header such as `#id,name`."""
    start = next((place for place, row in enumerate(rows) if not row.is_comment), None)
    if not start:
        return rows
    comment, first = rows[start - 1], rows[start]
    if first.count not in (len(comment.cells), comment.count):
        return rows[start:]
    is_prose = comment.filled == 1 or (", " in comment.text and ", " not in first.text)
    is_name = comment.text.lstrip("#/")[:1].isalpha() and not is_prose
    is_tag = first.count == 1 and _TAG.fullmatch(comment.text.strip()) and not first.after_blank
    names_columns = _names_columns(first, rows[start + 1 :])
    if is_prose and not is_tag and not first.numeric:
        return rows[start:]
    if names_columns or (is_tag and not first.numeric):
        if resumed and start == 1:
            return rows
    elif is_name or _names_columns(comment, rows[start:]) or (resumed and start == 1):
        return rows[start - 1 :]
    raise _either(comment, first)


def _below_titles(rows: Sequence[_Row]) -> _Row | None:
    """Return the first row that is wider than all above it, if those are titles."""
    widest = 1
    for place, row in enumerate(rows):
        above, below = rows[:place], rows[place + 1 : place + 1 + _ROWS_COMPARED]
        fitting = sum(one.count >= len(row.cells) >= len(one.cells) for one in below)
        is_wider = place and row.filled > widest and 2 * fitting >= len(below)
        if is_wider and (verdict := _are_titles(above, row, below)) is not None:
            return row if verdict else None
        if not place or not row.is_comment:
            widest = max(widest, len(row.cells) if row.filled > 1 else 1)
    return None


def _are_titles(above: Sequence[_Row], row: _Row, below: Sequence[_Row]) -> bool | None:
    """Whether the rows above a wider row are titles; None if a later row may tell."""
    first = above[0]
    if first.cells[0] == "" and len(first.cells) == first.count == row.count == 2:
        return False  # `,amount`: pandas leaves the index column without a name
    is_split = [one for one in above if one.filled > 1 and not (one.is_label or one.is_comment)]
    is_set_off = any(one.after_blank for one in (*above[1:], row)) and not (
        below and all(one.after_blank for one in below)
    )
    is_marked = is_set_off or first.is_label or first.count == row.count > len(first.cells)
    if row.has_values:  # data, or a header such as `quantile,0.25,0.5`
        if is_split:
            return None
        if not below or (not first.cells[0] and first.count == row.count):
            return False
        if is_marked or " " in first.cells[0]:
            raise _either(first, row)
        return False
    if _names_columns(row, below) or (row.numeric and is_marked):
        is_clear = len(is_split) <= 1
    elif is_split and not is_set_off and (len(is_split) > 1 or not below):
        return None  # a row with extra cells
    else:
        # Only text: the rows above may as well be a single column whose values have delimiters.
        # A writer of such a column quotes commas, but not the other delimiters.
        has_commas = ",".join(row.cells) in row.text.replace('"', "")
        is_sentence = " " in first.cells[0] and has_commas and len(above) == 1
        is_short = len(above) <= min(_TITLES_MAX, len(below) + 1)
        # `name,,` may be a header with unnamed columns.
        is_title = is_set_off or first.is_label or (is_marked and " " in first.cells[-1])
        is_clear = not is_split and is_short and (is_title or (is_sentence and bool(below)))
    if not is_clear:
        raise _either(first, row)
    return True


def _below_labels(rows: Sequence[_Row]) -> Sequence[_Row]:
    """Drop leading rows like `Exported:,2026-01-31`, unless the first may be a header."""
    count = next((place for place, row in enumerate(rows) if not row.is_label), 0)
    if not count or rows[0].count == 1:
        return rows
    labels, row, below = rows[:count], rows[count], rows[count + 1 :]
    if row.has_values:
        return rows
    names_columns = _names_columns(row, below)
    if labels[0].has_values or (names_columns and (count > 1 or row.after_blank)):
        return rows[count:]
    if names_columns or count > 1:
        raise _either(labels[0], row)
    return rows


def _after_preamble(rows: Sequence[_Row]) -> _Row | None:
    """Return a row that may be the header because a blank line sets off the few rows above it."""
    for place, row in enumerate(rows[1 : _ROWS_COMPARED + 1], 1):
        below = rows[place + 1 : place + 1 + _ROWS_COMPARED]
        if not row.after_blank or not below or below[0].after_blank:
            continue
        has_names = not row.numeric and len(set(row.cells)) == row.filled == len(row.cells)
        if has_names and (_names_columns(row, below) or place <= _TITLES_MAX):
            is_repeated = any(set(enumerate(row.cells)) & set(enumerate(b.cells)) for b in below)
            if not is_repeated and all(len(one.cells) <= len(row.cells) for one in below):
                return row
    return None


def _checked(rows: Sequence[_Row]) -> _Row:
    """Return the first row, unless it looks like data or like a title as wide as the table."""
    rows = _below_labels(rows)
    first, *below = rows
    if other := _after_preamble(rows):
        raise _either(first, other)
    if not below or first.count == 1:
        return first
    second = below[0]
    if _names_columns(second, below[1:]) and second.filled == second.count:
        is_set_off = second.after_blank and not below[1].after_blank
        is_prose = ", " in first.text and ", " not in second.text
        if first.has_values or is_set_off or is_prose:
            raise _either(first, second)
    numbers = [first.cells[place] for place in first.numeric]
    starts_with_number = 0 in first.numeric and first.numeric != set(range(len(first.cells)))
    is_data = starts_with_number or any(map(_FRACTION_OR_TIME.search, numbers))
    if is_data and first.numeric == second.numeric:
        raise AmbiguousHeaderError(
            f"line {first.line} ({first.text.strip():.60}) looks like data", first.line
        )
    return first

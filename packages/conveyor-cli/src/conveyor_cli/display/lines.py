"""Printable output: styled lines, tables, and groups of both.

On a terminal, rich renders them. Otherwise they are printed as plain text without importing rich,
which takes longer than most commands.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from rich.cells import cell_len

if TYPE_CHECKING:
    from rich import console, table, text

STYLES = {
    "Running": "green",
    "Completed": "green",
    "Healthy": "green",
    "leader": "green",
    "created": "green",
    "updated": "yellow",
    "Pending": "yellow",
    "Draining": "yellow",
    "Degraded": "yellow",
    "Stopped": "dim",
    "unchanged": "dim",
    "skipped": "dim",
    "Failed": "red",
    "Unhealthy": "red",
    "unreachable": "red",
    "refused": "red",
}
"""The style for each state word."""


class Text:
    """A line of styled text. Appended pieces can add their own style."""

    def __init__(self, text: str, style: str = "") -> None:
        self.style = style
        self._pieces = [(text, "")]

    def append(self, text: str, style: str = "") -> None:
        """Append a piece of text."""
        self._pieces.append((text, style))

    @property
    def plain(self) -> str:
        """The text without styles."""
        return "".join(text for text, _ in self._pieces)

    def plain_lines(self) -> Iterator[str]:
        """Yield the text without styles."""
        yield self.plain

    def __rich__(self) -> text.Text:
        """Return the equivalent rich object."""
        from rich.text import Text as RichText  # noqa: PLC0415 - for terminals only

        made = RichText(style=self.style)
        for piece, style in self._pieces:
            made.append(piece, style=style or None)
        return made


class Group:
    """Several printable parts, stacked vertically."""

    def __init__(self, *parts: Printable) -> None:
        self._parts = parts

    def plain_lines(self) -> Iterator[str]:
        """Yield the lines without styles."""
        for part in self._parts:
            yield from part.plain_lines()

    def __rich__(self) -> console.Group:
        """Return the equivalent rich object."""
        from rich.console import Group as RichGroup  # noqa: PLC0415 - for terminals only

        return RichGroup(*self._parts)


class PlainTable:
    """A borderless table that stays fast with many rows.

    If all rows fit the console, they are written directly. Otherwise rich wraps the cells, which is
    a hundred times slower.
    """

    def __init__(
        self,
        columns: Sequence[str],
        rows: Sequence[Sequence[tuple[str, str]]],
        numeric: Sequence[bool],
    ) -> None:
        """Create a table from headings, (text, style) cells, and flags for numeric columns."""
        self._columns = columns
        self._rows = rows
        self._numeric = numeric

    def _lines(self) -> list[Sequence[tuple[str, str]]]:
        return [[(column, "bold") for column in self._columns], *self._rows]

    def plain_lines(self) -> Iterator[str]:
        """Yield the lines without styles, never wrapped."""
        columns = []
        for cells, right in zip(zip(*self._lines(), strict=True), self._numeric, strict=True):
            texts = [text for text, _ in cells]
            lengths = [len(text) if text.isascii() else cell_len(text) for text in texts]
            width = max(lengths)
            blanks = [" " * (width - length) for length in lengths]
            columns.append(
                [blank + text for text, blank in zip(texts, blanks, strict=True)]
                if right
                else [text + blank for text, blank in zip(texts, blanks, strict=True)]
            )
        yield from map("  ".join, zip(*columns, strict=True))

    def __rich_console__(
        self, console: console.Console, options: console.ConsoleOptions
    ) -> console.RenderResult:
        """Render for rich."""
        from rich.segment import Segment  # noqa: PLC0415 - for terminals only

        lines = self._lines()
        widths = [max(cell_len(text) for text, _ in cells) for cells in zip(*lines, strict=True)]
        if sum(widths) + 2 * len(widths) - 2 > options.max_width:
            yield self._folded()
            return
        styles = {"": None} | {one: console.get_style(one) for one in (*STYLES.values(), "bold")}
        for line in lines:
            plain = ""
            for (text, style), width, right in zip(line, widths, self._numeric, strict=True):
                blank = " " * (width - cell_len(text))
                if right:
                    plain += blank
                if style:
                    yield Segment(plain)
                    yield Segment(text, styles[style])
                    plain = ""
                else:
                    plain += text
                plain += "  " if right else blank + "  "
            yield Segment(f"{plain.rstrip()}\n")

    def _folded(self) -> table.Table:
        from rich.table import Table  # noqa: PLC0415 - for terminals only

        made = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="bold")
        for column, right in zip(self._columns, self._numeric, strict=True):
            made.add_column(column, justify="right" if right else "left", overflow="fold")
        for row in self._rows:
            made.add_row(*(Text(text, style) for text, style in row))
        return made


Printable = Text | Group | PlainTable

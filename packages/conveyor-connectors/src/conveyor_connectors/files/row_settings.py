"""The settings of the `files` source that turn a file into rows."""

from __future__ import annotations

import codecs
from typing import Annotated, Literal, Self

from pydantic import Field, field_validator, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import Count, Mark
from conveyor_connectors.shared.casts import Cast

Format = Literal["csv", "jsonl", "parquet", "excel"]
Names = Annotated[tuple[str, ...], Field(min_length=1)]

COMPRESSED = (".gz", ".gzip", ".zst", ".zstd")
_FORMATS: dict[str, Format] = {
    **dict.fromkeys(("csv", "tsv"), "csv"),
    **dict.fromkeys(("jsonl", "ndjson", "json"), "jsonl"),
    **dict.fromkeys(("parquet", "pq"), "parquet"),
    **dict.fromkeys(("xlsx", "xlsm", "xls"), "excel"),
}


class RowSettings(Settings):
    """How files are parsed, and which columns their rows have."""

    format: Format | None = None
    """The format of all files. By default each file's extension tells: `.csv`, `.tsv`, `.jsonl`,
    `.ndjson`, `.json`, `.parquet`, `.xlsx`, `.xlsm` or `.xls`, optionally followed by `.gz` or
    `.zst`. Compression is detected from the content.
    """
    columns: Names | None = None
    """The columns to read, in this order. By default all."""
    types: dict[str, Cast] = Field(default_factory=dict)
    """The types of columns, written as in the `cast` step of `map`. Other columns of CSV and Excel
    files are text, so `007` keeps its zeros. JSON types are inferred from the start of each file.
    """
    key: str | None = None
    """The column with each row's key."""
    event_time: str | None = None
    """The column with each row's event time. Unless `types` declares it, text in this column is
    converted to a time, and must be ISO 8601 with an offset.
    """
    file_column: str | None = None
    """Adds a column with the file's name, relative to the part of `path` before any wildcard."""
    line_column: str | None = None
    """Adds a column with the line number, from 1. It is the last line of a CSV row that spans
    several, and the row number in Parquet and Excel.
    """
    sheet: Annotated[str | None, Mark.ORIGIN] = None
    """For Excel: the sheet to read. It is needed if several visible sheets have cells."""
    delimiter: Annotated[str, Field(pattern=r'^[^"\r\n]$')] | None = None
    """For CSV: the character between cells. Comma, semicolon, tab and `|` are detected."""
    header_line: Annotated[Count, Field(ge=1)] | None = None
    """For CSV and Excel: the line with the column names. By default it is the first one that is not
    a title or a comment.
    """
    names: Names | None = None
    """For CSV and Excel: the names of all columns. Without `headerLine`, files have no header."""
    encoding: str | None = None
    """For CSV: the text encoding, such as `cp1251`. UTF-8 and UTF-16 are detected, and any other
    text is read as Windows-1252.
    """
    null_values: tuple[str, ...] = ()
    """For CSV and Excel: the cells that mean null, such as `NA`. An empty cell is null too, except
    in a text column of a CSV file.
    """
    max_expansion: Annotated[Count, Field(ge=1), Mark.ADVANCED] = 200
    """A compressed file is rejected as soon as it has expanded to 64 MiB plus this many times its
    size. This includes Parquet and Excel files.
    """

    @field_validator("encoding")
    @classmethod
    def _check_encoding(cls, name: str | None) -> str | None:
        try:
            b"a".decode(name or "utf-8", "replace")
        except (LookupError, ValueError):
            raise ValueError(f"unknown encoding {name!r}; write it like cp1251") from None
        return "utf-8" if name and codecs.lookup(name).name == "utf-8-sig" else name

    @field_validator("columns", "names")
    @classmethod
    def _check_distinct(cls, names: tuple[str, ...] | None) -> tuple[str, ...] | None:
        if names and len(set(names)) < len(names):
            raise ValueError("name each column only once")
        return names

    @model_validator(mode="after")
    def _check_columns(self) -> Self:
        if self.file_column is not None and self.file_column == self.line_column:
            raise ValueError("fileColumn and lineColumn must differ")
        for name, key in self.named_columns().items():
            if self.columns and name not in self.columns:
                raise ValueError(f"{key} names {name!r}, which is not in columns")
        return self

    def format_of(self, name: str) -> Format | None:
        """Return the format of a file, if it is configured or its extension tells."""
        name = name.lower()
        name = name.rpartition(".")[0] if name.endswith(COMPRESSED) else name
        return self.format or _FORMATS.get(name.rpartition(".")[2])

    def added_columns(self) -> list[str]:
        """Return the columns that do not come from the file."""
        return [name for name in (self.file_column, self.line_column) if name is not None]

    def named_columns(self) -> dict[str, str]:
        """Return the columns that every file must have, each with the key that names it."""
        named = dict.fromkeys(self.types, "types") | dict.fromkeys(self.columns or (), "columns")
        if self.key is not None and self.key not in self.added_columns():
            named.setdefault(self.key, "key")
        if self.event_time is not None:
            named.setdefault(self.event_time, "eventTime")
        return named

    def casts(self) -> dict[str, Cast]:
        """Return `types`, with the event time's default type."""
        return self.types if self.event_time is None else {self.event_time: _TIME} | self.types


_TIME = Cast(type="time")

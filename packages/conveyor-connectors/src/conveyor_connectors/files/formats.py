"""Reads CSV, JSON lines and Parquet with the SDK's readers, through one interface.

Every row has a *place* in its file that does not depend on the configuration: its last byte in a
text file, and its index in other formats.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from typing import BinaryIO, NamedTuple, Protocol

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pydantic.alias_generators import to_camel

from conveyor_connectors.files.casting import arrow_type
from conveyor_connectors.files.contents import check_expansion
from conveyor_connectors.files.line_numbers import LineCounter
from conveyor_connectors.files.row_settings import RowSettings
from conveyor_sdk.readers import parquet
from conveyor_sdk.readers.columns import UnreadableError
from conveyor_sdk.readers.csv.blocks import BlockParser
from conveyor_sdk.readers.csv.reader import TAIL_BYTES, CsvOptions, CsvReader
from conveyor_sdk.readers.csv.rows import CHECK_BITS
from conveyor_sdk.readers.csv.tables import parsed_rows
from conveyor_sdk.readers.jsonl.blocks import LineFile
from conveyor_sdk.readers.jsonl.inference import inferred
from conveyor_sdk.readers.jsonl.tables import parsed_tables
from conveyor_sdk.readers.row_offsets import TEXT_CHARACTERS_MAX, BadRow, Offsets, without
from conveyor_sdk.tables.json_texts import is_text

_NAMES_SHOWN = 50


class Piece(NamedTuple):
    """Consecutive rows: the good ones with their places, and the bad ones."""

    table: pa.Table
    places: Offsets
    bad_rows: Sequence[BadRow] = ()


class Content(Protocol):
    """An uncompressed file in one format. It raises `UnreadableError` or `CsvError`.

    Attributes:
        length: A number above all places.
        noun: What `numbers` counts: `line` or `row`.
    """

    length: int
    noun: str

    def pieces(self, start: int) -> Iterator[Piece]:
        """Yield the rows from the place `start` on, and possibly earlier ones."""

    def numbers(self, places: Offsets) -> Offsets:
        """Return the line or row numbers, from 1. Places must increase from call to call."""


def selected(found: Sequence[str], settings: RowSettings, advice: str = "") -> list[str]:
    """Return the columns to read.

    Raises:
        UnreadableError: The file lacks a column that the configuration names.
    """
    for name, key in settings.named_columns().items():
        if name not in found:
            listed = ", ".join(found[:_NAMES_SHOWN])
            raise UnreadableError(
                f"has no column {name!r}; it has {listed:.1000}. Correct `{key}`{advice}"
            )
    wanted = list(settings.columns or found)
    for name in settings.added_columns():
        if name in wanted:
            raise UnreadableError(
                f"already has a column {name!r}. Choose another `fileColumn` or `lineColumn`"
            )
    return wanted


def csv_options(settings: RowSettings, delimiter: str, encoding: str) -> CsvOptions:
    """Return the options of a `CsvReader` whose messages use the manifest's keys."""

    def spell(option: str, value: object) -> str:
        key = "names" if option == "columns" else to_camel(option)
        return f"`{key}: {msgspec.json.encode(value).decode()}`"

    return CsvOptions(delimiter, settings.header_line, settings.names or (), encoding, spell)


class CsvContent:
    """A CSV file."""

    noun = "line"

    def __init__(self, file: BinaryIO, settings: RowSettings) -> None:
        self.length = os.fstat(file.fileno()).st_size
        self._file, self._settings = file, settings
        delimiter = settings.delimiter or ""
        self._reader = CsvReader(file, csv_options(settings, delimiter, settings.encoding or ""))
        self.numbers = LineCounter(file, self._reader.encoding, lone_cr=True).lines

    @property
    def header(self) -> pa.Schema:
        """The file's columns, even if it has no rows."""
        return pa.schema((name, pa.string()) for name in self._reader.names)

    def pieces(self, start: int) -> Iterator[Piece]:
        """Yield the rows from the place `start` on, and possibly earlier ones."""
        reader, settings = self._reader, self._settings
        if not reader.names:
            return
        wanted = selected(reader.names, settings, ", or set `headerLine` or `names`")
        length = min(start, TAIL_BYTES)
        tail = os.pread(self._file.fileno(), length, start - length)
        if start > reader.place and tail.endswith("\n".encode(reader.encoding)):
            reader.seek(start, tail)
        types = {name: pa.string() for name in wanted} | {
            name: arrow_type(cast)
            for name, cast in settings.casts().items()
            if cast.format is None and cast.time_zone is None
        }
        nulls = ["", *settings.null_values]
        parser = BlockParser(reader.names, reader.delimiter, pa.schema(types), nulls)
        begin = reader.place
        for table, offsets, faults in parsed_rows(reader, self._file, parser, wanted):
            ends = offsets >> CHECK_BITS
            bad_rows = [
                BadRow(int(ends[n]) - 1, why, self._text(ends[n - 1] if n else begin, ends[n]))
                for n, why in sorted(faults.items())
            ]
            begin, good = int(ends[-1]), without(len(ends), faults)
            rows = self._with_nulls(table.filter(good) if faults else table)
            yield Piece(rows, ends[good] - 1, bad_rows)

    def _text(self, begin: int, end: int) -> str:
        data = os.pread(self._file.fileno(), min(end - begin, TEXT_CHARACTERS_MAX), begin)
        return data.decode(self._reader.encoding, "replace").strip("\r\n")

    def _with_nulls(self, table: pa.Table) -> pa.Table:
        if not self._settings.null_values:
            return table
        nulls = pa.array(self._settings.null_values, pa.string())
        columns = [
            pc.if_else(pc.is_in(column, nulls), None, column) if is_text(column.type) else column
            for column in table.columns
        ]
        return pa.Table.from_arrays(columns, schema=table.schema)


class JsonlContent:
    """A file of JSON lines."""

    noun = "line"

    def __init__(self, file: BinaryIO, settings: RowSettings) -> None:
        self.length = os.fstat(file.fileno()).st_size
        self._file, self._settings = file, settings
        self._lines = LineFile(file, growing=False)
        self.numbers = LineCounter(file, "utf-8", lone_cr=self._lines.terminator == b"\r").lines

    def pieces(self, start: int) -> Iterator[Piece]:
        """Yield the rows from the place `start` on, and possibly earlier ones."""
        settings = self._settings
        found = inferred(self._lines, settings.columns, ())
        if found.names:
            names = [*found.names, *(name for name in settings.types if name not in found.names)]
            selected(names, settings, ", or declare it in `types` if a file may lack it")
        if start and os.pread(self._file.fileno(), 1, start - 1) != self._lines.terminator:
            start = 0
        declared = self._declared(found)
        for table, offsets in parsed_tables(self._lines, start, found, settings.columns, declared):
            bad_rows = [
                bad._replace(
                    offset=(bad.offset >> CHECK_BITS) - 1,
                    reason=in_manifest_terms(bad.reason.partition(": ")[2]),
                )
                for bad in offsets.bad_rows
            ]
            yield Piece(table, (offsets.values >> CHECK_BITS) - 1, bad_rows)

    def _declared(self, found: pa.Schema) -> pa.Schema:
        """Return the types to parse the declared columns as. Strings are converted afterwards."""
        types = {}
        for name, cast in self._settings.types.items():
            seen = found.field(name).type if name in found.names else pa.null()
            is_json = cast.type not in ("text", "date", "time")
            if pa.types.is_null(seen):
                number = pa.int64() if (cast.format or "").startswith("unix") else pa.string()
                types[name] = arrow_type(cast) if is_json else number
            elif is_json and (pa.types.is_integer(seen) or pa.types.is_floating(seen)):
                is_fraction = cast.type == "float" or cast.digits is not None
                types[name] = arrow_type(cast) if is_fraction else seen
        return pa.schema(types)


class ParquetContent:
    """A Parquet file."""

    noun = "row"

    def __init__(self, file: BinaryIO, settings: RowSettings) -> None:
        self._settings = settings
        try:
            self._parquet = parquet.open_parquet(file)
        except (pa.ArrowException, OSError) as error:
            raise UnreadableError(f"is not a complete Parquet file: {error}") from None
        metadata = self._parquet.metadata
        self.length: int = metadata.num_rows
        size = sum(metadata.row_group(n).total_byte_size for n in range(metadata.num_row_groups))
        check_expansion(size, os.fstat(file.fileno()).st_size, settings.max_expansion)

    @property
    def header(self) -> pa.Schema:
        """The file's columns, even if it has no rows."""
        return self._parquet.schema_arrow

    def pieces(self, start: int) -> Iterator[Piece]:
        """Yield the rows from the place `start` on."""
        found = self._parquet.schema_arrow.names
        wanted = selected(found, self._settings)
        for name in wanted:
            if found.count(name) > 1:
                raise UnreadableError(f"has two columns named {name!r}. Set `columns`")
        for batch, row in parquet.batches_from(self._parquet, start, wanted):
            table = pa.table(batch).select(wanted).replace_schema_metadata()
            yield Piece(table, np.arange(row, row + len(table), dtype=np.int64))

    def numbers(self, places: Offsets) -> Offsets:
        """Return the row numbers, from 1."""
        return places + 1


def in_manifest_terms(message: str) -> str:
    """Replace the names of the SDK's arguments in a reader's message."""
    return message.replace("schema=", "`types`").replace("columns=", "`columns`")

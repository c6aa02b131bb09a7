"""`csv_tables`, which reads a CSV file as tables, with the values and offsets of `csv_rows`.

Arrow parses the regular blocks (`blocks.py`), and `CsvReader` parses everything else.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO, NamedTuple, TypeVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.readers.columns import check_options, converted, selected, waiting_for_repair
from conveyor_sdk.readers.csv.blocks import BlockParser, line_offsets
from conveyor_sdk.readers.csv.reader import (
    TAIL_BYTES,
    Cells,
    CsvError,
    CsvOptions,
    CsvReader,
    MalformedLineError,
)
from conveyor_sdk.readers.csv.rows import CHECK_BITS, offset_of, opened_csv
from conveyor_sdk.readers.line_arrays import line_bounds
from conveyor_sdk.readers.row_offsets import (
    TEXT_CHARACTERS_MAX,
    BadRow,
    Offsets,
    RowOffsets,
    without,
)
from conveyor_sdk.tables.json_texts import is_bytes, is_text

T = TypeVar("T")

BLOCK_BYTES = 1024 * 1024
IRREGULAR_BYTES = 256 * 1024
"""How much `CsvReader` parses for one table. It is slower, and holds the GIL."""


class ParsedRows(NamedTuple):
    """Parsed rows, their offsets, and the reason for the index of each bad one.

    A column holds strings, or already has its declared type.
    """

    table: pa.Table
    offsets: Offsets
    faults: dict[int, str]


def csv_tables(
    path: str | Path,
    resume: int | None = None,
    *,
    columns: Sequence[str] | None = None,
    schema: pa.Schema | None = None,
    null_values: Sequence[str] = ("",),
    strings_can_be_null: bool = False,
    growing: bool = False,
    delimiter: str = "",
    header_line: int | None = None,
    names: Sequence[str] = (),
    encoding: str = "",
) -> Iterator[tuple[pa.Table, RowOffsets]]:
    """Yield a CSV file as tables, each with the offsets of its rows.

    ```python
    @source(bounded=True, stable_offsets=True)
    async def sales(resume):
        for table, offset in csv_tables("sales.csv", resume, schema=pa.schema({"qty": pa.int64()})):
            yield table, offset
    ```

    It reads the same files as `csv_rows`, and every column is a string unless `schema` says
    otherwise. A row becomes a dead letter if it has extra cells, a misplaced quote or a value that
    does not fit `schema`.

    Args:
        path: The path of the file.
        resume: The source's `resume` argument.
        columns: The columns to read, in this order. By default all.
        schema: The types of some or all columns.
        null_values: The cells that mean null in a column that is not a string.
        strings_can_be_null: Whether `null_values` also applies to string columns. Quotes around a
            cell make no difference.
        growing: See `csv_rows`.
        delimiter: See `csv_rows`.
        header_line: See `csv_rows`.
        names: The names of all columns in the file, which `csv_rows` calls `columns`. Unless
            `header_line` is also given, the file is taken to have no header.
        encoding: See `csv_rows`.

    Raises:
        Busy: As for `csv_rows`, or the file lacks a column.
    """
    check_options(columns, schema)
    if isinstance(names, str) or isinstance(null_values, str):
        raise TypeError("names and null_values must be lists of strings, not a string")
    options = CsvOptions(delimiter, header_line, names, encoding, _spell)
    with waiting_for_repair(path), opened_csv(path, resume, options, growing) as (reader, file):
        if not reader.names:
            return
        found = pa.schema((name, pa.string()) for name in reader.names)
        advice = "; to name the columns of a file without a header, use names="
        wanted = selected(found, columns, schema, advice)
        parser = BlockParser(reader.names, reader.delimiter, wanted, null_values)
        blocks = parsed_rows(reader, file, parser, wanted.names)
        typed = (_typed(rows, wanted, null_values, strings_can_be_null) for rows in blocks)
        yield from _read_ahead(_tables(reader, file, typed))


def _read_ahead(tables: Iterator[T]) -> Iterator[T]:
    """Parse the next table in a thread, so that the caller's event loop can serve other stages."""
    with ThreadPoolExecutor(1, thread_name_prefix="csv") as pool:
        ahead = pool.submit(lambda: next(tables, None))
        while (table := ahead.result()) is not None:
            ahead = pool.submit(lambda: next(tables, None))
            yield table


def _tables(
    reader: CsvReader, file: BinaryIO, blocks: Iterator[ParsedRows]
) -> Iterator[tuple[pa.Table, RowOffsets]]:
    """Add the text of each bad row."""
    start = reader.place
    for table, offsets, faults in blocks:
        bad_rows = []
        for row, reason in sorted(faults.items()):
            begin = int(offsets[row - 1]) >> CHECK_BITS if row else start
            length = min((int(offsets[row]) >> CHECK_BITS) - begin, TEXT_CHARACTERS_MAX)
            text = os.pread(file.fileno(), length, begin).decode(reader.encoding, "replace")
            where = f"the row at byte {begin}: {reason}"
            bad_rows.append(BadRow(int(offsets[row]), where, text.strip("\r\n")))
        start = int(offsets[-1]) >> CHECK_BITS
        yield table, RowOffsets(offsets[without(len(offsets), faults)], bad_rows)


def _spell(option: str, value: object) -> str:
    return f"{'names' if option == 'columns' else option}={value!r}"


def parsed_rows(
    reader: CsvReader, file: BinaryIO, parser: BlockParser, wanted: Sequence[str]
) -> Iterator[ParsedRows]:
    """Yield the rest of the file in blocks, without converting their strings."""
    place, tail = reader.place, reader.tail
    while True:
        data = os.pread(file.fileno(), BLOCK_BYTES, place) if reader.is_plain else b""
        data = data[: data.rfind(b"\n") + 1]
        bounds = line_bounds(data)
        if data and (table := parser.parse(data, bounds)) is not None:
            yield ParsedRows(table, line_offsets(data, bounds[1:], place, tail), {})
            place, tail = place + len(data), (tail + data[-TAIL_BYTES:])[-TAIL_BYTES:]
            continue
        if place != reader.place:
            reader.seek(place, tail)
        yield from _irregular(reader, wanted)
        if reader.place < place + IRREGULAR_BYTES:
            return
        place, tail = reader.place, reader.tail


def _irregular(reader: CsvReader, wanted: Sequence[str]) -> Iterator[ParsedRows]:
    """Parse `IRREGULAR_BYTES` or the rest of the file. An error follows the rows before it."""
    end = reader.place + IRREGULAR_BYTES
    cells: list[Cells] = []
    offsets, faults = [], {}
    rows, failure = reader.rows(), None
    while reader.place < end:
        try:
            row, extra = next(rows)
            if extra:
                faults[len(cells)] = (
                    f"it has {len(row) + len(extra)} cells, but there are {len(row)} columns. "
                    "Quote values that contain the delimiter"
                )
        except StopIteration:
            break
        except MalformedLineError as error:
            faults[len(cells)] = f"not valid CSV: {error.__cause__}. Check its quotes"
            rows, row = reader.rows(), {}
        except CsvError as error:
            failure = error
            break
        cells.append(row)
        offsets.append(offset_of(reader.place, reader.tail))
    if cells:
        columns = {name: pa.array([row.get(name) for row in cells], pa.string()) for name in wanted}
        yield ParsedRows(pa.table(columns), np.array(offsets, np.int64), faults)
    if failure is not None:
        raise failure


def _typed(
    rows: ParsedRows, schema: pa.Schema, null_values: Sequence[str], strings_can_be_null: bool
) -> ParsedRows:
    """Give the table its declared types and remove its bad rows, which keep their offsets."""
    table, numbers = rows.table, np.flatnonzero(without(len(rows.table), rows.faults))
    if rows.faults:
        table = table.take(numbers)
    nulls = pa.array(null_values, pa.string())
    for index, field in enumerate(schema):
        kind = field.type.value_type if pa.types.is_dictionary(field.type) else field.type
        column = table[field.name]
        if not is_text(column.type):
            continue
        if not (is_text(kind) or is_bytes(kind)):
            column = pc.utf8_trim_whitespace(column)
        elif not strings_can_be_null:
            continue
        column = pc.if_else(pc.is_in(column, nulls), None, column)
        if pa.types.is_integer(kind) and pc.any(pc.starts_with(column, "+")).as_py():
            column = pc.replace_substring_regex(column, r"^\+(\d)", r"\1")
        table = table.set_column(index, field.name, column)
    table, faults = converted(table, schema)
    faults = rows.faults | {int(numbers[row]): why for row, why in faults.items()}
    return ParsedRows(table, rows.offsets, faults)

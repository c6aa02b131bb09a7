"""Finds the event time at which a file starts, without downloading or expanding all of it."""

from __future__ import annotations

import codecs
from contextlib import ExitStack
from typing import BinaryIO

import pyarrow as pa
import pyarrow.compute as pc

from conveyor_connectors.files import contents
from conveyor_connectors.files.file_reader import FILE_ERRORS, open_content
from conveyor_connectors.files.locations import Location
from conveyor_connectors.files.row_settings import RowSettings
from conveyor_connectors.files.rows import valid_times
from conveyor_sdk import Busy
from conveyor_sdk.errors import CodecError
from conveyor_sdk.readers.parquet import open_parquet
from conveyor_sdk.source_events import LOWEST_WATERMARK_LIMIT, NO_WATERMARK_LIMIT

HEAD_BYTES = 64 * 1024
HEAD_ROWS = 50


def first_time(
    name: str, location: Location, settings: RowSettings, scratch: contents.Scratch
) -> int:
    """Return the earliest event time in a file's first rows, in Unix microseconds.

    A file without rows has `NO_WATERMARK_LIMIT`. If the time is unknown, as for an Excel file or a
    damaged one, it is `LOWEST_WATERMARK_LIMIT`. Errors are reported when the file's turn comes.
    """
    kind, column = settings.format_of(name), settings.event_time
    if kind == "excel":
        return LOWEST_WATERMARK_LIMIT
    types = {one: cast for one, cast in settings.types.items() if one == column}
    settings = settings.model_copy(
        update={"format": kind, "columns": (column,), "types": types, "key": None}
    )
    try:
        with location.peek(name) as file, ExitStack() as stack:
            if kind == "parquet":
                batch = next(open_parquet(file).iter_batches(HEAD_ROWS, columns=[column]), None)
                tables, is_whole = ([], True) if batch is None else ([pa.table(batch)], False)
            else:
                head, is_whole = _first_lines(file)
                copy = stack.enter_context(scratch.copy([head]))
                content = open_content("", copy, settings, scratch, stack)
                tables = [piece.table for piece in content.pieces(0)]
        times = [valid_times(one, settings) for one in tables if column in one.column_names]
    except (*FILE_ERRORS, Busy, CodecError):
        return LOWEST_WATERMARK_LIMIT
    if (earliest := pc.min(pa.chunked_array(times, pa.int64())).as_py()) is not None:
        return int(earliest)
    return NO_WATERMARK_LIMIT if is_whole and not tables else LOWEST_WATERMARK_LIMIT


def _first_lines(file: BinaryIO) -> tuple[bytes, bool]:
    """Return complete lines from the start of a text file, and whether they are all of it."""
    data = contents.head(file, HEAD_BYTES)
    lines = data.splitlines(keepends=True)
    if len(data) < HEAD_BYTES and len(lines) <= HEAD_ROWS:
        return data, True
    size = sum(map(len, lines[:-1][:HEAD_ROWS]))
    return data[: size + size % 2 if data.startswith(codecs.BOM_UTF16_LE) else size], False

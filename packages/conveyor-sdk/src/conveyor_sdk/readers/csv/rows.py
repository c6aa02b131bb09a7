"""Rows of a CSV file, for a source that resumes where it stopped.

    @source(stable_offsets=True)
    async def orders(resume):
        for order, offset in csv_rows("orders.csv", resume, growing=True):
            yield order, offset

A row's offset has the byte position of its end, so resuming is fast however long the file is, and a
checksum of the bytes before that position. If the file was replaced or changed there, the source
cannot tell which rows are new: it reports that and skips nothing.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import BinaryIO
from zlib import crc32

from conveyor_sdk.errors import Busy
from conveyor_sdk.readers.csv.reader import TAIL_BYTES, CsvError, CsvOptions, CsvReader

REST = ""
"""The key of the cells that a row has beyond its columns."""
SETTLED_S = 10.0
"""The end of a growing file is complete if the file has not grown for so long."""
LOOK_AGAIN_S = 10.0
_CHECK_BITS = 16
_CHECK_MASK = (1 << _CHECK_BITS) - 1

Row = dict[str, str | list[str] | None]

_grown: dict[str, tuple[int, float]] = {}
"""The size of each growing file that ends within a row, and since when it has had that size."""


def csv_rows(
    path: str | Path,
    resume: int | None = None,
    *,
    growing: bool = False,
    delimiter: str = "",
    header_line: int | None = None,
    columns: Sequence[str] = (),
    encoding: str = "",
) -> Iterator[tuple[Row, int]]:
    """Yield each row, as a dictionary by the names in the header, with its offset.

    Titles and comments above the header, blank rows and spaces after delimiters are skipped. The
    missing cells of a short row are None; the extra cells of a long row are a list under `""`.

    Args:
        path: Of the file.
        resume: What the source was given.
        growing: Rows are still appended, and an unbounded source calls this again for them. A last
            line without a terminator is read only after the file has not grown for 10 s.
        delimiter: By default what a line `sep=;` says, or else detected among `,` `;` tab `|`.
        header_line: The number of the header's line, from 1; by default detected.
        columns: The names of the columns. Without `header_line`, the file has no header.
        encoding: By default what the byte order mark says, or else UTF-8 or Windows-1252.

    Raises:
        Busy: The file is missing, is not CSV, has an ambiguous header, or was changed before the
            position of `resume`.
    """
    if isinstance(columns, str):
        raise TypeError(f"columns is a list of names, not the string {columns!r}")
    options = CsvOptions(delimiter, header_line, columns, encoding)
    try:
        with Path(path).open("rb") as file:
            reader = CsvReader(
                file,
                options,
                resumed=bool(resume),
                is_growing=lambda: growing and _has_grown_lately(file, str(path)),
            )
            if resume:
                _resume(reader, file, resume - 1)
            for row, extra in reader.rows():
                if extra:
                    row[REST] = extra
                yield row, reader.place << _CHECK_BITS | crc32(reader.tail) & _CHECK_MASK
    except OSError as error:
        raise Busy(
            f"{path} cannot be read: {error.strerror or error}", after=LOOK_AGAIN_S
        ) from error
    except CsvError as error:
        raise Busy(f"{path} {error}", after=LOOK_AGAIN_S) from error


def _has_grown_lately(file: BinaryIO, path: str) -> bool:
    size, now_s = os.fstat(file.fileno()).st_size, time.monotonic()
    known = _grown.get(path)
    if known is None or known[0] != size:
        known = _grown[path] = size, now_s
    return now_s - known[1] < SETTLED_S


def _resume(reader: CsvReader, file: BinaryIO, offset: int) -> None:
    """Continue after the row of an offset."""
    place = offset >> _CHECK_BITS
    length = min(place, TAIL_BYTES)
    tail = os.pread(file.fileno(), length, place - length)
    if len(tail) < length or crc32(tail) & _CHECK_MASK != offset & _CHECK_MASK:
        raise CsvError(
            f"was replaced, or changed above byte {place}, up to which it was read, so the source"
            " cannot tell which rows are new. `conveyor seek PIPELINE --to start` reads and writes"
            " all rows again"
        )
    if place > reader.place:  # earlier releases took titles for rows, and committed their offsets
        reader.seek(place, tail)

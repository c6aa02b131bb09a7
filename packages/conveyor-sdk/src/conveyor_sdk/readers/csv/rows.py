"""`csv_rows`, which reads a CSV file from a resumable position.

A row's offset combines the byte position of its end with a checksum of the preceding bytes.
Resuming is therefore fast for any file size, and detects a file that was replaced or changed there.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO
from zlib import crc32

from conveyor_sdk.errors import Busy
from conveyor_sdk.readers.csv.reader import TAIL_BYTES, CsvError, CsvOptions, CsvReader

REST = ""
"""The key that holds a row's extra cells."""
SETTLED_S = 10.0
"""The last line of a growing file counts as complete once the file has not grown for this long."""
LOOK_AGAIN_S = 10.0
CHECK_BITS = 16
_CHECK_MASK = (1 << CHECK_BITS) - 1

Row = dict[str, str | list[str] | None]

_grown: dict[str, tuple[int, float]] = {}
"""For each growing file that ends within a row: its size, and when that size was first seen."""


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
    """Yield each row of a CSV file as a dictionary, with an offset to resume from.

    ```python
    @source(stable_offsets=True)
    async def orders(resume):
        for order, offset in csv_rows("orders.csv", resume, growing=True):
            yield order, offset
    ```

    Titles and comments above the header, blank rows and spaces after delimiters are skipped. The
    missing cells of a short row are None. The extra cells of a long row are a list under the key
    `""`.

    Args:
        path: The path of the file.
        resume: The source's `resume` argument.
        growing: Whether rows are still being appended. An unbounded source calls this function
            again to read them. A last line without a terminator is read only after the file has not
            grown for 10 s.
        delimiter: The delimiter. By default it is taken from a `sep=;` line, or else detected among
            comma, semicolon, tab and `|`.
        header_line: The line number of the header, starting at 1. Detected by default.
        columns: The column names. Unless `header_line` is also given, the file is taken to have no
            header.
        encoding: The text encoding. By default it is taken from the byte order mark, or else is
            UTF-8 with a fallback to Windows-1252.

    Raises:
        Busy: The file is missing, is not CSV, has an ambiguous header, or was changed before the
            position `resume`.
    """
    if isinstance(columns, str):
        raise TypeError(f"columns must be a list of names, not the string {columns!r}")
    options = CsvOptions(delimiter, header_line, columns, encoding)
    with opened_csv(path, resume, options, growing) as (reader, _):
        for row, extra in reader.rows():
            if extra:
                row[REST] = extra
            yield row, offset_of(reader.place, reader.tail)


def offset_of(place: int, tail: bytes) -> int:
    """Return the offset of the row that ends at byte `place`, which `tail` precedes."""
    return place << CHECK_BITS | crc32(tail) & _CHECK_MASK


@contextmanager
def opened_csv(
    path: str | Path, resume: int | None, options: CsvOptions, growing: bool
) -> Iterator[tuple[CsvReader, BinaryIO]]:
    """Open a file at the row after `resume`, and turn its errors into `Busy`."""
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
            yield reader, file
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
    """Verify the checksum in `offset`, and move the reader past that row."""
    place = offset >> CHECK_BITS
    length = min(place, TAIL_BYTES)
    tail = os.pread(file.fileno(), length, place - length)
    if len(tail) < length or crc32(tail) & _CHECK_MASK != offset & _CHECK_MASK:
        raise CsvError(
            f"was replaced, or changed before byte {place}, where reading stopped, so the source "
            "cannot tell which rows are new. Run `conveyor seek PIPELINE --to start` to process "
            "all rows again"
        )
    if place > reader.place:  # Earlier releases read titles as rows and committed their offsets.
        reader.seek(place, tail)

"""`parquet_tables`, which reads a Parquet file from any row."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import BinaryIO

import pyarrow as pa
import pyarrow.parquet as pq

from conveyor_sdk.positions.log_offsets import Log, LogOffset
from conveyor_sdk.readers.columns import (
    UnreadableError,
    check_options,
    converted,
    selected,
    waiting_for_repair,
)

TABLE_ROWS_MAX = 32_768
TABLE_BYTES = 4 * 1024 * 1024
_BUFFER_BYTES = 256 * 1024
_FOOTER_END_BYTES = 8


def parquet_tables(
    path: str | Path,
    resume: int | None = None,
    *,
    columns: Sequence[str] | None = None,
    schema: pa.Schema | None = None,
) -> Iterator[tuple[pa.Table, int]]:
    """Yield a Parquet file as tables, each with the number of its first row, from 0.

    ```python
    @source(bounded=True, stable_offsets=True)
    async def flights(resume):
        for table, offset in parquet_tables("flights.parquet", resume):
            yield table, offset
    ```

    Legacy INT96 timestamps are truncated to microseconds.

    Args:
        path: The path of the file.
        resume: The source's `resume` argument.
        columns: The columns to read, in this order. By default all.
        schema: The types to convert some or all columns to.

    Raises:
        Busy: The file is missing, is not Parquet, lacks a column, has a value that does not fit
            `schema`, or was replaced since `resume` was committed.
    """
    check_options(columns, schema)
    with waiting_for_repair(path), Path(path).open("rb") as file:
        try:
            parquet = open_parquet(file)
            log = Log(_identity(file))
            stored = resume.log.identity if isinstance(resume, LogOffset) else b""
            if resume and (stored not in (b"", log.identity) or resume > parquet.metadata.num_rows):
                raise UnreadableError(
                    f"was replaced after {int(resume)} rows were read. Restore the file, or run "
                    "`conveyor seek PIPELINE --to start` to process all its rows"
                )
            wanted = selected(parquet.schema_arrow, columns, schema)
            for batch, row in batches_from(parquet, int(resume or 0), wanted.names):
                table, faults = converted(pa.table(batch), wanted)
                if faults:
                    index = min(faults)
                    raise UnreadableError(
                        f"does not fit schema= in row {row + index}: {faults[index]}"
                    )
                yield table, log.offset(row)
        except pa.ArrowException as error:
            raise UnreadableError(f"is not a valid Parquet file: {error}") from error


def open_parquet(file: BinaryIO) -> pq.ParquetFile:
    """Read the footer of a file that is then read in constant memory."""
    # In nanoseconds, INT96 timestamps outside the years 1677 to 2262 would wrap around.
    return pq.ParquetFile(
        file, buffer_size=_BUFFER_BYTES, pre_buffer=False, coerce_int96_timestamp_unit="us"
    )


def _identity(file: BinaryIO) -> bytes:
    """Return a digest of the footer, which has the size and statistics of every column chunk."""
    end = os.fstat(file.fileno()).st_size - _FOOTER_END_BYTES
    length = int.from_bytes(os.pread(file.fileno(), 4, end), "little")
    return hashlib.sha256(os.pread(file.fileno(), length, end - length)).hexdigest()[:32].encode()


def batches_from(
    parquet: pq.ParquetFile, resume: int, names: Sequence[str]
) -> Iterator[tuple[pa.RecordBatch, int]]:
    """Yield the rows from `resume` on. Earlier row groups are not read."""
    row = 0
    for index in range(parquet.num_row_groups):
        group = parquet.metadata.row_group(index)
        if row + group.num_rows <= resume or not group.num_rows:
            row += group.num_rows
            continue
        fitting = TABLE_BYTES * group.num_rows // max(group.total_byte_size, 1)
        size = max(1, min(TABLE_ROWS_MAX, fitting))
        for batch in parquet.iter_batches(size, [index], names, use_threads=False):
            if row + len(batch) > resume:
                yield batch.slice(max(0, resume - row)), max(row, resume)
            row += len(batch)

"""`jsonl_tables`, which reads a file of JSON lines from any line."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pyarrow as pa

from conveyor_sdk.readers.columns import (
    UnreadableError,
    check_options,
    selected,
    waiting_for_repair,
)
from conveyor_sdk.readers.jsonl.blocks import Block, LineFile
from conveyor_sdk.readers.jsonl.inference import inferred
from conveyor_sdk.readers.jsonl.parser import BlockParser
from conveyor_sdk.readers.row_offsets import RowOffsets

BLOCK_BYTES = 4 * 1024 * 1024
TABLE_BYTES = 2_000_000
"""Blocks are combined up to this size, because every table costs a commit and a call per stage."""
BLOCKS_PER_TABLE = 4
THREADS = 2
"""The number of blocks that are parsed ahead of the caller."""
THREADED_BYTES_MIN = 64 * 1024
"""A smaller file is parsed in less time than a thread takes to start."""


def jsonl_tables(
    path: str | Path,
    resume: int | None = None,
    *,
    columns: Sequence[str] | None = None,
    schema: pa.Schema | None = None,
    growing: bool = False,
) -> Iterator[tuple[pa.Table, RowOffsets]]:
    """Yield a file with one JSON object per line as tables, each with the offsets of its rows.

    ```python
    @source(bounded=True, stable_offsets=True, event_time="time_hour")
    async def flights(resume):
        for table, offset in jsonl_tables("flights.jsonl", resume):
            yield table, offset
    ```

    All tables have the same schema. A line that is malformed or does not fit it becomes a dead
    letter. Blank lines are skipped, and a missing key is null.

    Args:
        path: The path of the file, which may be compressed with gzip.
        resume: The source's `resume` argument.
        columns: The columns to read, in this order. By default all.
        schema: The types of some or all columns. The others are inferred from the start of the
            file.
        growing: Whether lines are still being appended. Only the columns in `schema` are read, and
            only lines that have a terminator.

    Raises:
        Busy: The file is missing, is not JSON lines, lacks a column, or was changed before the
            position `resume`.
    """
    check_options(columns, schema)
    declared = schema.names if schema is not None else []
    if growing:
        columns = columns or declared
        if not columns or not set(columns) <= set(declared):
            raise ValueError(
                "growing=True needs the type of every column in schema=, because inferred types "
                "could change as the file grows"
            )
    with waiting_for_repair(path), Path(path).open("rb") as opened:
        file = LineFile(opened, growing=growing)
        place = file.place_of(resume) if resume else 0
        found = pa.schema([]) if growing else inferred(file, columns, declared)
        yield from parsed_tables(file, place, found, columns, schema)


def parsed_tables(
    file: LineFile,
    place: int,
    found: pa.Schema,
    columns: Sequence[str] | None,
    schema: pa.Schema | None,
) -> Iterator[tuple[pa.Table, RowOffsets]]:
    """Yield the lines from byte `place` on, with the types in `schema` or else in `found`."""
    declared = schema.names if schema is not None else []
    if not found.names and not declared:
        if any(block.data.strip() for block in file.blocks(place, BLOCK_BYTES)):
            raise UnreadableError("has no keys in its first lines. Declare them with schema=")
        return
    fields = {field.name: _without_null_lists(field) for field in found}
    fields |= {field.name: field for field in schema or ()}
    advice = "; a column that first appears late in the file must be in schema="
    parser = BlockParser(
        selected(pa.schema(fields.values()), columns, None, advice),
        declared,
        skips_others=columns is not None,
        terminator=file.terminator,
    )
    for table, offsets in _combined(_parsed_ahead(parser, file.blocks(place, BLOCK_BYTES))):
        if len(table) or offsets.bad_rows:
            yield table, offsets


def _without_null_lists(field: pa.Field, *, in_list: bool = False) -> pa.Field:
    """Make strings of list items that were never seen: Arrow's parser mishandles lists of nulls."""
    if pa.types.is_list(field.type):
        return field.with_type(pa.list_(_without_null_lists(field.type.value_field, in_list=True)))
    if pa.types.is_struct(field.type):
        return field.with_type(
            pa.struct(_without_null_lists(one, in_list=in_list) for one in field.type)
        )
    return field.with_type(pa.string()) if in_list and pa.types.is_null(field.type) else field


def _combined(
    parsed: Iterator[tuple[pa.Table, RowOffsets]],
) -> Iterator[tuple[pa.Table, RowOffsets]]:
    """Add blocks to a table while another one of the same size would fit."""
    for first in parsed:
        parts, size = [first], first[0].nbytes
        while len(parts) < BLOCKS_PER_TABLE and size + size // len(parts) <= TABLE_BYTES:
            if (part := next(parsed, None)) is None:
                break
            parts.append(part)
            size += part[0].nbytes
        values = np.concatenate([offsets.values for _, offsets in parts])
        bad_rows = [bad for _, offsets in parts for bad in offsets.bad_rows]
        table = pa.concat_tables([table for table, _ in parts])
        yield table.combine_chunks(), RowOffsets(values, bad_rows)


def _parsed_ahead(
    parser: BlockParser, blocks: Iterator[Block]
) -> Iterator[tuple[pa.Table, RowOffsets]]:
    pool = ThreadPoolExecutor(THREADS, thread_name_prefix="jsonl")
    ahead: deque[Future[tuple[pa.Table, RowOffsets]]] = deque()
    try:
        for block in blocks:
            if not ahead and len(block.data) < THREADED_BYTES_MIN:
                yield parser.parse(block)
                continue
            ahead.append(pool.submit(parser.parse, block))
            if len(ahead) > THREADS:
                yield ahead.popleft().result()
        while ahead:
            yield ahead.popleft().result()
    finally:
        pool.shutdown(wait=False, cancel_futures=True)

"""Finishes the rows of a file: declared types, added columns, and the location of bad rows."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow as pa

from conveyor_connectors.files.casting import Faults, cast_column
from conveyor_connectors.files.formats import Content, Piece
from conveyor_connectors.files.row_settings import RowSettings
from conveyor_sdk.readers.columns import UnreadableError
from conveyor_sdk.readers.row_offsets import TEXT_CHARACTERS_MAX, BadRow, without
from conveyor_sdk.tables.json_rows import to_records
from conveyor_sdk.tables.row_metadata import Columns, row_times

ALL_BAD_ROWS = 20
"""If a file starts with this many rows that are all bad, the file is at fault and not the rows."""


def finished_rows(
    content: Content, start: int, settings: RowSettings, name: str, path: str
) -> Iterator[Piece]:
    """Yield the rows from the place `start` on, in pieces that are not empty.

    Args:
        content: The file.
        start: The first place.
        settings: The source's configuration.
        name: The value of `fileColumn`.
        path: The file's name in dead letters.

    Raises:
        UnreadableError: The file starts with bad rows only.
    """
    is_first = start == 0
    for parsed in content.pieces(start):
        table, places, bad_rows = _typed(_from(parsed, start), settings)
        if not len(table) and not bad_rows:
            continue
        if settings.file_column is not None:
            table = table.append_column(settings.file_column, pa.repeat(name, len(table)))
        if bad_rows or settings.line_column is not None:
            every = np.concatenate([places, [bad.offset for bad in bad_rows]]).astype(np.int64)
            order, numbers = np.argsort(every, kind="stable"), np.empty_like(every)
            numbers[order] = content.numbers(every[order])
            if is_first and not len(table) and len(bad_rows) >= ALL_BAD_ROWS:
                raise UnreadableError(
                    f"starts with {len(bad_rows)} rows that are all bad. In {content.noun} "
                    f"{numbers[0]}, {bad_rows[0].reason}"
                )
            if settings.line_column is not None:
                table = table.append_column(settings.line_column, pa.array(numbers[: len(table)]))
            bad_rows = [
                bad._replace(reason=f"{path}, {content.noun} {number}: {bad.reason}")
                for bad, number in zip(bad_rows, numbers[len(table) :].tolist(), strict=True)
            ]
        is_first = False
        yield Piece(table, places, bad_rows)


def valid_times(table: pa.Table, settings: RowSettings) -> pa.Array:
    """Return the event times of the parsed rows that fit their types, in Unix microseconds."""
    typed = _typed(Piece(table, np.arange(len(table))), settings).table
    return row_times(typed, settings.event_time or "").cast(pa.int64())


def _from(piece: Piece, start: int) -> Piece:
    first = int(np.searchsorted(piece.places, start))
    bad_rows = [bad for bad in piece.bad_rows if bad.offset >= start]
    return Piece(piece.table[first:] if first else piece.table, piece.places[first:], bad_rows)


def _typed(piece: Piece, settings: RowSettings) -> Piece:
    table, faults = piece.table, Faults()
    for name, cast in settings.casts().items():
        column = table[name]
        if name not in settings.types and _is_event_time(column.type):
            continue
        converted, failed = cast_column(column, cast)
        if converted is not column:
            table = table.set_column(table.schema.get_field_index(name), name, converted)
        if name not in settings.types:
            failed = {row: _with_advice(why, name) for row, why in failed.items()}
        faults = {row: f"column {name!r}: {why}" for row, why in failed.items()} | faults
    if not faults:
        return piece._replace(table=table)
    texts = to_records(piece.table.take(list(faults)), Columns()).payloads
    bad_rows = [
        BadRow(
            int(piece.places[row]),
            why,
            text[:TEXT_CHARACTERS_MAX].decode(errors="replace"),
            bytes(text),
        )
        for (row, why), text in zip(faults.items(), texts, strict=True)
    ]
    good = without(len(table), faults)
    return Piece(table.filter(good), piece.places[good], sorted([*piece.bad_rows, *bad_rows]))


def _with_advice(why: str, column: str) -> str:
    """Say how to declare an event-time column that is not in `types`."""
    if not why.endswith("set timeZone"):
        return f"{why} for this column in `types`"
    key = column if column.isidentifier() else json.dumps(column, ensure_ascii=False)
    return f"{why}, as in `types: {{{key}: {{type: time, timeZone: UTC}}}}`"


def _is_event_time(kind: Any) -> bool:
    is_instant = pa.types.is_timestamp(kind) and kind.tz is not None and kind.unit != "us"
    return bool(is_instant or pa.types.is_date(kind))

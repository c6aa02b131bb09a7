"""Parses the blocks of a CSV file in which Arrow agrees with `CsvReader`, without the GIL.

Such a *regular* block is UTF-8 and has one complete row per line.
"""

from __future__ import annotations

import codecs
from collections.abc import Sequence
from contextlib import suppress
from zlib import crc32

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv
from numpy.lib.stride_tricks import sliding_window_view

from conveyor_sdk.readers.csv.reader import TAIL_BYTES
from conveyor_sdk.readers.csv.rows import CHECK_BITS
from conveyor_sdk.readers.line_arrays import line_array
from conveyor_sdk.readers.row_offsets import Offsets

_LOWER_CASE = 0x20


class BlockParser:
    """Parses regular blocks.

    Integers and timestamps get their types at once if the whole block allows it. All other columns
    are strings, which the caller converts with the same results.

    Args:
        names: All columns of the file.
        delimiter: The file's delimiter.
        schema: The columns to read, with their declared types.
        null_values: The cells that mean null.
    """

    def __init__(
        self, names: Sequence[str], delimiter: str, schema: pa.Schema, null_values: Sequence[str]
    ) -> None:
        self._names = names
        self._delimiter = delimiter
        self._null_values = null_values
        self._strings = dict.fromkeys(schema.names, pa.string())
        self._types = {
            field.name: field.type
            for field in schema
            if pa.types.is_integer(field.type) or pa.types.is_timestamp(field.type)
        }
        # Arrow looks for nulls before it trims a cell, so it would read " -1" as a number.
        if any(one != one.strip() or any(map(str.isdigit, one)) for one in null_values):
            self._types = {}
        comma = f"\\x{ord(delimiter):02x}"
        cell = rf'(?:"(?:[^"\r\n]|"")*"|[^ "\r\n{comma}][^\r\n{comma}]*|)'
        self._whole_row = rf"^{cell}(?:{comma}{cell})*\r?\n$"
        self._not_blank = rf'[^\x00-\x20\x85\pZ"{comma}]'

    def parse(self, data: bytes, bounds: Offsets) -> pa.Table | None:
        """Return one row per line, or None if `CsvReader` might read the block differently."""
        with suppress(pa.ArrowInvalid):
            if self._is_regular(data, bounds):
                if self._types and not _may_have_hexadecimal(data, self._delimiter):
                    with suppress(pa.ArrowInvalid):
                        return self._read(data, self._strings | self._types)
                return self._read(data, self._strings)
        return None

    def _is_regular(self, data: bytes, bounds: Offsets) -> bool:
        if data.startswith(codecs.BOM_UTF8):
            return False
        lines = line_array(data, bounds).cast(pa.large_string())
        patterns = [self._not_blank]
        if any(one in data for one in (b'"', b" ", b"\r")):  # Otherwise every line matches.
            patterns.append(self._whole_row)
        return all(pc.all(pc.match_substring_regex(lines, one)).as_py() for one in patterns)

    def _read(self, data: bytes, types: dict[str, pa.DataType]) -> pa.Table:
        return pyarrow.csv.read_csv(
            pa.BufferReader(data),
            pyarrow.csv.ReadOptions(
                use_threads=False, block_size=len(data) + 1, column_names=self._names
            ),
            pyarrow.csv.ParseOptions(delimiter=self._delimiter),
            pyarrow.csv.ConvertOptions(
                column_types=types, include_columns=list(types), null_values=self._null_values
            ),
        )


def _may_have_hexadecimal(data: bytes, delimiter: str) -> bool:
    """Return whether a cell may start with `0x`, which Arrow would read as a number."""
    octets = np.frombuffer(data, np.uint8)
    places = np.flatnonzero((octets | _LOWER_CASE) == ord("x"))
    places = places[octets[places - 1] == ord("0")]
    # Before the first cell, the index wraps around to the line break that ends the block.
    return bool(np.isin(octets[places - 2], list(f'{delimiter}\n\t "'.encode())).any())


def line_offsets(data: bytes, ends: Offsets, place: int, tail: bytes) -> Offsets:
    """Return `offset_of` for all lines of a block that starts at byte `place`, after `tail`."""
    text, stops = tail + data, ends + len(tail)
    early = int(np.searchsorted(stops, TAIL_BYTES))
    tails = [text[:stop] for stop in stops[:early].tolist()]
    if early < len(stops):
        windows = sliding_window_view(np.frombuffer(text, np.uint8), TAIL_BYTES)
        tails += windows[stops[early:] - TAIL_BYTES].view(f"V{TAIL_BYTES}").ravel().tolist()
    checks = np.fromiter(map(crc32, tails), np.int64, len(tails))
    return (ends + place) << CHECK_BITS | checks & (1 << CHECK_BITS) - 1

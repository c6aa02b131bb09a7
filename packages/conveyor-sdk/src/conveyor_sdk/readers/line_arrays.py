"""Views the lines of a block of text as an Arrow array, without copying them."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from conveyor_sdk.carrier import native
from conveyor_sdk.readers.row_offsets import Offsets

_SHORT_LINE_BYTES = 32
"""Bounds the array that the compiled search fills. NumPy finds the ends of shorter lines."""


def line_bounds(data: bytes, terminator: bytes = b"\n") -> Offsets:
    """Return 0 and the end of each line. The last line may lack its terminator."""
    rest = [] if data.endswith(terminator) else [[len(data)]]
    return np.concatenate([[0], _line_ends(data, terminator[0]), *rest], dtype=np.int64)


def _line_ends(data: bytes, terminator: int) -> Offsets:
    if native.COMPILED:
        ends = np.empty(len(data) // _SHORT_LINE_BYTES, np.int64)
        if (count := native.json_spans.find_line_ends(data, terminator, ends)) < len(ends):
            return ends[:count]
    return np.flatnonzero(np.frombuffer(data, np.uint8) == terminator) + 1


def line_array(data: bytes, bounds: Offsets) -> pa.LargeBinaryArray:
    """Return the lines between `bounds`, with their terminators."""
    buffers = [None, pa.py_buffer(bounds), pa.py_buffer(data)]
    return pa.Array.from_buffers(pa.large_binary(), len(bounds) - 1, buffers)


def joined(lines: pa.LargeBinaryArray) -> pa.Buffer:
    """Return the concatenated bytes of an array or of a slice of one."""
    _, bounds, data = lines.buffers()
    start, end = np.frombuffer(bounds, np.int64)[[lines.offset, lines.offset + len(lines)]]
    return data.slice(int(start), int(end - start))

"""Views the lines of a block of text as an Arrow array, without copying them."""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from conveyor_sdk.readers.row_offsets import Offsets


def line_bounds(data: bytes, terminator: bytes = b"\n") -> Offsets:
    """Return 0 and the end of each line. The last line may lack its terminator."""
    ends = np.flatnonzero(np.frombuffer(data, np.uint8) == terminator[0]) + 1
    rest = [] if data.endswith(terminator) else [[len(data)]]
    return np.concatenate([[0], ends, *rest], dtype=np.int64)


def line_array(data: bytes, bounds: Offsets) -> pa.LargeBinaryArray:
    """Return the lines between `bounds`, with their terminators."""
    buffers = [None, pa.py_buffer(bounds), pa.py_buffer(data)]
    return pa.Array.from_buffers(pa.large_binary(), len(bounds) - 1, buffers)


def joined(lines: pa.LargeBinaryArray) -> pa.Buffer:
    """Return the concatenated bytes of an array or of a slice of one."""
    _, bounds, data = lines.buffers()
    start, end = np.frombuffer(bounds, np.int64)[[lines.offset, lines.offset + len(lines)]]
    return data.slice(int(start), int(end - start))

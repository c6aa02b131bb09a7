"""`LineCounter`, which turns byte positions in a text file into line numbers."""

from __future__ import annotations

import os
from typing import BinaryIO

import numpy as np

from conveyor_sdk.readers.row_offsets import Offsets

_CHUNK_BYTES = 1024 * 1024
_UNITS = {"utf-16-le": "<u2", "utf-16-be": ">u2", "utf-32-le": "<u4", "utf-32-be": ">u4"}


class LineCounter:
    """Counts lines only when asked, so a file that needs no line numbers is not read twice.

    Args:
        file: The text file.
        encoding: Its encoding.
        lone_cr: Whether a carriage return without a line feed ends a line.
    """

    def __init__(self, file: BinaryIO, encoding: str, *, lone_cr: bool) -> None:
        self._file, self._lone_cr = file, lone_cr
        self._unit = np.dtype(_UNITS.get(encoding, "u1"))
        self._place, self._line = 0, 1

    def lines(self, places: Offsets) -> Offsets:
        """Return the line of each byte. Positions must increase, also from call to call."""
        lines, done, width = np.empty(len(places), np.int64), 0, self._unit.itemsize
        while done < len(places):
            needed = (int(places[-1]) - self._place) // width * width + width
            size = min(_CHUNK_BYTES, needed)
            ends = self._line_ends(size)
            stop = int(np.searchsorted(places, self._place + size))
            lines[done:stop] = self._line + np.searchsorted(ends, places[done:stop], side="right")
            done, self._place, self._line = stop, self._place + size, self._line + len(ends)
        return lines

    def _line_ends(self, size: int) -> Offsets:
        """Return the position after each line terminator in the next `size` bytes."""
        width = self._unit.itemsize
        data = os.pread(self._file.fileno(), size + width, self._place).ljust(size + width, b"\0")
        units = np.frombuffer(data, self._unit)
        is_end = units[:-1] == ord("\n")
        if self._lone_cr and b"\r" in data:
            is_end |= (units[:-1] == ord("\r")) & (units[1:] != ord("\n"))
        return (np.flatnonzero(is_end) + 1) * width + self._place

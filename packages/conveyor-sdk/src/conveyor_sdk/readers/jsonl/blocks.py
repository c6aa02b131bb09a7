"""Reads a file of JSON lines in blocks of whole lines, and computes the lines' offsets.

A line's offset combines the byte position of its end with a checksum of the preceding bytes, as in
`csv_rows`. The checksum is another one, which NumPy can compute for a whole block at once. Offsets
are stored, so it must never change.
"""

from __future__ import annotations

import codecs
import gzip
import zlib
from collections.abc import Iterator
from typing import BinaryIO, NamedTuple, cast

import numpy as np

from conveyor_sdk.readers.columns import UnreadableError
from conveyor_sdk.readers.row_offsets import Offsets

LINE_BYTES_MAX = 64 * 1024 * 1024
_HEAD_BYTES = 1024 * 1024
_PEEK_BYTES = 16 * 1024
_TAIL_BYTES = 64
_TAIL = np.dtype((np.void, _TAIL_BYTES))
_CHECK_BITS = 16
_FACTORS = np.array([pow(0x9E3779B97F4A7C15, n, 2**64) for n in range(1, 9)], dtype=np.uint64)
_WIDE_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE)


class Block(NamedTuple):
    """Whole lines, their byte position, and the `_TAIL_BYTES` bytes before them."""

    data: bytes
    place: int
    before: bytes

    def offsets(self, ends: Offsets) -> Offsets:
        """Return the offsets of the lines that end at the given indexes of `data`."""
        tails = np.empty(len(ends), _TAIL)
        early = int(np.searchsorted(ends, _TAIL_BYTES))
        tails[:early] = _windows(self.before + self.data[:_TAIL_BYTES])[ends[:early]]
        if early < len(ends):
            tails[early:] = _windows(self.data)[ends[early:] - _TAIL_BYTES]
        checks = (tails.view("<u8").reshape(-1, len(_FACTORS)) @ _FACTORS) >> np.uint64(
            64 - _CHECK_BITS
        )
        return (ends + self.place) << _CHECK_BITS | checks.astype(np.int64)


def _windows(data: bytes) -> np.ndarray[tuple[int, ...], np.dtype[np.void]]:
    """View the bytes from each position on as one item, which NumPy copies faster than a row."""
    return np.ndarray(len(data) - _TAIL_BYTES + 1, _TAIL, data, strides=(1,))


class LineFile:
    """A file of lines, optionally compressed with gzip. Methods raise `UnreadableError`.

    Args:
        file: A binary file at its start.
        growing: Whether to leave a last line without a terminator unread.

    Attributes:
        terminator: LF, or CR if the file has only those.
    """

    def __init__(self, file: BinaryIO, *, growing: bool) -> None:
        self._is_gzip = file.read(2) == b"\x1f\x8b"
        file.seek(0)
        self._file = cast(BinaryIO, gzip.GzipFile(fileobj=file)) if self._is_gzip else file
        self._growing = growing
        head = self._read(0, _HEAD_BYTES)
        if head.startswith(_WIDE_MARKS):
            raise UnreadableError("is UTF-16 or UTF-32 text. Convert it to UTF-8")
        self._first = len(codecs.BOM_UTF8) if head.startswith(codecs.BOM_UTF8) else 0
        self.terminator = b"\r" if b"\n" not in head and b"\r" in head[:-1] else b"\n"

    def place_of(self, resume: int) -> int:
        """Verify the checksum in `resume`, and return the byte position to continue at."""
        place = (resume - 1) >> _CHECK_BITS
        before = self._before(place)
        ends = np.zeros(1, np.int64)
        if len(before) < _TAIL_BYTES or Block(b"", place, before).offsets(ends)[0] != resume - 1:
            raise UnreadableError(
                f"was replaced, or changed before byte {place}, where reading stopped, so the "
                "source cannot tell which rows are new. Run `conveyor seek PIPELINE --to start` "
                "to process all rows again"
            )
        return place

    def blocks(self, place: int, size: int) -> Iterator[Block]:
        """Yield blocks of about `size` bytes, starting with the line at `place`."""
        place = max(place, self._first)
        before, rest = self._before(place), b""
        while more := self._read_lines(place + len(rest), max(size, len(rest))):
            end = more.rfind(self.terminator) + 1
            if not end:
                rest += more
                if len(rest) > LINE_BYTES_MAX:
                    raise UnreadableError(
                        f"has a line of more than {LINE_BYTES_MAX >> 20} MiB at byte {place}. "
                        "Write one JSON object per line"
                    )
                continue
            data, rest = rest + more[:end], more[end:]
            yield Block(data, place, before)
            place, before = place + len(data), (before + data[-_TAIL_BYTES:])[-_TAIL_BYTES:]
        if rest and not self._growing:
            yield Block(rest, place, before)

    def _read_lines(self, place: int, size: int) -> bytes:
        """Read up to `size` bytes. Stop at a line's end if that is cheap, which saves a copy."""
        if size > _PEEK_BYTES and not self._is_gzip:
            tail = self._read(place + size - _PEEK_BYTES, _PEEK_BYTES)
            if end := tail.rfind(self.terminator) + 1:
                size -= _PEEK_BYTES - end
        return self._read(place, size)

    def _before(self, place: int) -> bytes:
        length = min(place, _TAIL_BYTES)
        return bytes(_TAIL_BYTES - length) + self._read(place - length, length)

    def _read(self, place: int, size: int) -> bytes:
        try:
            self._file.seek(place)
            return self._file.read(size)
        except zlib.error as error:
            raise UnreadableError(f"is a damaged gzip file: {error}") from error

"""The lines of a file or pipe, with any line terminator and with their byte positions."""

from __future__ import annotations

import codecs
import select
from collections import deque
from io import BufferedReader
from typing import IO, NamedTuple, cast

_CHUNK_BYTES = 64 * 1024
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_WIDE = ("utf-16", "utf-32")


class NotTextError(ValueError):
    """The input is not text in the expected encoding."""


class Line(NamedTuple):
    """A line with its terminator, decoded and as it is stored."""

    text: str
    data: bytes


class TextLines:
    """An iterator of lines that end with LF, CRLF or CR.

    Args:
        file: A buffered binary file at its start.
        encoding: Used unless there is a byte order mark; by default UTF-8.
        fallback: The encoding of lines that are not UTF-8, if `encoding` is not given.

    Attributes:
        mark: The byte order mark, which is not part of the first line.
        encoding: The given or detected encoding.

    Raises:
        NotTextError: The encoding is unknown or, during iteration, a line cannot be decoded.
    """

    def __init__(self, file: IO[bytes], encoding: str = "", fallback: str = "") -> None:
        self._file = cast(BufferedReader, file)
        self._fallback = "" if encoding else fallback
        start = self._file.read1(_CHUNK_BYTES)
        while start and any(mark.startswith(start) and mark != start for mark, _ in _MARKS):
            if not (more := self._file.read1(_CHUNK_BYTES)):
                break
            start += more
        self.mark, self.encoding = next(
            (one for one in _MARKS if start.startswith(one[0])), (b"", _named(encoding, start))
        )
        self._reset()
        self._split(start[len(self.mark) :])

    def __iter__(self) -> TextLines:
        return self

    def __next__(self) -> Line:
        while not self._lines:
            if chunk := self._file.read1(_CHUNK_BYTES):
                self._split(chunk)
            elif self._rest:
                self._lines.append(b"".join(self._rest))
                self._rest.clear()
            else:
                raise StopIteration
        data = self._lines.popleft()
        if self._wide is not None:
            text = data.decode()
            return Line(text, text.encode(self.encoding))
        try:
            return Line(data.decode(self.encoding), data)
        except UnicodeDecodeError as error:
            if self._fallback:
                return Line(data.decode(self._fallback, "replace"), data)
            raise self._not_text(error) from error

    def seek(self, place: int) -> None:
        """Continue at a byte position."""
        self._file.seek(place)
        self._reset()

    def is_ready(self, timeout_s: float) -> bool:
        """Whether more input, or its end, arrives within a timeout; a pipe may be idle."""
        if self._lines or self._file.seekable():
            return True
        return bool(select.select([self._file], [], [], timeout_s)[0])

    def _reset(self) -> None:
        self._lines: deque[bytes] = deque()
        self._rest: list[bytes] = []
        """The pieces of a line whose end has not been read."""
        is_wide = self.encoding.startswith(_WIDE)
        self._wide = codecs.getincrementaldecoder(self.encoding)() if is_wide else None

    def _split(self, chunk: bytes) -> None:
        if self._wide is not None:
            try:
                chunk = self._wide.decode(chunk).encode()
            except UnicodeDecodeError as error:
                raise self._not_text(error) from error
        after_cr = self._rest and self._rest[-1].endswith(b"\r")
        if chunk:
            self._rest.append(chunk)
        if after_cr or b"\n" in chunk or b"\r" in chunk:
            lines = b"".join(self._rest).splitlines(keepends=True)
            # A final CR may be the first half of CRLF.
            self._rest = [] if lines[-1].endswith(b"\n") else [lines.pop()]
            self._lines.extend(lines)

    def _not_text(self, error: UnicodeDecodeError) -> NotTextError:
        return NotTextError(f"is not text in {self.encoding.upper()} ({error.reason})")


def _named(encoding: str, start: bytes) -> str:
    """Return the encoding of a file without a byte order mark."""
    if not encoding and len(start) >= 4 and start[:4].count(0) == 2:
        encoding = {(0, 0): "utf-16-le"}.get((start[1], start[3]), "")
        encoding = encoding or {(0, 0): "utf-16-be"}.get((start[0], start[2]), "")
    try:
        b"a".decode(encoding or "utf-8", "replace")
        name = codecs.lookup(encoding or "utf-8").name
    except LookupError:
        raise NotTextError(f"cannot be read: {encoding!r} is not a known text encoding") from None
    return f"{name}-le" if name in _WIDE else name

"""Encode Arrow batches as pieces of one IPC stream, one batch at a time.

Each piece ends at a batch boundary, so the receiver never blocks in the middle of a batch. No data
is copied: decoded columns are views of the received bytes, and the writer emits the column buffers
themselves.
"""

from __future__ import annotations

from typing import TypeAlias

import pyarrow as pa

Part: TypeAlias = bytes | memoryview | pa.Buffer
"""A contiguous part of the bytes of a piece."""


class PieceWriter:
    """Serialises the batches of one schema. Dictionaries are sent when they change."""

    def __init__(self, schema: pa.Schema) -> None:
        self._sink = _Sink()
        self._writer = pa.ipc.new_stream(self._sink, schema)

    def write(self, batch: pa.RecordBatch) -> list[Part]:
        """Serialise the next batch and return its bytes as a list of parts."""
        self._writer.write_batch(batch)
        parts, self._sink.parts = self._sink.parts, []
        return parts


class _Sink:
    """A file object for Arrow that collects the written buffers without copying them."""

    closed = False

    def __init__(self) -> None:
        self.parts: list[Part] = []

    def write(self, part: Part) -> int:
        self.parts.append(part)
        return len(part)

    def flush(self) -> None:
        """Do nothing: this file has no buffer to flush."""

    def close(self) -> None:
        self.closed = True


class PieceReader:
    """Deserialises the output of a `PieceWriter`."""

    def __init__(self) -> None:
        self._source = _Source()
        self._reader: pa.RecordBatchStreamReader | None = None

    def read(self, piece: bytes | memoryview) -> pa.RecordBatch:
        """Decode the next batch.

        Raises:
            pa.ArrowInvalid: The piece does not contain exactly one batch.
        """
        self._source.fill(piece)
        try:
            if self._reader is None:
                self._reader = pa.ipc.open_stream(pa.PythonFile(self._source, "r"))
            batch = self._reader.read_next_batch()
        except (pa.ArrowException, OSError, StopIteration) as error:
            raise pa.ArrowInvalid(f"not a valid record batch: {error}") from error
        if self._source.left:
            raise pa.ArrowInvalid(f"{self._source.left} unexpected bytes follow a batch")
        return batch


class _Source:
    """A file object for Arrow that reads from one piece at a time."""

    closed = False

    def __init__(self) -> None:
        self.fill(b"")

    def fill(self, piece: bytes | memoryview) -> None:
        self._piece = pa.py_buffer(piece)
        self._place = 0

    @property
    def left(self) -> int:
        return int(self._piece.size) - self._place

    def read_buffer(self, size: int) -> pa.Buffer:
        part = self._piece.slice(self._place, size)
        self._place += part.size
        return part

    def read(self, size: int = -1) -> bytes:
        part = self.read_buffer(self.left if size < 0 else size)
        return bytes(part)

    def close(self) -> None:
        self.closed = True

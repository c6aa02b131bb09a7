"""Prepares a file's bytes for reading: checksums, temporary copies and decompression.

A compressed file is expanded completely before its first row is sent, so a truncated or damaged one
sends nothing.
"""

from __future__ import annotations

import gzip
import os
import tempfile
import threading
import zlib
from collections.abc import Iterable, Iterator
from concurrent.futures import CancelledError
from pathlib import Path
from typing import BinaryIO, cast

import pyarrow as pa

from conveyor_connectors.files.locations import RETRY_S
from conveyor_sdk import Busy
from conveyor_sdk.readers.columns import UnreadableError

CHUNK_BYTES = 1024 * 1024
CHECKED_BYTES = 16 * 1024 * 1024
"""The checksum covers a file up to this size completely, and samples a larger one."""
FREE_EXPANSION_BYTES = 64 * 1024 * 1024
"""What any file may expand to, in addition to `maxExpansion` times its size."""
_SAMPLES = 64
_SAMPLE_BYTES = 64 * 1024
_MAGIC = {b"\x1f\x8b": "gzip", b"\x28\xb5\x2f\xfd": "zstd", b"\x50\x2a\x4d\x18": "zstd"}


class Scratch:
    """Makes temporary files that have no name, so that a crash leaves none behind.

    Attributes:
        stopped: Set it to interrupt a copy.
    """

    def __init__(self, directory: Path | None) -> None:
        self._directory = directory or Path(tempfile.gettempdir())
        self.stopped = threading.Event()

    def copy(self, chunks: Iterable[bytes]) -> BinaryIO:
        """Return a file with the chunks, at its start."""
        file = tempfile.TemporaryFile(dir=self._directory)  # noqa: SIM115 - the caller closes it
        try:
            for chunk in chunks:
                if self.stopped.is_set():
                    raise CancelledError
                self._write(file.fileno(), chunk)
            os.lseek(file.fileno(), 0, os.SEEK_SET)
        except BaseException:
            file.close()
            raise
        return cast(BinaryIO, file)

    def _write(self, descriptor: int, chunk: bytes) -> None:
        rest = memoryview(chunk)
        try:
            while rest:
                rest = rest[os.write(descriptor, rest) :]
        except OSError as error:
            raise Busy(
                f"cannot write a temporary copy to {self._directory}: {error.strerror}. The "
                "directory needs room for the largest file, uncompressed",
                after=10 * RETRY_S,
            ) from None


def chunks_of(file: BinaryIO, size: int) -> Iterator[bytes]:
    """Yield the first `size` bytes of a file."""
    for place in range(0, size, CHUNK_BYTES):
        yield os.pread(file.fileno(), min(CHUNK_BYTES, size - place), place)


def checksum(file: BinaryIO, size: int) -> int:
    """Return a checksum of the first `size` bytes. Journals store it, so it must never change."""
    chunks = chunks_of(file, size)
    if size > CHECKED_BYTES:
        places = ((size - _SAMPLE_BYTES) * n // (_SAMPLES - 1) for n in range(_SAMPLES))
        chunks = (os.pread(file.fileno(), _SAMPLE_BYTES, place) for place in places)
    value = 0
    for chunk in chunks:
        value = zlib.crc32(chunk, value)
    return value


def compression_of(file: BinaryIO) -> str:
    """Return `gzip`, `zstd` or an empty string, according to a file's first bytes."""
    return _compression(os.pread(file.fileno(), 4, 0))


def head(file: BinaryIO, size: int) -> bytes:
    """Return up to `size` bytes of a file's content, expanded if it is compressed."""
    data = file.read(size)
    if not (compression := _compression(data)):
        return data
    file.seek(0)
    return bytes(pa.CompressedInputStream(file, compression).read(size))


def _compression(start: bytes) -> str:
    return next((name for magic, name in _MAGIC.items() if start.startswith(magic)), "")


def check_expansion(expanded: int, stored: int, factor: int) -> None:
    """Raise `UnreadableError` if compressed bytes expand too much."""
    if expanded > FREE_EXPANSION_BYTES + factor * stored:
        raise UnreadableError(
            f"expands to more than {factor} times its size. If you trust the file, raise "
            "`maxExpansion`"
        )


def expanded(file: BinaryIO, compression: str, factor: int) -> Iterator[bytes]:
    """Yield the content of all members of a compressed file.

    Raises:
        UnreadableError: The file is damaged or truncated, or expands too much.
    """
    size = 0
    with os.fdopen(file.fileno(), "rb", closefd=False) as stored:
        stored.seek(0)
        is_gzip = compression == "gzip"
        stream = (
            gzip.GzipFile(fileobj=stored) if is_gzip else pa.CompressedInputStream(stored, "zstd")
        )
        try:
            while chunk := stream.read(CHUNK_BYTES):
                size += len(chunk)
                check_expansion(size, stored.tell(), factor)
                yield chunk
        except (OSError, EOFError, zlib.error, pa.ArrowException) as error:
            raise UnreadableError(
                f"is a truncated or damaged {compression} file: {error}"
            ) from None

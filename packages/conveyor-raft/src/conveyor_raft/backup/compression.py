"""Compression of backups in transit. Stored backups are not compressed.

Decompression works in bounded steps, so that the receiver can stop a stream that exceeds its
announced size. `zstd` requires the zstandard package (the `zstd` extra).
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator
from typing import Any

from conveyor_raft.errors import BackupDamaged, BackupUnsuitable
from conveyor_raft.wire import backup_pb2 as pb

_GZIP = 16 + zlib.MAX_WBITS
_STEP_BYTES = 1024 * 1024
_ZSTD_STEP_BYTES = 256


def compressed(pieces: Iterable[bytes], compression: pb.Compression.ValueType) -> Iterator[bytes]:
    """Compress a stream of chunks.

    Raises:
        BackupUnsuitable: The compression is not available.
    """
    if compression in {pb.COMPRESSION_UNSPECIFIED, pb.COMPRESSION_NONE}:
        yield from pieces
        return
    deflater: Any
    if compression == pb.COMPRESSION_GZIP:
        deflater = zlib.compressobj(6, zlib.DEFLATED, _GZIP)
    else:
        deflater = _zstandard().ZstdCompressor(level=3).compressobj()
    for piece in pieces:
        if data := deflater.compress(piece):
            yield data
    yield deflater.flush()


class Inflating:
    """A streaming decompressor."""

    def __init__(self, compression: pb.Compression.ValueType) -> None:
        self._inflater: Any = None
        self._plain = compression in {pb.COMPRESSION_UNSPECIFIED, pb.COMPRESSION_NONE}
        self._gzip = compression == pb.COMPRESSION_GZIP
        if self._gzip:
            self._inflater = zlib.decompressobj(_GZIP)
        elif not self._plain:
            self._inflater = _zstandard().ZstdDecompressor().decompressobj()

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Decompress data and yield it in chunks of bounded size.

        Raises:
            BackupDamaged: The data is not a valid compressed stream.
        """
        if self._plain:
            if data:
                yield data
            return
        try:
            if not self._gzip:
                yield from self._inflate_zstd(data)
                return
            inflater = self._inflater
            while data:
                yield inflater.decompress(data, _STEP_BYTES)
                data = inflater.unconsumed_tail
        except (zlib.error, RuntimeError) as error:
            raise BackupDamaged(f"cannot decompress the backup: {error}") from None

    def _inflate_zstd(self, data: bytes) -> Iterator[bytes]:
        module = _zstandard()
        # zstd has no output limit, so limit its input. A 4-byte block can expand to 128 KiB, so one
        # step produces at most 8 MiB.
        for start in range(0, len(data), _ZSTD_STEP_BYTES):
            try:
                yield self._inflater.decompress(data[start : start + _ZSTD_STEP_BYTES])
            except module.ZstdError as error:
                raise BackupDamaged(f"cannot decompress the backup: {error}") from None


def _zstandard() -> Any:
    try:
        import zstandard  # noqa: PLC0415 - an extra
    except ImportError:
        raise BackupUnsuitable(
            "zstd requires the zstandard package; install conveyor-raft[zstd], or use gzip"
        ) from None
    return zstandard

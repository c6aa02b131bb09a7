"""Compression round-trips a backup, and decompression uses bounded memory."""

from __future__ import annotations

import builtins
import tracemalloc
import zlib
from typing import Any

import pytest

from conveyor_raft.backup.compression import Inflating, compressed
from conveyor_raft.errors import BackupDamaged, BackupUnsuitable
from conveyor_raft.wire import backup_pb2 as pb

PIECES = [b"a" * 100_000, bytes(range(256)) * 100, b"", b"end"]
ALL = [pb.COMPRESSION_UNSPECIFIED, pb.COMPRESSION_NONE, pb.COMPRESSION_GZIP, pb.COMPRESSION_ZSTD]


@pytest.mark.parametrize("compression", ALL)
@pytest.mark.parametrize("size", [1_000, 1_000_000])
def test_it_arrives_as_it_left(compression: Any, size: int) -> None:
    """Data survives a round trip however the compressed stream is split."""
    if compression == pb.COMPRESSION_ZSTD:
        pytest.importorskip("zstandard", reason="needs the extra zstd")
    sent = b"".join(compressed(iter(PIECES), compression))
    inflating = Inflating(compression)
    received = b"".join(
        piece
        for start in range(0, len(sent), size)
        for piece in inflating.feed(sent[start : start + size])
    )
    assert received == b"".join(PIECES)


@pytest.mark.parametrize("compression", ALL[2:])
def test_garbage_is_refused(compression: Any) -> None:
    if compression == pb.COMPRESSION_ZSTD:
        pytest.importorskip("zstandard", reason="needs the extra zstd")
    with pytest.raises(BackupDamaged, match="cannot decompress"):
        list(Inflating(compression).feed(b"garbage" * 100))


@pytest.mark.long
def test_a_bomb_explodes_in_small_pieces() -> None:
    """Highly compressed data is decompressed in pieces, with bounded memory."""
    deflater = zlib.compressobj(9, zlib.DEFLATED, 16 + zlib.MAX_WBITS)
    bomb = b"".join(deflater.compress(bytes(1 << 20)) for _ in range(64)) + deflater.flush()
    inflating = Inflating(pb.COMPRESSION_GZIP)
    tracemalloc.start()
    assert sum(len(piece) for piece in inflating.feed(bomb)) == 64 << 20
    assert tracemalloc.get_traced_memory()[1] < 8 << 20
    tracemalloc.stop()


def test_without_the_package_zstd_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without zstandard, the error names the extra to install and suggests gzip."""
    real = builtins.__import__

    def hidden(name: str, *rest: Any) -> Any:
        if name == "zstandard":
            raise ImportError(name)
        return real(name, *rest)

    monkeypatch.setattr(builtins, "__import__", hidden)
    with pytest.raises(BackupUnsuitable, match=r"conveyor-raft\[zstd\], or use gzip"):
        list(compressed(iter(PIECES), pb.COMPRESSION_ZSTD))

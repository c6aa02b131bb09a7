"""Joins small pieces of one format into files. A new CSV header starts a new file."""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby

import pyarrow as pa
from pyarrow import parquet

ROW_GROUP_BYTES = 32 << 20
_SUFFIXES = {"gzip": ".gz", "zstd": ".zst"}

Piece = tuple[str, bytes]
"""A name, and the content."""


def joined(pieces: Iterable[Piece], compression: str | None) -> Iterator[Piece]:
    """Yield files with the rows of the pieces, in order. Each is named after its first piece."""
    for _, alike in groupby(pieces, _layout):
        names, contents = zip(*alike, strict=True)
        if names[0].endswith(".parquet"):
            yield from _parquet_files(names, contents, compression)
            continue
        start = _header_length(contents[0]) if names[0].endswith(".csv") else 0
        text = b"".join([contents[0], *(memoryview(one)[start:] for one in contents[1:])])
        if compression in _SUFFIXES:
            yield names[0] + _SUFFIXES[compression], pa.compress(text, compression, asbytes=True)
        else:
            yield names[0], text


def _layout(piece: Piece) -> object:
    """Return what the pieces of one file have in common."""
    name, content = piece
    directory, suffix = name.rpartition("/")[0], name.rpartition(".")[2]
    return directory, suffix, content[: _header_length(content)] if suffix == "csv" else b""


def _header_length(content: bytes) -> int:
    end = content.index(b"\n") + 1
    while content.count(b'"', 0, end) % 2:  # A column's name contains a line break.
        end = content.index(b"\n", end) + 1
    return end


def _parquet_files(
    names: Sequence[str], contents: Sequence[bytes], compression: str | None
) -> list[Piece]:
    try:
        return [(names[0], _parquet(contents, compression))]
    except (pa.ArrowInvalid, pa.ArrowTypeError, pa.ArrowNotImplementedError):  # The types conflict.
        return [
            (name, _parquet([one], compression)) for name, one in zip(names, contents, strict=True)
        ]


def _parquet(contents: Sequence[bytes], compression: str | None) -> bytes:
    file = io.BytesIO()
    schema = pa.unify_schemas([parquet.read_schema(pa.BufferReader(one)) for one in contents])
    with parquet.ParquetWriter(file, schema, compression=compression or "snappy") as writer:
        group: list[pa.Table] = []
        for count, content in enumerate(contents, 1):
            group.append(parquet.ParquetFile(pa.BufferReader(content)).read(use_threads=False))
            if count == len(contents) or sum(one.nbytes for one in group) >= ROW_GROUP_BYTES:
                writer.write_table(
                    pa.concat_tables([schema.empty_table(), *group], promote_options="default")
                )
                group = []
    return file.getvalue()

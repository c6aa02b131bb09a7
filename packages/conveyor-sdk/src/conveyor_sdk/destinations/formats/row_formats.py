"""Derives the row format from the name of a file or object."""

from __future__ import annotations

import functools
from pathlib import PurePosixPath
from typing import NamedTuple

GZIP_SUFFIXES = (".gz", ".gzip")
GZIP_MAGIC = b"\x1f\x8b"

_DELIMITERS = {".csv": ",", ".tsv": "\t"}
_PARQUET = (".parquet", ".parq", ".pq")
_MARKUP = (".xml", ".html", ".htm", ".yaml", ".yml", ".toml", ".sql", ".psv")
_UNSUPPORTED = frozenset(
    f".{suffix}"
    for suffixes in (
        "7z br bz2 deflate lz4 lzma lzo rar snappy tar tgz xz zip zst zstd",
        "arrow arrows avro bson cbor feather ipc msgpack orc pb tfrecord",
        "db dbf dta duckdb h5 hdf5 npy npz pickle pkl sqlite sqlite3",
        "docx gif jpeg jpg ods pdf png xls xlsb xlsm xlsx",
    )
    for suffix in suffixes.split()
)


class RowFormat(NamedTuple):
    """How rows are written.

    Attributes:
        delimiter: Between the cells of a dictionary; empty if a dictionary is a line of JSON.
        gzip: The lines are compressed.
        parquet: The rows are a Parquet table, not lines.
        text_only: The suffix names a text format that the handler must produce itself.
    """

    delimiter: str = ""
    gzip: bool = False
    parquet: bool = False
    text_only: bool = False


def split_suffix(name: str) -> tuple[str, str]:
    """Split `day/sales.csv.gz` into `day/sales` and `.csv.gz`."""
    path = PurePosixPath(name)
    suffix = path.suffix
    if suffix.lower() in GZIP_SUFFIXES:
        suffix = PurePosixPath(path.stem).suffix + suffix
    return name.removesuffix(suffix), suffix


@functools.lru_cache(maxsize=1024)
def format_of(name: str) -> RowFormat:
    """Return the format for a name.

    Raises:
        ValueError: The suffix implies a format that the SDK does not write.
    """
    suffix = split_suffix(name)[1].lower()
    gzip = suffix.endswith(GZIP_SUFFIXES)
    inner = suffix.rpartition(".")[0] if gzip else suffix
    if inner in _UNSUPPORTED or (gzip and inner in (*_PARQUET, *GZIP_SUFFIXES)):
        raise ValueError(
            f"cannot write {name!r:.200}: the SDK does not write the format {suffix}. Use .csv,"
            " .tsv or .jsonl, optionally followed by .gz, or .parquet in an ObjectStoreDestination"
        )
    return RowFormat(_DELIMITERS.get(inner, ""), gzip, inner in _PARQUET, inner in _MARKUP)

"""Opens a SQLite database with verified durability settings.

The database uses WAL mode with `synchronous=FULL`, so a commit is flushed when it returns. It holds
an exclusive lock and never checkpoints inside a commit. SQLite builds differ in their defaults, so
each setting is read back, and a mismatch is an error.

A database file is never replaced, because SQLite would apply a leftover write-ahead log to the new
contents. Databases are numbered instead, and the vote files name the current one. A new database
gets a new name (`database_path`) and is flushed before it becomes current.

Tables: `identity` (one row with the format, node, incarnation, cluster, snapshot and their SHA-256
digest) and `log` (first index, last index, CRC of the previous row, CRC, frames).
"""

from __future__ import annotations

import hashlib
import sqlite3
import struct
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from conveyor_raft.errors import Failed
from conveyor_raft.storage.database_thread import DatabaseThread

FORMAT = 1
WAL_BYTES_MAX = 64 * 1024 * 1024
Pragmas = Sequence[tuple[str, str | int, str | int]]

_SCHEMA = """
CREATE TABLE IF NOT EXISTS identity (
  one INTEGER PRIMARY KEY CHECK (one = 1),
  format INTEGER NOT NULL, node_id INTEGER NOT NULL, incarnation BLOB NOT NULL,
  cluster_id BLOB, snapshot BLOB, digest BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS log (
  first INTEGER PRIMARY KEY, last INTEGER NOT NULL,
  before INTEGER NOT NULL, chain INTEGER NOT NULL, frames BLOB NOT NULL);
"""
DURABLE: Pragmas = (
    # The order matters: locking before WAL avoids the shared-memory file and a second opener.
    ("locking_mode", "EXCLUSIVE", "exclusive"),
    ("journal_mode", "WAL", "wal"),
    ("synchronous", "FULL", 2),
    ("wal_autocheckpoint", 0, 0),
    ("journal_size_limit", WAL_BYTES_MAX, WAL_BYTES_MAX),
    ("mmap_size", 0, 0),
    ("temp_store", "MEMORY", 2),
    ("secure_delete", 0, 0),  # Debian's default overwrites every freed page with zeros.
    ("trusted_schema", 0, 0),
    ("cell_size_check", 1, 1),
    ("fullfsync", 1, 1),
    ("checkpoint_fullfsync", 1, 1),
)
"""The pragmas that durability depends on: name, value, and the expected read-back."""


class LogConnection(sqlite3.Connection):
    """A connection that calls `flushed` in its thread after each completed transaction."""

    flushed: Callable[[], None] | None = None

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        """Run one statement."""
        cursor = super().execute(sql, parameters)
        if self.flushed is not None and not self.in_transaction:
            self.flushed()
        return cursor


async def connect(
    path: Path, flushed: Callable[[], None], pragmas: Pragmas = DURABLE
) -> DatabaseThread:
    """Open or create the database of one log.

    `flushed` is called in the connection's thread before the statement's caller resumes.

    Raises:
        Failed: SQLite does not accept a setting that durability depends on.
        sqlite3.Error: The file is not a database, or another process has locked it.
    """
    database = await DatabaseThread.open(partial(_make, path, flushed))
    try:
        # This takes effect only on a new file, before the first write.
        await database.fetch("PRAGMA auto_vacuum = INCREMENTAL")
        for name, value, _ in pragmas:
            await database.fetch(f"PRAGMA {name} = {value}")
        for name, _, expected in pragmas:
            rows = await database.fetch(f"PRAGMA {name}")
            if rows and rows[0][0] != expected:
                row = rows[0]
                raise Failed(
                    f"SQLite reports {name}={row[0]} for {path}, but {expected} is required for "
                    "acknowledged entries to survive a power failure; use a local file system "
                    "that supports it"
                )
        await database.run_script(_SCHEMA)
    except BaseException:
        await database.close()
        raise
    return database


def database_path(directory: Path, number: int) -> Path:
    """Return the path of a numbered database."""
    return directory / (f"raft.{number}.db" if number else "raft.db")


def identity_row(
    node_id: int, incarnation: bytes, cluster_id: bytes | None, snapshot: bytes | None
) -> tuple[object, ...]:
    """Return the row that identifies the database's owner and the current snapshot."""
    digest = hashlib.sha256(struct.pack("<QQ", FORMAT, node_id) + incarnation)
    for part in (cluster_id, snapshot):
        digest.update(b"-" if part is None else struct.pack("<Q", len(part)) + part)
    return (1, FORMAT, node_id, incarnation, cluster_id, snapshot, digest.digest())


def _make(path: Path, flushed: Callable[[], None]) -> LogConnection:
    connection = sqlite3.connect(path, isolation_level=None, timeout=1.0, factory=LogConnection)
    connection.flushed = flushed
    return connection

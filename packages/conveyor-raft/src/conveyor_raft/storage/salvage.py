"""Verifies a log's database when it is opened, and salvages the valid part.

After a crash, all acknowledged data is present. After damage, such as a flipped bit, a truncated
file or a restored older copy, some is missing, and the node must know. This module keeps the
longest verified part and describes what is wrong with the rest.

A row is valid if its frames' checksums match, it follows the previous row, and the CRC chain is
unbroken. A log is valid if it starts at index 1 or at the end of the snapshot, and reaches the seal
with the seal's CRC. The identity row is valid if its digest matches. An I/O error is not treated as
damage; it propagates.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

from conveyor_raft.core.frames import Frame, decode_frames
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.types import LogIndex
from conveyor_raft.errors import Corrupt, WrongIdentity
from conveyor_raft.storage.database import FORMAT, identity_row
from conveyor_raft.storage.database_thread import DatabaseThread
from conveyor_raft.storage.disk_space import found_no_room
from conveyor_raft.storage.hard_state import HardRecord
from conveyor_raft.storage.memory import covers
from conveyor_raft.storage.rows import Row, chain_crc
from conveyor_raft.storage.snapshots import decode_meta
from conveyor_raft.storage.wal import WalFrames

DAMAGE = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR}
"""The SQLite error codes that indicate a damaged file.

`SQLITE_ERROR` is included because the queries are known to be valid, so an unknown format or table
means damage.
"""


@dataclass(slots=True)
class Contents:
    """The verified part of a log.

    Attributes:
        loss: A description of acknowledged data that may be missing, or an empty string.
        unsound: Whether the file must not be written to, even if it was completely readable.
    """

    cluster_id: bytes | None = None
    snapshot: SnapshotMeta | None = None
    rows: list[Row] = field(default_factory=list)
    frames: list[Frame] = field(default_factory=list)
    is_new: bool = False
    loss: str = ""
    unsound: bool = False

    @property
    def last_index(self) -> LogIndex:
        """The last index of the verified part."""
        last = self.rows[-1].last if self.rows else LogIndex(0)
        return last if self.snapshot is None else max(last, self.snapshot.index)

    def lose(self, what: str) -> None:
        """Record a loss. Only the first one is reported."""
        self.loss = self.loss or what
        self.unsound = True


def is_damage(error: sqlite3.Error) -> bool:
    """Return whether an error indicates a damaged file rather than a failing disk."""
    return (getattr(error, "sqlite_errorcode", 0) & 0xFF) in DAMAGE


async def read_contents(
    database: DatabaseThread,
    path: Path,
    *,
    record: HardRecord,
    check: Callable[[SnapshotMeta], Awaitable[object]],
    wal: WalFrames,
) -> Contents:
    """Read and verify a newly opened database. `check` verifies a snapshot's data.

    Raises:
        WrongIdentity: It belongs to another node, or an incompatible release wrote it.
        sqlite3.Error: The disk failed.
    """
    contents = Contents()
    try:
        await _check_structure(database, path, contents, wal)
        await _read_identity(database, path, contents, record)
        await _read_rows(database, path, contents)
    except sqlite3.Error as error:
        if not is_damage(error):
            raise
        contents.lose(f"{path} is damaged: {error}")
    if contents.snapshot is not None:
        try:
            await check(contents.snapshot)
        except Corrupt as error:
            contents.lose(str(error))
            contents.snapshot = None
    if contents.is_new and (record.cluster_id or record.term):
        contents.lose(f"{path} is gone, or empty")
    _join_snapshot(contents, path)
    _check_seal(contents, path, record)
    contents.cluster_id = contents.cluster_id or record.cluster_id or None
    return contents


async def _check_structure(
    database: DatabaseThread, path: Path, contents: Contents, wal: WalFrames
) -> None:
    """Check how much of the write-ahead log SQLite recovered, and the page structure."""
    try:
        rows = await database.fetch("PRAGMA wal_checkpoint(PASSIVE)")
    except sqlite3.Error as error:
        if not found_no_room(error, path.parent):
            raise
        rows = []  # On a full disk, skip only this check.
    if rows and wal.lost_after(max(0, rows[0][1])):
        contents.lose(f"the write-ahead log of {path} was damaged after it had been flushed")
    answers = await database.fetch("PRAGMA quick_check(1)")
    if [answer[0] for answer in answers] != ["ok"]:
        contents.unsound = True


async def _read_identity(
    database: DatabaseThread, path: Path, contents: Contents, record: HardRecord
) -> None:
    rows = await database.fetch(
        "SELECT format, node_id, incarnation, cluster_id, snapshot, digest FROM identity"
    )
    if not rows:
        contents.is_new = True
        return
    form, node_id, incarnation, cluster_id, snapshot, digest = rows[0]
    try:
        sound = identity_row(node_id, incarnation, cluster_id, snapshot)[-1] == digest
    except Exception:  # A damaged row can hold values of any type.
        sound = False
    if not sound:
        contents.lose(f"the identity in {path} is damaged")
        return
    if (node_id, incarnation) != (record.node_id, record.incarnation):
        raise WrongIdentity(
            f"{path} belongs to node {node_id} and comes from another data directory than the "
            "vote files next to it; restore the files that belong together"
        )
    if form != FORMAT:
        raise WrongIdentity(
            f"{path} was written by another release (format {form}, but this release supports "
            f"{FORMAT}); run the release that wrote it"
        )
    contents.cluster_id = cluster_id
    contents.snapshot = None if snapshot is None else decode_meta(snapshot)


async def _read_rows(database: DatabaseThread, path: Path, contents: Contents) -> None:
    """Read rows up to the first invalid one."""
    async for first, last, linked, chain, data in database.rows(
        "SELECT first, last, before, chain, frames FROM log ORDER BY first"
    ):
        where = f"the row of the entries {first} to {last} in {path}"
        rows = contents.rows
        try:
            run = decode_frames(data)
        except (Corrupt, TypeError) as error:
            contents.lose(f"{where} is damaged: {error}")
            return
        follows = not rows or first == rows[-1].last + 1
        if not run or (run[0].first_index, run[-1].last_index) != (first, last) or not follows:
            contents.lose(f"{where} does not follow the entries before it")
            return
        if (rows and rows[-1].chain != linked) or chain_crc(run, linked) != chain:
            contents.lose(f"{where} is not the one that was written there")
            return
        contents.rows.append(Row(LogIndex(first), LogIndex(last), linked, chain, data))
        contents.frames.extend(run)


def _join_snapshot(contents: Contents, path: Path) -> None:
    """Drop rows that do not continue the snapshot."""
    rows, snapshot = contents.rows, contents.snapshot
    start = 0 if snapshot is None else snapshot.index
    if rows and (
        rows[0].first > start + 1
        or rows[-1].last < start
        or (snapshot is not None and not _continues(contents.frames, snapshot))
    ):
        contents.lose(
            f"the log in {path} holds the entries {rows[0].first} to {rows[-1].last}, which do not"
            f" continue the snapshot at index {start}"
        )
        contents.rows, contents.frames = [], []


def _continues(frames: list[Frame], snapshot: SnapshotMeta) -> bool:
    return frames[0].first_index == snapshot.index + 1 or covers(frames, snapshot)


def _check_seal(contents: Contents, path: Path, record: HardRecord) -> None:
    """Compare the log with the seal and the stored term."""
    seal, rows = LogIndex(record.seal_index), contents.rows
    if contents.last_index < seal:
        contents.lose(
            f"the log in {path} ends at index {contents.last_index}, but entries up to {seal} were"
            " acknowledged"
        )
    elif (
        record.seal_chain  # Zero means that the seal is at a snapshot, which has no CRC.
        and rows
        and rows[0].first <= seal <= rows[-1].last
        and (seal, record.seal_chain) not in {(row.last, row.chain) for row in rows}
    ):
        contents.lose(f"the log in {path} is not the one that was acknowledged up to {seal}")
    if contents.frames and contents.frames[-1].term > record.term:
        contents.lose(f"the log in {path} knows a newer term than the vote files beside it")

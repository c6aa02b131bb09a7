"""`SQLiteLogStorage`: a node's log in SQLite, flushed before it is acknowledged.

An acknowledged entry survives a crash or a power failure, and a log that has lost data is never
mistaken for a complete one.

Design:

* WAL mode with `synchronous=FULL` flushes each commit before it returns. Every pragma is read back
  and verified (`database`).
* `locking_mode=EXCLUSIVE` and a lock file ensure one process, one connection and one thread.
* A flush takes one thread handoff and one statement, however many entries it holds. A row is a run
  of frames of at most 256 KiB, because one row per entry costs five times as much. Reads and
  deletions handle a few rows at a time, so they never delay a flush for long.
* Commits never checkpoint. `maintain` does that when the node is idle or the WAL exceeds a few MiB.
  SQLite then reuses the WAL's blocks, and a flush that does not extend a file costs half as much.
* The vote is written before the log, so a term is never less durable than its entries. After every
  flush, the seal records the end of the log (`hard_state`).
* Everything is verified at startup (`salvage`). A crash leaves a valid log. A log that has lost
  data is rebuilt from its valid part in a new database, and the node stays suspect across restarts
  until `trust` is called. Loaded data is flushed again before it is relied on, because a flush that
  failed before the restart may have left it only in the page cache.
* On a full disk, a write is rejected and can be retried. Every other failure is final.

The directory contains `raft.db` (`raft.N.db` after the Nth rebuild), `hard.0`, `hard.1`, `snap-*/`
and `LOCK`.
"""

from __future__ import annotations

import asyncio
import secrets
import sqlite3
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from conveyor_raft.core.frames import Frame, decode_frames
from conveyor_raft.core.loading import LoadedState
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import ClusterId, HardState, Incarnation, LogIndex, NodeId, Term
from conveyor_raft.errors import Corrupt, DiskFull, Failed, Locked, WrongIdentity
from conveyor_raft.storage.base import Stored
from conveyor_raft.storage.database import (
    DURABLE,
    Pragmas,
    database_path,
    identity_row,
)
from conveyor_raft.storage.directory import DirectoryLock, make_directory
from conveyor_raft.storage.disk_space import Reserve
from conveyor_raft.storage.hard_state import HardRecord, HardStateFiles, fsync_directory
from conveyor_raft.storage.log_database import LogDatabase
from conveyor_raft.storage.memory import covers, keep_before
from conveyor_raft.storage.rows import Row, group_rows, insert_statement
from conveyor_raft.storage.salvage import Contents, is_damage, read_contents
from conveyor_raft.storage.snapshot_files import SnapshotFiles
from conveyor_raft.storage.snapshots import encode_meta
from conveyor_raft.storage.wal import WalFrames

_WAL_BYTES_IDLE = 1024 * 1024
_WAL_BYTES_BUSY = 8 * 1024 * 1024
_SEAL_INTERVAL_SECONDS = 1.0
_PAGE_BYTES = 4096
_COMPACT_ROWS = 16
_Span = tuple[LogIndex, LogIndex, int]


class SQLiteLogStorage:
    """The default durable `LogStorage`, which keeps a node's data in one directory.

    Every write is flushed before it is acknowledged, and all data is verified at startup.
    """

    pragmas: Pragmas = DURABLE

    def __init__(self, directory: Path | str) -> None:
        self.directory = Path(directory)
        self.snapshots = SnapshotFiles(self.directory)
        self._lock = DirectoryLock(self.directory)
        self._hard = HardStateFiles(self.directory)
        self._reserve = Reserve(self.directory)
        self._database = LogDatabase(self._hard)
        self._rows: list[_Span] = []
        """The first index, last index and CRC of every row."""
        self._snapshot: SnapshotMeta | None = None
        self._cluster_id: bytes | None = None
        self._synced_seal = 0
        self._sealed_at = 0.0
        self._wal_bytes = 0

    @property
    def database_path(self) -> Path:
        """The file that holds the log."""
        return database_path(self.directory, self._record.database)

    async def open(self, node_id: int) -> Stored:
        """Lock the directory, verify its contents and return them."""
        await asyncio.to_thread(make_directory, self.directory)
        try:
            self._lock.acquire()
            await asyncio.to_thread(self.snapshots.sweep)
            try:
                return await self._open(node_id)
            except (DiskFull, sqlite3.Error):
                if not await asyncio.to_thread(self._reserve.spend_if_full):
                    raise
                await self._database.close()
                return await self._open(node_id)
        except sqlite3.Error as error:
            await self.close()
            path = self.database_path
            if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_BUSY:
                raise Locked(f"another program has {path} open; close it") from error
            raise Failed(
                f"{path} cannot be used: {error}; check the disk, its free space and the "
                "permissions, and restart the node"
            ) from error
        except OSError as error:
            await self.close()
            raise Failed(f"cannot use the data directory {self.directory}: {error}") from error
        except BaseException:
            await self.close()
            raise

    async def form(self, cluster_id: ClusterId, first: LoadedState) -> None:
        """Write the cluster ID and the initial state in one transaction."""
        with self._database.whole():
            hard = first.hard_state
            await self._store_hard(term=hard.term, voted_for=hard.voted_for)
            rows = group_rows(first.frames, 0)
            self._database.seal = _seal_of([(row.first, row.last, row.chain) for row in rows], None)
            await self._database.transaction(
                self._identity_statement(cluster_id, None), *insert_statement(rows)
            )
            self._cluster_id = cluster_id
            self._remember(rows)
            with suppress(DiskFull):  # The database has the ID, and the next start retries.
                await self._store_hard(cluster_id=cluster_id)

    async def write(self, write: Write) -> None:
        """Perform one write. It is durable on return."""
        with self._database.whole():
            await self._perform(write)

    def append(self, write: Write, done: Callable[[bool], None]) -> bool:
        """Start a write if it only appends entries and the database is ready.

        See `FastAppendStorage.append`.
        """
        database = self._database
        if (
            not write.frames
            or write.hard_state is not None
            or write.snapshot is not None
            or write.truncate_from is not None
            or not database.is_ready
        ):
            return False
        rows = group_rows(write.frames, self._rows[-1][2] if self._rows else 0)

        def ended(durable: bool) -> None:
            if durable:
                self._remember(rows)
            done(durable)

        database.seal = rows[-1].last, rows[-1].chain
        database.begin(*insert_statement(rows)[0], ended)
        return True

    @property
    def is_restless(self) -> bool:
        """Whether `maintain` has work that cannot wait until the node is idle."""
        return (
            self._wal_bytes >= _WAL_BYTES_BUSY
            or time.monotonic() - self._sealed_at >= _SEAL_INTERVAL_SECONDS
        )

    async def compact(self, through: LogIndex) -> bool:
        """Delete some rows that end at or before `through`, then shrink the file a little.

        Returns:
            Whether there is more to do.
        """
        gone = sum(last <= through for _, last, _ in self._rows[: _COMPACT_ROWS + 1])
        with self._database.whole():
            if gone:
                limit = self._rows[min(gone, _COMPACT_ROWS) - 1][1]
                await self._database.run("DELETE FROM log WHERE last <= ?", (limit,))
                del self._rows[: min(gone, _COMPACT_ROWS)]
            if gone > _COMPACT_ROWS:
                return True
            pages = await self._database.shrink()
        self._wal_bytes += pages * _PAGE_BYTES
        return pages > 0

    async def maintain(self, *, idle: bool) -> None:
        """Flush the seal, and checkpoint the WAL if it is due."""
        if self._database.is_usable:
            with self._database.whole():
                await self._maintain(idle)

    async def trust(self) -> None:
        """Clear the suspicion, because the node has recovered any lost data."""
        with self._database.whole():
            await self._store_hard(suspicion="", copied=False)
            await asyncio.to_thread(self._drop_databases)

    async def close(self) -> None:
        """Flush the seal, close and unlock. It is safe to call this twice or after a failure."""
        try:
            await self.maintain(idle=True)
        except (Failed, DiskFull):
            pass  # The failure is recorded for the next writer, so continue closing.
        finally:
            await self._database.close()
            self._hard.close()
            self._lock.release()

    # These methods have the specification's names, and serve tools that inspect a log.

    async def get(self, index: int) -> bytes | None:
        """Return the payload of one entry, or None if it is not retained."""
        payloads = await self.get_range(index, index)
        return payloads[0] if payloads else None

    async def get_range(self, first: int, last: int) -> list[bytes]:
        """Return the payloads of the retained entries from `first` to `last`, inclusive.

        Rows are read one at a time, so a concurrent write waits for at most one.
        """
        payloads: list[bytes] = []
        for start, end, _ in list(self._rows):
            if end < first or start > last:
                continue
            for frame in await self._frames_at(start):
                entries = frame.entries()
                payloads += [entry.payload for entry in entries if first <= entry.index <= last]
        return payloads

    def last_index(self) -> LogIndex:
        """Return the index of the last durable entry, or 0 if there is none."""
        last = self._rows[-1][1] if self._rows else LogIndex(0)
        return last if self._snapshot is None else max(last, self._snapshot.index)

    # ------------------------------------------------------------------ opening

    async def _open(self, node_id: int) -> Stored:
        record = await asyncio.to_thread(self._hard.load)
        if record is None:
            if self._databases():
                raise Corrupt(
                    f"the vote files hard.0 and hard.1 of {self.directory} are missing, so this "
                    "node has lost its vote; restore them, or remove the node from the cluster "
                    "and add it under a new ID"
                )
            record = HardRecord(node_id, secrets.token_bytes(16))
        if record.node_id != node_id:
            raise WrongIdentity(
                f"{self.directory} belongs to node {record.node_id}, but this is node {node_id}; "
                f"start it with the node ID {record.node_id}, or with its own data directory"
            )
        await asyncio.to_thread(self._hard.settle, record)
        contents = await self._examine()
        if contents.unsound:
            await self._rebuild(contents)
        elif contents.is_new:
            await self._database.run(*self._identity_statement(None, None))
        await self._database.let_shrink()
        await self._database.renew_wal()
        if contents.cluster_id is not None:
            await self._store_hard(cluster_id=contents.cluster_id)
        self._rows = [(row.first, row.last, row.chain) for row in contents.rows]
        self._snapshot, self._cluster_id = contents.snapshot, contents.cluster_id
        await asyncio.to_thread(self._reserve.keep)
        return self._stored(contents)

    async def _examine(self) -> Contents:
        """Open the database and verify its contents."""
        path = self.database_path
        wal = await asyncio.to_thread(WalFrames, path.with_name(path.name + "-wal"))
        try:
            await self._database.open(path, self.pragmas)
            contents = await read_contents(
                self._database.connection,
                path,
                record=self._record,
                check=self._check_snapshot,
                wal=wal,
            )
        except sqlite3.Error as error:
            if not is_damage(error):
                raise
            contents = Contents(cluster_id=self._record.cluster_id or None)
            contents.lose(f"{path} is damaged: {error}")
        await asyncio.to_thread(fsync_directory, self.directory)
        return contents

    async def _check_snapshot(self, meta: SnapshotMeta) -> None:
        with await self.snapshots.open(meta):
            pass

    async def _rebuild(self, contents: Contents) -> None:
        """Write the verified contents to a new database, switch to it and record any loss."""
        await self._database.close()
        number = self._record.database + 1
        path = database_path(self.directory, number)
        await asyncio.to_thread(self._drop_databases, number)
        await self._database.open(path, self.pragmas)
        await self._database.transaction(
            self._identity_statement(contents.cluster_id, contents.snapshot),
            *[one for row in contents.rows for one in insert_statement([row])],
        )
        await self._database.renew_wal()
        await asyncio.to_thread(fsync_directory, self.directory)
        index, chain = _seal_of(
            [(row.first, row.last, row.chain) for row in contents.rows], contents.snapshot
        )
        term = max([self._record.term, *(frame.term for frame in contents.frames)])
        loss = {"suspicion": contents.loss, "copied": False} if contents.loss else {}
        await self._store_hard(
            database=number, term=term, seal_index=index, seal_chain=chain, **loss
        )

    def _stored(self, contents: Contents) -> Stored:
        record = self._record
        vote = None if record.voted_for is None else NodeId(record.voted_for)
        loaded = LoadedState(
            HardState(Term(record.term), vote),
            contents.snapshot,
            tuple(contents.frames),
            suspect=bool(record.suspicion),
        )
        cluster_id = None if contents.cluster_id is None else ClusterId(contents.cluster_id)
        incarnation = Incarnation(record.incarnation)
        return Stored(incarnation, cluster_id, loaded, record.suspicion, record.copied)

    def _databases(self) -> list[Path]:
        return sorted(self.directory.glob("raft*.db"))

    def _drop_databases(self, number: int | None = None) -> None:
        """Delete the database with this number, or else all except the current one."""
        for path in self._databases():
            if (path != self.database_path) if number is None else path.match(f"raft.{number}.db"):
                for name in (path.name, path.name + "-wal", path.name + "-journal"):
                    path.with_name(name).unlink(missing_ok=True)
        fsync_directory(self.directory)

    # ------------------------------------------------------------------ writing

    async def _perform(self, write: Write) -> None:
        await self._database.prepare()
        if write.hard_state is not None:
            hard = write.hard_state
            await self._store_hard(term=hard.term, voted_for=hard.voted_for)
        if write.snapshot is not None or write.truncate_from is not None:
            await self._rewrite(write)
        elif write.frames:
            rows = group_rows(write.frames, self._rows[-1][2] if self._rows else 0)
            self._database.seal = rows[-1].last, rows[-1].chain
            await self._database.run(*insert_statement(rows)[0])
            self._remember(rows)

    async def _rewrite(self, write: Write) -> None:
        """Perform a write that truncates the log or installs a snapshot."""
        statements: list[tuple[str, Sequence[object]]] = []
        cut, snapshot = write.truncate_from, write.snapshot
        if snapshot is not None and self._snapshot and snapshot.index <= self._snapshot.index:
            snapshot = None
        if snapshot is not None:
            statements.append(self._identity_statement(self._cluster_id, snapshot))
            if not covers(await self._frames_at(snapshot.index), snapshot):
                cut = LogIndex(0)
        kept, prefix = self._rows, list[Frame]()
        if cut is not None:
            kept = [row for row in self._rows if row[1] < cut]
            prefix = keep_before(await self._frames_at(cut), cut)
            prefix = [frame for frame in prefix if not kept or frame.first_index > kept[-1][1]]
            statements.append(("DELETE FROM log WHERE last >= ?", (cut,)))
            if cut <= self._record.seal_index:
                # Lower the seal first, so that a crash in between does not look like data loss.
                index, chain = _seal_of(kept, self._snapshot)
                await self._store_hard(seal_index=index, seal_chain=chain)
        rows = group_rows([*prefix, *write.frames], kept[-1][2] if kept else 0)
        left = [*kept, *((row.first, row.last, row.chain) for row in rows)]
        self._database.seal = _seal_of(left, snapshot or self._snapshot)
        await self._database.transaction(*statements, *insert_statement(rows))
        self._rows = list(kept)
        self._remember(rows)
        if snapshot is not None:
            self._snapshot = snapshot

    async def _maintain(self, idle: bool) -> None:
        now = time.monotonic()
        seal = self._record.seal_index
        if seal != self._synced_seal and (idle or now - self._sealed_at >= _SEAL_INTERVAL_SECONDS):
            await self._hard_work(self._hard.sync)
            self._synced_seal, self._sealed_at = seal, now
        if self._wal_bytes >= (_WAL_BYTES_IDLE if idle else _WAL_BYTES_BUSY):
            with suppress(DiskFull):  # Retried after the next writes.
                await self._database.run("PRAGMA wal_checkpoint(PASSIVE)")
            self._wal_bytes = 0

    async def _frames_at(self, index: LogIndex) -> tuple[Frame, ...]:
        """Return the frames of the row that contains the index."""
        rows = await self._database.fetch(
            "SELECT frames FROM log WHERE first <= ? AND last >= ?", (index, index)
        )
        return tuple(frame for (data,) in rows for frame in decode_frames(data))

    def _identity_statement(
        self, cluster_id: bytes | None, snapshot: SnapshotMeta | None
    ) -> tuple[str, Sequence[object]]:
        row = identity_row(
            self._record.node_id,
            self._record.incarnation,
            cluster_id,
            None if snapshot is None else encode_meta(snapshot),
        )
        return "INSERT OR REPLACE INTO identity VALUES (?, ?, ?, ?, ?, ?, ?)", row

    def _remember(self, rows: Sequence[Row]) -> None:
        for first, last, _, chain, data in rows:
            self._rows.append((first, last, chain))
            self._wal_bytes += len(data) + _PAGE_BYTES

    async def _store_hard(self, **changes: object) -> None:
        record = replace(self._record, **changes)  # type: ignore[arg-type]
        if record != self._record:
            await self._hard_work(self._hard.store, record)

    async def _hard_work(self, work: Callable[..., None], *values: object) -> None:
        """Write votes and the seal without queueing behind the application's thread pool jobs."""
        run = self._database.connection.call if self._database.is_usable else asyncio.to_thread
        try:
            await run(partial(work, *values))
        except Failed as error:
            self._database.failure = error
            raise

    @property
    def _record(self) -> HardRecord:
        return self._hard.record


def _seal_of(rows: Sequence[_Span], snapshot: SnapshotMeta | None) -> tuple[LogIndex, int]:
    """Return a log's last index and its CRC at that index."""
    if rows:
        return rows[-1][1], rows[-1][2]
    return (LogIndex(0) if snapshot is None else snapshot.index), 0

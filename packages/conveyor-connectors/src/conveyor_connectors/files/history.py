"""What the `files` source keeps in its journal.

`entries` maps offsets to files, so that a replay repeats them. `seen` has the last version of each
name, so that no file is read twice. The current listing is a temporary table, which keeps memory
flat for any number of files.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import NamedTuple

from conveyor_connectors.files.locations import RETRY_S, Listed
from conveyor_connectors.shared.journal.journal import Journal
from conveyor_connectors.shared.journal.store import Store
from conveyor_sdk import Busy, Context

PAGE_FILES = 1000
KEPT_S = 30 * 86_400
"""How long a committed entry, and the name of a file that is gone, are kept."""

TABLES = (
    "CREATE TABLE IF NOT EXISTS entries (first BIGINT PRIMARY KEY, reserved BIGINT, stop BIGINT, "
    "skip BIGINT, name BYTEA, version TEXT, size BIGINT, checksum BIGINT, added FLOAT)",
    "CREATE TABLE IF NOT EXISTS seen (name BYTEA PRIMARY KEY, version TEXT, size BIGINT, "
    "checksum BIGINT, gone_since FLOAT)",
    "CREATE TABLE IF NOT EXISTS bounds (pruned BIGINT, reserved BIGINT)",
    "INSERT INTO bounds SELECT 0, 0 WHERE NOT EXISTS (SELECT 1 FROM bounds)",
    "CREATE TEMPORARY TABLE listing (name BYTEA PRIMARY KEY, version TEXT, size BIGINT, "
    "since FLOAT, listed FLOAT)",
    "CREATE TEMPORARY TABLE listing_owner (owner BIGINT)",
)


class Version(NamedTuple):
    """A file as it was read."""

    name: str
    version: str
    size: int
    checksum: int


class Entry(NamedTuple):
    """The offsets of one version of a file. A row's offset is `first` plus its place, less `skip`.

    Attributes:
        first: The first offset that is reserved for the file.
        end: The first offset that is not.
        stop: The offset after its last row, or 0 without rows. It is `end` until that is known.
        skip: The number of bytes that an earlier entry covers, if the file has grown since.
        file: The version.
    """

    first: int
    end: int
    stop: int
    skip: int
    file: Version


class Candidate(NamedTuple):
    """A listed file whose version has not been read.

    Attributes:
        file: The listed version.
        quiet_s: For how long the listings have shown this version.
        earlier: The version that was read, if any.
        was_gone: Whether a listing has lacked the name since then.
    """

    file: Listed
    quiet_s: float
    earlier: Version | None
    was_gone: bool


class History:
    """The journal as one reader of the partition sees it. Methods raise `Busy` once it is fenced.

    Attributes:
        end: The first offset that no file had when the partition was opened.
    """

    def __init__(self, journal: Journal, owner: int, end: int) -> None:
        self._journal, self._owner, self.end = journal, owner, end

    @classmethod
    async def open(cls, journal: Journal, ctx: Context, resume: int) -> History:
        """Claim the journal, and empty it after a seek to the start."""
        async with journal.claim(ctx) as (db, claim):
            if claim.is_new_run and not resume:
                await db.run("DELETE FROM entries")
                await db.run("DELETE FROM seen")
                await db.run("UPDATE bounds SET pruned = 0, reserved = 0")
            await db.run("DELETE FROM listing_owner")
            await db.run("INSERT INTO listing_owner VALUES (?)", claim.owner)
            ((pruned, end),) = await db.run("SELECT pruned, reserved FROM bounds")
            if not pruned <= resume <= end:
                raise Busy(
                    f"cannot resume at offset {resume}, because the journal {journal.name} covers "
                    f"the offsets {pruned} to {end}. Restore the journal, or run `conveyor seek "
                    "PIPELINE --to start` to read all files again",
                    after=RETRY_S,
                )
        return cls(journal, claim.owner, end)

    async def unfinished(self, resume: int) -> list[Entry]:
        """Return the next entries that have rows at or after an offset."""
        async with self._journal.transaction(self._owner) as db:
            rows = await db.run(
                "SELECT first, reserved, stop, skip, name, version, size, checksum FROM entries "
                "WHERE first >= coalesce((SELECT max(first) FROM entries WHERE first <= ?), 0) "
                "AND stop > ? ORDER BY first LIMIT ?",
                *(resume, resume, PAGE_FILES),
            )
        return [Entry._make((*row[:4], Version(os.fsdecode(row[4]), *row[5:]))) for row in rows]

    async def add_listed(self, files: Sequence[Listed], started: float) -> None:
        """Store a part of the listing that began at a monotonic time."""
        now = time.monotonic()
        async with self._journal.transaction(self._owner) as db:
            await db.run_many(
                "INSERT INTO listing VALUES (?, ?, ?, ?, ?) ON CONFLICT (name) DO UPDATE SET "
                "version = excluded.version, size = excluded.size, listed = excluded.listed, "
                "since = CASE listing.version WHEN excluded.version THEN listing.since "
                "ELSE excluded.since END",
                [(os.fsencode(name), version, size, now, started) for name, version, size in files],
            )

    async def finish_listing(self, started: float) -> int:
        """Note which files are gone or back. Return the size of the files that are not yet read."""
        async with self._journal.transaction(self._owner) as db:
            await self._check_listing(db)
            await db.run("DELETE FROM listing WHERE listed != ?", started)
            await db.run("ANALYZE listing")  # PostgreSQL never does so for a temporary table.
            await db.run(
                "UPDATE seen SET gone_since = ? WHERE gone_since IS NULL "
                "AND NOT EXISTS (SELECT 1 FROM listing l WHERE l.name = seen.name)",
                time.time(),
            )
            await db.run(
                "UPDATE seen SET gone_since = NULL WHERE gone_since IS NOT NULL "
                "AND version = (SELECT version FROM listing l WHERE l.name = seen.name)"
            )
            ((size,),) = await db.run(
                "SELECT sum(l.size) FROM listing l LEFT JOIN seen s USING (name) "
                "WHERE coalesce(s.version, '') != l.version"
            )
        return int(size or 0)

    async def candidates(self, after: str) -> list[Candidate]:
        """Return the next new or changed files, in the order of their names."""
        async with self._journal.transaction(self._owner) as db:
            await self._check_listing(db)
            rows = await db.run(
                "SELECT l.name, l.version, l.size, l.listed - l.since, s.gone_since, s.version, "
                "s.size, s.checksum FROM listing l LEFT JOIN seen s ON s.name = l.name "
                "AND s.name > ? WHERE l.name > ? AND coalesce(s.version, '') != l.version "
                "ORDER BY l.name LIMIT ?",
                *(os.fsencode(after), os.fsencode(after), PAGE_FILES),
            )
        candidates = []
        for stored, version, size, quiet_s, gone_since, *earlier in rows:
            file = Listed(os.fsdecode(stored), version, size)
            read = None if earlier[0] is None else Version(file.name, *earlier)
            candidates.append(Candidate(file, max(0, quiet_s), read, gone_since is not None))
        return candidates

    async def record(self, entries: Sequence[Entry], seen: Sequence[Version]) -> None:
        """Store entries and versions durably, in one transaction."""
        now, end = time.time(), max((one.end for one in entries), default=0)
        async with self._journal.transaction(self._owner) as db:
            await db.run_many(
                "INSERT INTO entries VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?) "
                "ON CONFLICT (first) DO UPDATE SET stop = excluded.stop",
                [(*one[:4], os.fsencode(one.file.name), *one.file[1:], now) for one in entries],
            )
            await db.run_many(
                "INSERT INTO seen VALUES (?, ?, ?, ?, NULL) ON CONFLICT (name) DO UPDATE SET "
                "version = excluded.version, size = excluded.size, checksum = excluded.checksum, "
                "gone_since = NULL",
                [(os.fsencode(one.name), *one[1:]) for one in seen],
            )
            await db.run("UPDATE bounds SET reserved = ? WHERE reserved < ?", end, end)

    async def _check_listing(self, db: Store) -> None:
        """A new connection has an empty listing, which must not mean that all files are read."""
        if not await db.run("SELECT 1 FROM listing_owner WHERE owner = ?", self._owner):
            raise Busy(
                f"the connection to the journal {self._journal.name} was interrupted, so the files "
                "will be listed again"
            )


async def prune(journal: Journal, committed: int) -> None:
    """Delete the old entries below a committed position, and the names of files long gone."""
    before = time.time() - KEPT_S
    async with journal.transaction(None) as db:
        newest = "SELECT coalesce(max(stop), 0) FROM entries WHERE stop <= ? AND added < ?"
        ((stop,),) = await db.run(newest, committed, before)
        await db.run("UPDATE bounds SET pruned = ? WHERE pruned < ?", stop, stop)
        await db.run("DELETE FROM entries WHERE stop <= ? AND added < ?", committed, before)
        await db.run("DELETE FROM seen WHERE gone_since < ?", before)

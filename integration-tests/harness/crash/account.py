"""What the outside world holds of a case: a file of counters that no process of Conveyor knows.

Every sink process has a byte for each record and counts it up when it writes the record; the file
is mapped into memory, so what was counted outlives a SIGKILL. Sinks that write exactly once share a
table, a file or a topic instead, which has a row for each write and no key. A source process notes
how far it has read. Whoever adds up what all processes wrote knows exactly what is lost, doubled or
invented.
"""

from __future__ import annotations

import mmap
import sqlite3
import struct
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

import psycopg
from deltalake import DeltaTable

from harness.kafka import committed
from harness.staged_files import StagedFiles

PARTITIONS = ("a", "b")
RECORD_BYTES = 200
TABLE = "written.sqlite"
FILE = "rows.txt"
LAKE = "lake"
COMMITTED = "committed"
"""The folder of a target that commits in two phases."""
POSTGRESQL = "postgresql"
"""Says how to reach the database of a case."""
TOPIC = "topic"
"""Says where the messages of a case are: a broker and a topic."""
_HEAD = struct.Struct("<cI")
_CHECK = struct.Struct("<I")
_READ = struct.Struct("<Q")


class Balance(NamedTuple):
    """What became of the records of a case.

    Attributes:
        lost: Records that were never written.
        duplicates: For each write beyond a record's first its partition and number.
        phantoms: Writes of what no source has emitted.
    """

    lost: int
    duplicates: list[tuple[str, int]]
    phantoms: int


def make_record(partition: str, number: int) -> bytes:
    """Return the bytes of a record, which say which one it is and that they are whole."""
    head = _HEAD.pack(partition.encode(), number)
    body = head.ljust(RECORD_BYTES - _CHECK.size, b".")
    return body + _CHECK.pack(crc32(body))


def add_up(records: Iterable[bytes], counters: bytearray | mmap.mmap, count: int) -> None:
    """Count records: for each partition there is a byte per record, and one for the phantoms."""
    for record in records:
        place = _place(record, count)
        counters[place] = min(255, counters[place] + 1)


def _place(record: bytes, count: int) -> int:
    body, check = record[: -_CHECK.size], record[-_CHECK.size :]
    nowhere = len(PARTITIONS) * count
    if len(record) != RECORD_BYTES or _CHECK.pack(crc32(body)) != check:
        return nowhere
    partition, number = _HEAD.unpack_from(body)
    known = partition.decode() in PARTITIONS and number < count
    return PARTITIONS.index(partition.decode()) * count + number if known else nowhere


class SinkFile:
    """The counters of one sink process."""

    def __init__(self, folder: Path, count: int) -> None:
        self._count = count
        self._memory = _mapped(folder / "written", len(PARTITIONS) * count + 1)

    def write(self, records: Sequence[bytes]) -> None:
        """Count records."""
        add_up(records, self._memory, self._count)


def make_table(folder: Path) -> None:
    """Make the table of the sinks that write exactly once.

    A process that is paused while it writes must not keep whoever adds up from reading.
    """
    with closing(sqlite3.connect(folder / TABLE)) as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute("CREATE TABLE written (record BLOB)")


def make_postgresql_table(folder: Path, database: str) -> None:
    """Make the same table in a database of PostgreSQL."""
    with psycopg.connect(database) as connection:
        connection.execute("CREATE TABLE written (record BYTEA)")
    (folder / POSTGRESQL).write_text(database)


def write_rows(records: Sequence[bytes], database: sqlite3.Connection) -> None:
    """Write records into that table."""
    database.executemany("INSERT INTO written VALUES (?)", [(record,) for record in records])


class SourceFile:
    """How far one source process has read each partition."""

    def __init__(self, folder: Path) -> None:
        self._memory = _mapped(folder / "read", len(PARTITIONS) * _READ.size)

    def note(self, partition: str, end: int) -> None:
        """Records below `end` were emitted."""
        _READ.pack_into(self._memory, PARTITIONS.index(partition) * _READ.size, end)


class Account:
    """All files of a case, added up.

    Args:
        folder: Has one folder for each process.
        count: Records in each partition.
    """

    def __init__(self, folder: Path, count: int) -> None:
        self._folder = folder
        self._count = count

    def read_to(self) -> dict[str, int]:
        """Return how far each partition was read by anybody."""
        files = [path.read_bytes() for path in self._folder.glob("*/read")]
        ends = [[end for (end,) in _READ.iter_unpack(data)] for data in files]
        return {
            partition: max([each[place] for each in ends], default=0)
            for place, partition in enumerate(PARTITIONS)
        }

    def wrote_beyond(self, ends: dict[str, int]) -> bool:
        """Whether a record was written that is not below these ends, or none is left there."""
        if all(end >= self._count for end in ends.values()):
            return True
        for data in self._written():
            for place, partition in enumerate(PARTITIONS):
                first = place * self._count + ends[partition]
                if any(data[first : (place + 1) * self._count]):
                    return True
        return False

    def balance(self) -> Balance:
        """Add up."""
        files = self._written()
        totals = [sum(counts) for counts in zip(*files, strict=True)]
        phantoms = totals.pop() if totals else 0
        duplicates = [
            (PARTITIONS[place // self._count], place % self._count)
            for place, times in enumerate(totals)
            for _ in range(times - 1)
        ]
        lost = totals.count(0) if totals else len(PARTITIONS) * self._count
        return Balance(lost, duplicates, phantoms)

    def _written(self) -> list[bytes]:
        found = [path.read_bytes() for path in self._folder.glob("*/written")]
        if (table := self._folder / TABLE).exists():
            counters = bytearray(len(PARTITIONS) * self._count + 1)
            with closing(sqlite3.connect(table, timeout=30)) as database:
                rows = database.execute("SELECT record FROM written")
                add_up((record for (record,) in rows), counters, self._count)
            found.append(bytes(counters))
        for file in self._folder.glob(f"*/{FILE}"):
            counters = bytearray(len(PARTITIONS) * self._count + 1)
            *lines, _ = file.read_bytes().split(b"\n")  # the last one is being written
            add_up((bytes.fromhex(line.decode()) for line in lines), counters, self._count)
            found.append(bytes(counters))
        if (staged := self._folder / COMMITTED).exists():
            counters = bytearray(len(PARTITIONS) * self._count + 1)
            add_up(map(bytes.fromhex, StagedFiles(staged).rows()), counters, self._count)
            found.append(bytes(counters))
        if (self._folder / LAKE / "_delta_log").exists():
            counters = bytearray(len(PARTITIONS) * self._count + 1)
            rows = DeltaTable(self._folder / LAKE).to_pyarrow_table(engine="datafusion")
            add_up(rows.column("record").to_pylist(), counters, self._count)
            found.append(bytes(counters))
        if (place := self._folder / POSTGRESQL).exists():
            counters = bytearray(len(PARTITIONS) * self._count + 1)
            with psycopg.connect(place.read_text()) as server:
                found_rows = server.execute("SELECT record FROM written")
                add_up((record for (record,) in found_rows), counters, self._count)
            found.append(bytes(counters))
        if (place := self._folder / TOPIC).exists():
            counters = bytearray(len(PARTITIONS) * self._count + 1)
            messages = committed(*place.read_text().split())
            add_up((one.value() or b"" for one in messages), counters, self._count)
            found.append(bytes(counters))
        return found


def _mapped(path: Path, size: int) -> mmap.mmap:
    path.parent.mkdir(parents=True, exist_ok=True)
    if not path.exists():
        path.write_bytes(bytes(size))
    with path.open("r+b") as file:
        return mmap.mmap(file.fileno(), size)

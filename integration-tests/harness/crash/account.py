"""An independent count of each case's reads and writes, in files that Conveyor does not use.

Each sink process has one byte per record, which it increments on every write. The file is
memory-mapped, so the counts survive SIGKILL. Exactly-once sinks instead share a table, a file or a
topic with one row per write and no key. Each source process records how far it has read. Adding up
these files shows exactly which records were lost, duplicated or invented.

In exactly-once cases, a row holds the record, the rank within its partition that the transform's
state assigned, and a stamp of the sink's call. Each rank must occur once.
"""

from __future__ import annotations

import mmap
import os
import sqlite3
import struct
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

import psycopg
from deltalake import DeltaTable

from conveyor_sdk.databases import Database
from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.state import State
from harness.servers.kafka_clients import committed
from harness.staged_files import StagedFiles

PARTITIONS = ("a", "b")
RECORD_BYTES = 200
TABLE = "written.sqlite"
FILE = "rows.txt"
LAKE = "lake"
OBJECTS = "objects"
COMMITTED = "committed"
"""The directory of the two-phase destination."""
POSTGRESQL = "postgresql"
"""The file that holds the URI of a case's database."""
TOPIC = "topic"
"""The file that holds a case's Kafka brokers and topic."""
RANKS = "ranks"
"""The transform's state: for each partition, how many records it has seen."""
_RANK = struct.Struct("<I")
_STAMP_BYTES = 8
_ROW_BYTES = RECORD_BYTES + _RANK.size + _STAMP_BYTES
_HEAD = struct.Struct("<cI")
_CHECK = struct.Struct("<I")
_READ = struct.Struct("<Q")


class Balance(NamedTuple):
    """The final count of a case's records.

    Attributes:
        lost: The number of records that were never written.
        duplicates: The partition and number of each repeated write.
        phantoms: The number of written records that no source emitted.
    """

    lost: int
    duplicates: list[tuple[str, int]]
    phantoms: int


def make_record(partition: str, number: int) -> bytes:
    """Return a record that contains its partition, its number and a checksum."""
    head = _HEAD.pack(partition.encode(), number)
    body = head.ljust(RECORD_BYTES - _CHECK.size, b".")
    return body + _CHECK.pack(crc32(body))


def number_of(record: bytes) -> int:
    """Return the number of a record in its partition."""
    return int(_HEAD.unpack_from(record)[1])


def ranked(records: Sequence[bytes], state: State) -> list[bytes]:
    """Append each record's rank in its partition, and count it in the state."""
    ranks, outputs = state.values(RANKS), []
    for record in records:
        partition = record[:1].decode()
        ranks[partition] = rank = ranks.get(partition, 0) + 1
        outputs.append(record + _RANK.pack(rank))
    return outputs


def with_own_rank(record: bytes) -> bytes:
    """Append the rank that a record has in its source, for a pipeline without state."""
    return record + _RANK.pack(number_of(record) + 1)


def counted(database: Database) -> dict[str, int]:
    """Return the state's record count for each partition, and close the database."""
    with closing(database), database.transaction() as transaction:
        assert isinstance(transaction, SqlTransaction)
        found = transaction.execute("SELECT DISTINCT stage FROM conveyor_state", ())
        return {
            partition: rank
            for (stage,) in found
            for partition, rank in State(transaction, stage).values(RANKS).items()
        }


def stamped(outputs: Sequence[bytes]) -> list[bytes]:
    """Return the rows with a stamp that is unique to this call."""
    stamp = os.urandom(_STAMP_BYTES)
    return [output + stamp for output in outputs]


def missing_ranks(rows: Iterable[bytes], count: int) -> int:
    """Return how many ranks from 1 to `count` have no row, summed over the partitions."""
    found = {
        (row[:1].decode("latin-1"), *_RANK.unpack_from(row, RECORD_BYTES))
        for row in rows
        if len(row) == _ROW_BYTES
    }
    return len({(one, rank + 1) for one in PARTITIONS for rank in range(count)} - found)


def add_up(records: Iterable[bytes], counters: bytearray | mmap.mmap, count: int) -> None:
    """Count records: for each partition there is a byte per record, and one for the phantoms."""
    for record in records:
        place = _place(record, count)
        counters[place] = min(255, counters[place] + 1)


def _place(record: bytes, count: int) -> int:
    if len(record) == _ROW_BYTES:
        record = record[:RECORD_BYTES]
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
    """Create the table of the exactly-once sinks.

    It uses WAL mode, so that a process paused during a write does not block readers.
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
        """Record that the records below `end` were emitted."""
        _READ.pack_into(self._memory, PARTITIONS.index(partition) * _READ.size, end)


class Account:
    """The totals of all of a case's files.

    Args:
        folder: Contains one directory per process.
        count: Records per partition.
        target: The directory of the exactly-once destination, if it is not `folder`.
    """

    def __init__(self, folder: Path, count: int, target: Path | None = None) -> None:
        self._folder = folder
        self._target = target or folder
        self._count = count

    def read_to(self) -> dict[str, int]:
        """Return how far any source process has read each partition."""
        files = [path.read_bytes() for path in self._folder.glob("*/read")]
        ends = [[end for (end,) in _READ.iter_unpack(data)] for data in files]
        return {
            partition: max([each[place] for each in ends], default=0)
            for place, partition in enumerate(PARTITIONS)
        }

    def wrote_beyond(self, ends: dict[str, int], seen: bytes = b"") -> bool:
        """Return whether a record at or beyond `ends` was written, or no such record exists.

        Args:
            ends: An offset for each partition.
            seen: The counters of the destination's rows, which this method does not read itself.
        """
        if all(end >= self._count for end in ends.values()):
            return True
        for data in (*self._written(), seen):
            for place, partition in enumerate(PARTITIONS):
                first = place * self._count + ends[partition]
                if any(data[first : (place + 1) * self._count]):
                    return True
        return False

    def balance(self) -> Balance:
        """Count the lost, duplicated and invented records."""
        counters = bytearray(len(PARTITIONS) * self._count + 1)
        add_up(self.rows(), counters, self._count)
        totals = [sum(counts) for counts in zip(counters, *self._written(), strict=True)]
        phantoms = totals.pop()
        duplicates = [
            (PARTITIONS[place // self._count], place % self._count)
            for place, times in enumerate(totals)
            for _ in range(times - 1)
        ]
        return Balance(totals.count(0), duplicates, phantoms)

    def rows(self, *, wait: bool = True) -> list[bytes]:
        """Return the destination's rows as a client would read them now.

        Args:
            wait: Whether to wait for open Kafka transactions. Kafka acknowledges a commit before it
                is visible.
        """
        found: list[bytes] = []
        if (table := self._target / TABLE).exists():
            with closing(sqlite3.connect(table, timeout=30)) as database:
                found += [row for (row,) in database.execute("SELECT record FROM written")]
        for file in self._target.glob(f"*/{FILE}"):
            *lines, _ = file.read_bytes().split(b"\n")  # The last line is incomplete.
            found += [bytes.fromhex(line.decode()) for line in lines]
        if (staged := self._target / COMMITTED).exists():
            found += map(bytes.fromhex, StagedFiles(staged).rows())
        for file in self._target.glob(f"{OBJECTS}/rows-*"):
            found += map(bytes.fromhex, file.read_text().split())
        if any((self._target / LAKE).glob("_delta_log/*.json")):
            rows = DeltaTable(self._target / LAKE).to_pyarrow_table(engine="datafusion")
            found += rows.column("record").to_pylist()
        if (place := self._target / POSTGRESQL).exists():
            with psycopg.connect(place.read_text()) as server:
                found += [
                    row for (row,) in server.execute("SELECT record FROM written", binary=True)
                ]
        if (place := self._target / TOPIC).exists():
            messages = committed(*place.read_text().split(), wait=wait)
            found += [one.value() or b"" for one in messages]
        return found

    def _written(self) -> list[bytes]:
        return [path.read_bytes() for path in self._folder.glob("*/written")]


def _mapped(path: Path, size: int) -> mmap.mmap:
    path.parent.mkdir(parents=True, exist_ok=True)
    if not path.exists():
        path.write_bytes(bytes(size))
    with path.open("r+b") as file:
        return mmap.mmap(file.fileno(), size)

"""A Delta Lake table as the destination of exactly-once sinks.

The rows of a call form one commit. The commit also carries the stage's transaction version, which
names its deduplication records (`dedup.py`). Delta rejects the commit if that version has changed
since the table was read, so when two processes write for one stage at once, one of them retries.
"""

from __future__ import annotations

import logging
import re
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run, runs_within
from conveyor_sdk.destinations.delta.dedup import Notes, NotesStore
from conveyor_sdk.destinations.delta.rows import Rows
from conveyor_sdk.destinations.error_messages import storage_error_text
from conveyor_sdk.destinations.server_waits import ServerWaits
from conveyor_sdk.errors import Busy, DefinitionError

if TYPE_CHECKING:
    import deltalake
    import pyarrow as pa

_log = logging.getLogger("conveyor_sdk.databases.delta")

WAIT_S = 30.0
"""How long a transaction waits for another thread's transaction."""
COMPACT_AFTER = 100
"""The number of commits by this process between compactions. Each commit adds at least one file,
and both commits and reads slow down as files accumulate.
"""
COMPACT_BYTES = 16 * 1024 * 1024
"""The target file size. Smaller files are rewritten by each compaction."""

_STORE_FAULT = re.compile(
    r"(?i)Generic (?!DeltaTable)\w+ error|object ?store|Error performing|\(os error"
)
"""deltalake reports many storage failures as a plain `DeltaError`, like a violated constraint."""
_RECORD_FAULT = re.compile(r"Invalid data found|name too long|KeyTooLong|InvalidObjectName")
_WARNINGS_MAX = 100


class DeltaDestination(Database):
    """A Delta Lake table, in an object store or on disk, that sinks write to exactly once.

    ```python
    @sink(destination=DeltaDestination("s3://bucket/sales"))
    def save(sale: dict, db: Rows) -> None:
        db.write(sale)
    ```

    The rows of each call are one commit. Calls within a process are serialized.

    Args:
        location: A directory, or a URL such as `s3://bucket/sales`. If there is no table, the first
            row creates it.
        schema: The columns to create or to add. Other new columns get their types from the rows.
        partition_by: The partition columns, if the sink creates the table.
        merge_on: The key columns. If given, a row replaces the one with the same key instead of
            being appended. Keys must not be null, and the edges must keep them in order.
        options: deltalake's `storage_options`. S3 needs none, because the AWS configuration
            applies.

    Raises:
        DefinitionError: The extra `delta` is not installed, or an argument is invalid.
    """

    keeps_answers = False

    def __init__(
        self,
        location: str | Path,
        *,
        schema: pa.Schema | None = None,
        partition_by: Sequence[str] = (),
        merge_on: Sequence[str] = (),
        options: Mapping[str, str] | None = None,
    ) -> None:
        try:
            import deltalake  # noqa: PLC0415 - comes with the extra `delta`
            import pyarrow  # noqa: PLC0415

            from conveyor_sdk.destinations.delta import storage as delta_storage  # noqa: PLC0415
            from conveyor_sdk.destinations.delta import table as delta_table  # noqa: PLC0415

            self._storage = delta_storage.DeltaStorage(location, options or {})
            self.notes = NotesStore(self._storage.objects())
        except ImportError as error:
            raise DefinitionError(
                "DeltaDestination needs deltalake; install the extra conveyor-sdk[delta]"
            ) from error
        except Exception as error:
            shown = re.sub(r"//[^/]*@|\?.*", "", str(location))
            raise DefinitionError(
                f"{shown} is not a valid location for a Delta table: {error}"
            ) from error
        self._delta, self.arrow = deltalake, pyarrow
        self._location = self._storage.url
        self._table = delta_table.OpenTable(self._location, self.notes.fingerprint, schema)
        self._partition_by, self._merge_on = list(partition_by), list(merge_on)
        self._turn = threading.Lock()
        self._waits = ServerWaits()
        self._reported: set[str] = set()
        """The untyped columns that have already been logged."""
        self._commits = 0
        """The number of commits since the last compaction."""
        self._known: dict[str, Notes] = {}
        """The deduplication records that this process last read or committed, by stage."""

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Collect rows in memory, and commit them to the table when the block ends."""
        if not self._turn.acquire(timeout=WAIT_S):
            raise Busy(f"{self._location}: another call has been writing for {WAIT_S:g} s", after=1)
        try:
            with self._faults(self._delta.exceptions.DeltaError):
                self._table.refresh(self._storage.options())
                table = self._table.snapshot
                partition_by = table.metadata().partition_columns if table else self._partition_by
                transaction = DeltaTransaction(self, self._table.writable_columns(), partition_by)
            yield transaction
            with self._faults():
                transaction.commit()
            self._warn_of(transaction.connection.untyped_columns())
            if self._commits >= COMPACT_AFTER:
                self._compact()
        finally:
            self._turn.release()

    def blocked(self, at_least_s: float) -> str | None:
        """See `Database`."""
        if (waited_s := self._waits.longest_s) < at_least_s:
            return None
        return f"{self._location}: the storage has not responded for {waited_s:.0f} s"

    def close(self) -> None:
        """Drop the cached snapshot. The next transaction reads the table again."""
        with self._turn:
            self._table.snapshot = None
            self._known.clear()

    def written(self, stage: str) -> Notes:
        """Return a stage's deduplication records as of the current snapshot."""
        with self._faults(self._delta.exceptions.DeltaError):
            version = self._table.transaction_version(_identifier(stage))
            known = self._known.get(stage)
            if known is None or known.version != version:
                known = self.notes.read(stage, version)
                self.notes.tidy(stage, version)
                self._known[stage] = known
            return known

    def add(self, rows: pa.Table, stage: str, notes: Notes) -> None:
        """Commit rows together with their deduplication records."""
        before = self._known.get(stage)
        self.notes.write(stage, notes)
        self._commit(rows, self._delta.Transaction(_identifier(stage), notes.version))
        self._known[stage] = notes
        self._commits += 1
        if before is not None and before.version:
            self.notes.remove(stage, before.version)

    def no_rows(self) -> pa.Table | None:
        """Return an empty batch, to commit only deduplication records; None without a table."""
        return self._table.columns().empty_table() if self._table.snapshot else None

    def _commit(self, rows: pa.Table, number: deltalake.Transaction) -> None:
        self._table.append(rows, number, self._partition_by, self._merge_on)

    def _warn_of(self, untyped: Iterable[str]) -> None:
        for name in untyped:
            if name not in self._reported and len(self._reported) < _WARNINGS_MAX:
                self._reported.add(name)
                _log.warning(
                    "%s: column %r has only had nulls and empty values, so it has no type yet and"
                    " will read as null in these rows. Declare it with schema=",
                    *(self._location, name),
                )

    def _compact(self) -> None:
        """Merge small files. The rows are committed already, so a failure does not fail them."""
        self._commits = 0
        try:
            self._table.refresh(self._storage.options())
            if self._table.snapshot is not None:
                self._table.snapshot.optimize.compact(target_size=COMPACT_BYTES)
        except Exception as error:  # deltalake also raises the base class
            _log.warning(
                "%s: compaction is postponed: %s", self._location, storage_error_text(error)
            )
        self._table.snapshot = None  # a fresh snapshot is faster than one with many updates

    @contextmanager
    def _faults(self, *more: type[Exception]) -> Iterator[None]:
        """Make records wait unless their own content has failed, such as by a CHECK constraint."""
        errors = self._delta.exceptions
        try:
            with self._waits:
                yield
        except (errors.DeltaError, *self.notes.faults) as error:
            text = storage_error_text(error)
            if not more and _RECORD_FAULT.search(text):
                raise
            self._table.snapshot = None
            if isinstance(error, errors.CommitFailedError):
                raise Busy(f"{self._location}: {text}", after=0.1) from error
            # The rows fitted the columns that were read, so a mismatch is a concurrent change.
            of_table = (errors.DeltaProtocolError, errors.SchemaMismatchError)
            waits = (*self.notes.faults, *of_table, *more)
            if isinstance(error, waits) or _STORE_FAULT.search(text) or self._is_replaced():
                raise Busy(f"{self._location}: {text}", after=1) from error
            raise

    def _is_replaced(self) -> bool:
        try:
            return self._table.is_replaced()
        except self.notes.faults:
            return True


class DeltaTransaction(Transaction):
    """A transaction that buffers its rows for one Delta commit."""

    connection: Rows

    def __init__(
        self,
        database: DeltaDestination,
        columns: Iterable[pa.Field],
        partition_by: Sequence[str] = (),
    ) -> None:
        self.connection = Rows(database.arrow, columns, partition_by)
        self._database = database
        self._written: dict[str, Notes] = {}
        """The initial deduplication records by stage, cached because reading the log takes
        milliseconds.
        """
        self._changed: dict[str, Notes] = {}
        self._frees_space = False

    @contextmanager
    def part(self) -> Iterator[None]:
        """See `Transaction`."""
        with self.connection.part():
            yield

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """See `Transaction`."""
        return runs_within(self._dedup(stage).runs, within)

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        self._changed[stage] = self._dedup(stage).changed(changes)
        self._frees_space = changes.frees_space

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """Take no lock: the commit fails if another process has written."""

    def commit(self) -> None:
        """Add the rows. Records without rows need no deduplication record."""
        rows = self.connection.whole()
        if rows is None and self._frees_space:
            rows = self._database.no_rows()
        if rows is not None:
            ((stage, notes),) = self._changed.items()
            self._database.add(rows, stage, notes)

    def _dedup(self, stage: str) -> Notes:
        if stage not in self._written:
            self._written[stage] = self._database.written(stage)
        return self._written[stage]


def _identifier(stage: str) -> str:
    """Return the application ID that identifies a stage in the table's log."""
    return f"conveyor {stage}"

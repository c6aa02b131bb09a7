"""A Delta Lake table that sinks add rows to: in an object store, or on a disk.

What for: an object store has no transactions, and whoever reads its objects sees what a crash has
left half written. A Delta table has a log that says which objects belong to it, so the rows of a
call are there together or not at all, for everything that reads such tables.

How each row comes once: with the rows the log gets a number for the stage, by which the notes of
its written records are found (`delta_notes`). Delta refuses rows if the number has moved since the
table was read. So of two processes that write for one stage at the same moment one begins anew, and
so does one that was held up until another had taken over.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from conveyor_sdk.databases.database import Database, Transaction
from conveyor_sdk.databases.delta_notes import Notes, NotesStore
from conveyor_sdk.databases.delta_rows import Rows
from conveyor_sdk.databases.written_runs import Changes, Run, runs_within
from conveyor_sdk.errors import Busy, DefinitionError

if TYPE_CHECKING:
    import deltalake
    import pyarrow as pa

_log = logging.getLogger(__name__)

WAIT_S = 30.0
"""So long a transaction waits for another thread that writes."""
COMPACT_AFTER = 100
"""Commits of a process, each with an object or more. What a commit costs grows with their number,
and so does what reading the table costs.
"""
COMPACT_BYTES = 16 * 1024 * 1024
"""Objects of that size are left as they are; smaller ones are written anew each time."""


class DeltaDatabase(Database):
    """A Delta Lake table. Sinks get `Rows`; the threads of a process take turns.

    Args:
        location: A folder, or a URL as deltalake takes it: `s3://bucket/sales`. The table is made
            with the first row if it does not exist.
        schema: The types of columns that the table does not have yet; by default those of their
            first values. Whole numbers that come first, for instance, would allow no others.
        partition_by: The columns by which a table that is made is parted into folders.
        options: For the object store, as deltalake's `storage_options`. What the environment says
            (`AWS_ACCESS_KEY_ID`, ...) needs none.

    Raises:
        DefinitionError: The extra `delta` is not installed, or there is no such kind of location.
    """

    keeps_answers = False

    def __init__(
        self,
        location: str | Path,
        *,
        schema: pa.Schema | None = None,
        partition_by: Sequence[str] = (),
        options: Mapping[str, str] | None = None,
    ) -> None:
        self._options = dict(options or {})
        try:
            import deltalake  # noqa: PLC0415 - comes with the extra `delta`
            import pyarrow  # noqa: PLC0415

            if "://" not in str(location):
                Path(location).mkdir(parents=True, exist_ok=True)
                location = Path(location).absolute().as_uri()
            self._location = str(location)
            self.notes = NotesStore(self._location, self._options)
        except ImportError as error:
            raise DefinitionError(
                "DeltaDatabase needs deltalake, pyarrow and obstore:"
                " pip install 'conveyor-sdk[delta]'"
            ) from error
        except Exception as error:
            raise DefinitionError(f"{location} is no place for a Delta table: {error}") from error
        self._delta, self.arrow = deltalake, pyarrow
        self._given = schema
        self._partition_by = list(partition_by)
        self._turn = threading.Lock()
        self._table: deltalake.DeltaTable | None = None
        self._commits = 0
        """Since the last time that small objects were joined."""
        self._known: dict[str, Notes] = {}
        """By stage: the notes that this process has read or committed."""

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """See `Database`."""
        if not self._turn.acquire(timeout=WAIT_S):
            raise Busy(f"{self._location}: another call has been writing for {WAIT_S:g} s", after=1)
        try:
            with self._faults(self._delta.exceptions.DeltaError):
                self._read()
                transaction = DeltaTransaction(self, self._schema())
            yield transaction
            with self._faults():
                transaction.commit()
            if self._commits >= COMPACT_AFTER:
                self._compact()
        finally:
            self._turn.release()

    def close(self) -> None:
        """See `Database`; nothing stays open, and the table is read anew."""
        with self._turn:
            self._table = None
            self._known.clear()

    def written(self, stage: str) -> Notes:
        """Return what holds for a stage, as of the table that was read."""
        with self._faults():
            version = 0
            if self._table is not None:
                version = self._table.transaction_version(_identifier(stage)) or 0
            known = self._known.get(stage)
            if known is None or known.version != version:
                known = self.notes.read(stage, version)
                self.notes.tidy(stage, version)
                self._known[stage] = known
            return known

    def add(self, rows: pa.Table, stage: str, notes: Notes) -> None:
        """Commit rows together with the notes of their records."""
        before = self._known.get(stage)
        self.notes.write(stage, notes)
        self._commit(rows, self._delta.Transaction(_identifier(stage), notes.version))
        self._known[stage] = notes
        self._commits += 1
        if before is not None and before.version:
            self.notes.remove(stage, before.version)

    def no_rows(self) -> pa.Table:
        """Return an empty batch, for a commit that changes only the deduplication records."""
        assert self._table is not None
        return self.arrow.schema(self._table.schema().to_arrow()).empty_table()

    def _schema(self) -> list[pa.Field]:
        """Return the columns that are known; the table's own come last, and hold."""
        given = [] if self._given is None else list(self._given)
        if self._table is None:
            return given
        return [*given, *self.arrow.schema(self._table.schema().to_arrow())]

    def _commit(self, rows: pa.Table, number: deltalake.Transaction) -> None:
        properties = self._delta.CommitProperties(app_transactions=[number])
        if self._table is None:
            try:
                self._delta.write_deltalake(
                    self._location,
                    rows,
                    mode="error",
                    partition_by=self._partition_by or None,
                    storage_options=self._options,
                    commit_properties=properties,
                )
            except self._delta.exceptions.DeltaError as error:
                if not self._delta.DeltaTable.is_deltatable(self._location, self._options):
                    raise
                raise Busy(f"{self._location}: others have made the table", after=0.1) from error
        else:
            self._delta.write_deltalake(
                self._table, rows, mode="append", schema_mode="merge", commit_properties=properties
            )

    def _compact(self) -> None:
        """Join small objects to large ones. Who reads the old ones still finds them."""
        self._commits = 0
        try:
            with self._faults(self._delta.exceptions.DeltaError):
                self._read()
                if self._table is not None:
                    self._table.optimize.compact(target_size=COMPACT_BYTES)
        except Busy as error:
            _log.info("compacted later: %s", error)
        self._table = None  # one that is opened anew is quicker than one that has followed for long

    def _read(self) -> None:
        """Come to the newest version of the table."""
        if self._table is not None:
            self._table.update_incremental()
            return
        try:
            self._table = self._delta.DeltaTable(self._location, storage_options=self._options)
        except self._delta.exceptions.TableNotFoundError:
            return

    @contextmanager
    def _faults(self, *more: type[Exception]) -> Iterator[None]:
        """Have records wait while the store is away, or another process has written.

        What else Delta has against rows is theirs: one breaks a rule of the table, for instance.
        """
        away: tuple[type[Exception], ...] = (*self.notes.faults, *more)
        try:
            yield
        except self._delta.exceptions.CommitFailedError as error:
            self._table = None
            raise Busy(f"{self._location}: {error}", after=0.1) from error
        except away as error:
            self._table = None
            raise Busy(f"{self._location}: {error}", after=1) from error


class DeltaTransaction(Transaction):
    """See `Transaction`."""

    connection: Rows

    def __init__(self, database: DeltaDatabase, columns: Iterable[pa.Field]) -> None:
        self.connection = Rows(database.arrow, columns)
        self._database = database
        self._written: dict[str, Notes] = {}
        """By stage, as of the beginning; to ask the table's log takes milliseconds."""
        self._changed: dict[str, Notes] = {}
        self._frees_space = False

    @contextmanager
    def part(self) -> Iterator[None]:
        """See `Transaction`."""
        with self.connection.part():
            yield

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """See `Transaction`."""
        return runs_within(self._notes(stage).runs, within)

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        self._changed[stage] = self._notes(stage).changed(changes)
        self._frees_space = changes.frees_space

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """See `Transaction`; the commit fails if others have written."""

    def commit(self) -> None:
        """Add the rows. Records without rows need no deduplication record."""
        rows = self.connection.whole()
        if rows is None and self._frees_space:
            rows = self._database.no_rows()
        if rows is not None:
            ((stage, notes),) = self._changed.items()
            self._database.add(rows, stage, notes)

    def _notes(self, stage: str) -> Notes:
        if stage not in self._written:
            self._written[stage] = self._database.written(stage)
        return self._written[stage]


def _identifier(stage: str) -> str:
    """Return by which name the table's log knows a stage."""
    return f"conveyor {stage}"

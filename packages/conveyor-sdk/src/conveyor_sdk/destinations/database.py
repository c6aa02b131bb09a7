"""The interfaces that a transactional destination implements.

A transaction commits the handler's rows together with the IDs of its records. The IDs are stored as
runs (`written_runs.py`) in the table `conveyor_written`, and the outputs of transforms in
`conveyor_outputs` (`stored_outputs.py`). `written_records.py` has the deduplication rules.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from datetime import timedelta
from typing import Any

from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.destinations.deduplication.stored_outputs import (
    Pack,
    beyond,
    packed,
    searches,
    unpacked,
)
from conveyor_sdk.destinations.deduplication.written_runs import REACH, Changes, Run
from conveyor_sdk.destinations.server_trouble import ServerTrouble
from conveyor_sdk.state.backends.state_table import Place
from conveyor_sdk.state.backends.transaction_states import TransactionStates

TABLE = "conveyor_written"
ANSWERS = "conveyor_outputs"
DECISIONS = "conveyor_decisions"
CREATE_DECISIONS = (
    f"CREATE TABLE IF NOT EXISTS {DECISIONS}"
    " (target TEXT PRIMARY KEY, prefix TEXT NOT NULL, decided TEXT NOT NULL)"
)
_AREAS_AT_ONCE = 256
"""The maximum number of ranges in one query."""


class Transaction(ABC):
    """One transaction of a stage in a destination. It is used by a single thread.

    Attributes:
        connection: The object that the handler receives as `db`.
    """

    connection: Any
    is_alone = False
    """Whether the transaction excludes all other writers, or cannot commit after one of them."""
    history_max = 1_000
    """The maximum number of runs that one source partition retains for redrives. The default suits
    a destination that rewrites all runs with each commit.
    """

    @abstractmethod
    def part(self) -> AbstractContextManager[object]:
        """Return a context manager that acts as a savepoint: an exception rolls back its writes."""

    def trouble(self, error: BaseException) -> ServerTrouble | None:
        """Return the database failure that caused an error in the current `part`, if any."""
        return None

    @abstractmethod
    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """Return the stored runs of record IDs that begin in a range, in order."""

    def recorded_in(self, stage: str, areas: Sequence[Run]) -> Sequence[Run]:
        """Return the runs that begin in several ranges, in order."""
        return sorted(run for area in areas for run in self.recorded(stage, area))

    def touching(self, stage: str, areas: Sequence[Run]) -> Sequence[Run]:
        """Return the runs that overlap or touch any of several ranges, in order."""
        return sorted(
            {
                run
                for first, end in areas
                for run in self.recorded(stage, Run(max(0, first - 2 * REACH), end + 1))
                if run.next >= first
            }
        )

    @abstractmethod
    def record(self, stage: str, changes: Changes) -> None:
        """Apply changes to the stored runs of a stage."""

    @abstractmethod
    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """Lock these record IDs until the transaction ends, before the final duplicate check.

        Raises:
            Busy: The database rolled the transaction back.
        """

    def settle_with_marks(self, stage: str, written: Sequence[int], marks: Sequence[int]) -> None:
        """Like `settle`, for written records and for commit marks, which change nearby runs."""
        self.settle(stage, written if self.is_alone else [*written, *marks])


class AnswerTransaction(Transaction):
    """A transaction that also stores the outputs of transforms."""

    @abstractmethod
    def answers(self, stage: str, lineages: Sequence[int], start: int = 0) -> Mapping[int, bytes]:
        """Return the stored outputs of these records, searching the packs from `start` on."""

    @abstractmethod
    def keep(self, stage: str, answers: Mapping[int, bytes]) -> None:
        """Store outputs by the ID of their input record."""

    @abstractmethod
    def forget(self, stage: str, *areas: Run) -> None:
        """Delete the stored outputs in disjoint ranges, from the packs that begin there."""


class SqlTransaction(AnswerTransaction):
    """A transaction in a SQL database, which can also store `conveyor_sdk.state`."""

    history_max = 100_000

    @abstractmethod
    def execute(self, statement: str, values: Sequence[object]) -> Sequence[Sequence[Any]]:
        """Run a statement with `?` placeholders and return its rows."""

    @abstractmethod
    def execute_each(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """Run a statement that returns no rows, once for each row of values."""

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """See `Transaction`."""
        found = self.touching(stage, [within])
        return [run for run in found if within.first <= run.first < within.next]

    def touching(self, stage: str, areas: Sequence[Run]) -> Sequence[Run]:
        """See `Transaction`; each range costs two index lookups, however many runs precede it."""
        rows = self._for_areas(
            areas,
            f"SELECT first, next FROM areas CROSS JOIN {TABLE}"  # noqa: S608
            " WHERE stage = ? AND next >= start AND first <= beyond AND first >= coalesce(("
            f"  SELECT earlier.first FROM {TABLE} AS earlier"
            "   WHERE earlier.stage = ? AND earlier.first < start"
            "   ORDER BY earlier.first DESC LIMIT 1), start)",
            stage,
            stage,
        )
        return sorted(set(stored_runs(rows)))

    def answers(self, stage: str, lineages: Sequence[int], start: int = 0) -> Mapping[int, bytes]:
        """See `AnswerTransaction`."""
        found: dict[int, bytes] = {}
        for first, following, lowest in searches(lineages):
            for pack_first, data in self.execute(
                f"SELECT first, answers FROM {ANSWERS}"  # noqa: S608
                " WHERE stage = ? AND first >= ? AND first < ? AND last >= ?",
                (stage, key(max(first, start)), key(following), key(lowest)),
            ):
                found.update(unpacked(int.from_bytes(pack_first, "big"), data))
        return {lineage: found[lineage] for lineage in lineages if lineage in found}

    def keep(self, stage: str, answers: Mapping[int, bytes]) -> None:
        """See `AnswerTransaction`."""
        self._write_packs(stage, packed(answers))

    def forget(self, stage: str, *areas: Run) -> None:
        """See `AnswerTransaction`; the rest of a pack that reaches beyond a range is rewritten."""
        rows = self._for_areas(
            areas,
            "SELECT start, beyond, first, last, CASE WHEN last >= beyond THEN answers END"  # noqa: S608
            f" FROM areas CROSS JOIN {ANSWERS}"
            " WHERE stage = ? AND first >= start AND first < beyond",
            stage,
        )
        self.execute_each(
            f"DELETE FROM {ANSWERS} WHERE stage = ? AND first = ?",  # noqa: S608
            [(stage, first) for _, _, first, _, _ in rows],
        )
        rest: list[Pack] = []
        for *bounds, data in rows:
            if data is not None:
                start, end, first, last = map(int.from_bytes, bounds)
                rest += beyond(Pack(first, last, data), Run(start, end))
        self._write_packs(stage, rest)

    def _for_areas(self, areas: Sequence[Run], query: str, *values: object) -> list[Sequence[Any]]:
        """Run a query over a table `areas (start, beyond)` of these ranges."""
        rows: list[Sequence[Any]] = []
        for first in range(0, len(areas), _AREAS_AT_ONCE):
            some = areas[first : first + _AREAS_AT_ONCE]
            places = ", ".join(["(?, ?)"] * len(some))
            bounds = [key(bound) for area in some for bound in area]
            statement = f"WITH areas (start, beyond) AS (VALUES {places}) {query}"
            rows += self.execute(statement, (*bounds, *values))
        return rows

    def _write_packs(self, stage: str, packs: Sequence[Pack]) -> None:
        self.execute_each(
            f"INSERT INTO {ANSWERS} VALUES (?, ?, ?, ?)",  # noqa: S608
            [(stage, key(pack.first), key(pack.last), pack.data) for pack in packs],
        )

    @abstractmethod
    def take_state(self, stage: str) -> None:
        """Lock a stage's state until the transaction ends, creating its table if needed.

        Raises:
            Busy: The database rolled the transaction back.
        """

    def create_decisions(self) -> None:
        """Create the table of two-phase commit decisions if it is missing."""
        self.execute(CREATE_DECISIONS, ())

    def fence_calls(self, stage: str) -> None:
        """Lock the state, and prevent calls that have already read it from committing later.

        If calls always hold the state lock, taking that lock is sufficient.
        """
        self.take_state(stage)

    def read_state(self, statement: str, values: Sequence[object]) -> Sequence[Sequence[Any]]:
        """Like `execute`, but the table may lack the latest changes; see `settle_state`."""
        return self.execute(statement, values)

    def settle_state(self) -> None:
        """Write all pending and future state changes to the table, so that SQL sees them."""

    def states_of(self, place: Place) -> TransactionStates | None:
        """Return the cached view of a state, or None if the table is accessed directly."""
        return None

    def note_changes(self) -> bool:
        """Enable tracking of state changes (`change_tracking.py`); return whether it is
        supported.
        """
        return False


class Database(ABC):
    """Base class of all transactional destinations. An instance is shared by all threads."""

    keeps_answers = True
    """Whether the destination can store the outputs of transforms, and so can serve a transform."""
    prepared_timeout: timedelta | None = None
    """How long the destination keeps prepared rows before it aborts them. None means no limit."""

    @abstractmethod
    def transaction(self) -> AbstractContextManager[Transaction]:
        """Return a context manager that commits on success and rolls back on an exception.

        Raises:
            Busy: The database is unavailable or locked by other writers. Nothing was written,
                unless the connection was lost during the commit.
        """

    @abstractmethod
    def close(self) -> None:
        """Close idle connections. The next transaction reconnects."""

    def abandon(self) -> None:
        """Discard everything that is not committed, as if the process had been killed.

        `conveyor_sdk.testing` calls this while no transaction is open.
        """
        self.close()

    def named_by(self) -> Database | None:
        """Return the database that stores this destination's deduplication records and name.

        If None, the destination has no name, and routers assume that all instances share it.
        """
        return None

    def allow_calls_of(self, timeout_s: float) -> None:  # noqa: B027 - optional hook
        """Keep the database from aborting the transactions of a stage with this timeout."""

    def blocked(self, at_least_s: float) -> str | None:
        """Describe an operation that has waited for the database at least this long, if any.

        This is called on the event loop, so it must not block.
        """
        return None

    def flush(self) -> None:  # noqa: B027 - optional hook
        """Write all committed changes to their tables, so that other clients can read them."""


def key(lineage: int) -> bytes:
    """Encode a record ID for storage, as bytes that sort in numeric order."""
    return lineage.to_bytes(LINEAGE_BYTES, "big")


def stored_runs(rows: Iterable[Sequence[Any]]) -> list[Run]:
    """Decode runs from database rows."""
    return [Run(int.from_bytes(first, "big"), int.from_bytes(last, "big")) for first, last in rows]

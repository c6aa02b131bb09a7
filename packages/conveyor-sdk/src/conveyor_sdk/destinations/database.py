"""Transactions that commit a handler's rows together with the IDs of its records.

The IDs are stored as runs (`written_runs`) in the table `conveyor_written`, beside the handler's
tables, and the outputs of transforms in `conveyor_outputs` (`kept_answers`). `deduplication` has
the rules; this module has what a destination must provide for them.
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
"""Ranges in one query."""


class Transaction(ABC):
    """One transaction of a stage. It is used within one thread.

    Attributes:
        connection: What the handler is given, by the database's own client library.
    """

    connection: Any
    is_alone = False
    """Whether nobody else can write until it ends."""
    history_max = 1_000
    """Runs that one source partition retains for redrives; see `partition_history`. The default
    suits a destination that rewrites all runs with each commit."""

    @abstractmethod
    def part(self) -> AbstractContextManager[object]:
        """Enclose a part of the transaction; what raises there has written nothing."""

    def trouble(self, error: BaseException) -> ServerTrouble | None:
        """Return the database's own failure behind an error in the current `part`, if any."""
        return None

    @abstractmethod
    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """Return the runs that begin in a range, in order."""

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
        """Change the recorded runs of a stage."""

    @abstractmethod
    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """Keep others from recording these lineages until the end; called before the last look.

        Raises:
            Busy: The database has taken the transaction back.
        """

    def settle_with_marks(self, stage: str, written: Sequence[int], marks: Sequence[int]) -> None:
        """Do the same for records that are written, and for marks: they change runs near them."""
        self.settle(stage, written if self.is_alone else [*written, *marks])


class AnswerTransaction(Transaction):
    """One that also keeps what transforms have made of records."""

    @abstractmethod
    def answers(self, stage: str, lineages: Sequence[int], start: int = 0) -> Mapping[int, bytes]:
        """Return the answers that are kept for some of these records, in packs from `start` on."""

    @abstractmethod
    def keep(self, stage: str, answers: Mapping[int, bytes]) -> None:
        """Keep answers by the lineage of their record."""

    @abstractmethod
    def forget(self, stage: str, *areas: Run) -> None:
        """Delete the answers in some disjoint ranges, of the packs that begin there."""


class SqlTransaction(AnswerTransaction):
    """One that keeps a state, too (`conveyor_sdk.state`)."""

    history_max = 100_000

    @abstractmethod
    def execute(self, statement: str, values: Sequence[object]) -> Sequence[Sequence[Any]]:
        """Run a statement with `?` for its values; return the rows that it gives."""

    @abstractmethod
    def execute_each(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """Run a statement that gives no rows once for each row of values."""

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
        """Have the state of a stage to oneself until the end, in a table that is there.

        Raises:
            Busy: The database has taken the transaction back.
        """

    def create_decisions(self) -> None:
        """Create the table of two-phase commit decisions if it is missing."""
        self.execute(CREATE_DECISIONS, ())

    def fence_calls(self, stage: str) -> None:
        """Take the state, and let no call that has begun with it commit after this transaction.

        Where calls have the state to themselves all the time, to take it is enough.
        """
        self.take_state(stage)

    def read_state(self, statement: str, values: Sequence[object]) -> Sequence[Sequence[Any]]:
        """Do as `execute` in a table that may lack the latest changes; see `settle_state`."""
        return self.execute(statement, values)

    def settle_state(self) -> None:
        """Have all changes in the table from now on, so that SQL finds them."""

    def states_of(self, place: Place) -> TransactionStates | None:
        """Return by what a state is known and changed; None: by the table alone."""
        return None

    def note_changes(self) -> bool:
        """Have all changes of states noted from now on (`noted_changes`), if it can be done."""
        return False


class Database(ABC):
    """Where handlers write. One is shared by all threads of the process."""

    keeps_answers = True
    """Whether transforms can have it: its transactions are `AnswerTransaction`."""
    prepared_timeout: timedelta | None = None
    """After so long it gives up rows that are prepared and not committed; None: never."""

    @abstractmethod
    def transaction(self) -> AbstractContextManager[Transaction]:
        """Enclose a transaction: it is committed at the end, or taken back if anything is raised.

        Raises:
            Busy: The database cannot be reached, or others keep it from writing. Nothing was
                written, or the connection was lost at the commit.
        """

    @abstractmethod
    def close(self) -> None:
        """Close the connections that nobody uses; the next transaction opens one."""

    def abandon(self) -> None:
        """Know nothing but what is committed, as the process after one that was killed.

        For tests (`conveyor_sdk.testing`), while no transaction is open.
        """
        self.close()

    def named_by(self) -> Database | None:
        """Return the database that has its notes, and so its name (`database_name`).

        None: it has no name, and routers take every instance to have the same.
        """
        return None

    def allow_calls_of(self, timeout_s: float) -> None:  # noqa: B027 - few limit a transaction
        """Keep the database from aborting the transactions of a stage with this timeout."""

    def blocked(self, at_least_s: float) -> str | None:
        """Describe an operation that has been waiting for the database that long, if there is one.

        It is called on the event loop, so it must not block; see `blocked_calls`.
        """
        return None

    def flush(self) -> None:  # noqa: B027 - most have it there at once
        """Have everything that is committed in its table, for those who read it by other means."""


def key(lineage: int) -> bytes:
    """Return a lineage as it is stored: bytes that databases put in the order of the numbers."""
    return lineage.to_bytes(LINEAGE_BYTES, "big")


def stored_runs(rows: Iterable[Sequence[Any]]) -> list[Run]:
    """Return runs from their columns."""
    return [Run(int.from_bytes(first, "big"), int.from_bytes(last, "big")) for first, last in rows]

"""Transactions in which a handler's rows and the note of its records stand or fall together.

What for: after a failure a record may be delivered again, though its row is written. The handler
cannot tell by its tables, least of all where it adds up numbers. So each transaction also notes the
lineages of its records, in the table `conveyor_written` beside the handler's own tables, and what
stands there is not given to the handler again. That holds whoever is killed at whatever moment, and
for two processes that both believe to be the only one.

What a transform has made of a record is needed again when the record comes again. It stands in
`conveyor_outputs` until the record has ended in the whole pipeline (`kept_answers`).

Rules kept: the note is read before the handler runs, and again before the commit, since others may
have written meanwhile. The table has a few rows for each source partition (`written_runs`).
"""

from __future__ import annotations

import struct
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from datetime import timedelta
from itertools import compress
from typing import Any

from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.databases.kept_answers import Pack, beyond, packed, searches, unpacked
from conveyor_sdk.databases.state_table import Place
from conveyor_sdk.databases.transaction_states import TransactionStates
from conveyor_sdk.databases.written_runs import (
    REACH,
    Changes,
    Run,
    below,
    merged,
    neighbourhoods,
    runs_of,
    unwritten,
)
from conveyor_sdk.errors import Busy

TABLE = "conveyor_written"
ANSWERS = "conveyor_outputs"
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

    @abstractmethod
    def part(self) -> AbstractContextManager[object]:
        """Enclose a part of the transaction; what raises there has written nothing."""

    @abstractmethod
    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """Return the runs that begin in a range, in order."""

    def recorded_in(self, stage: str, areas: Sequence[Run]) -> Sequence[Run]:
        """Return the runs that begin in several ranges, in order."""
        return sorted(run for area in areas for run in self.recorded(stage, area))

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
    def answers(self, stage: str, lineages: Sequence[int]) -> Mapping[int, bytes]:
        """Return the answers that are kept for some of these records."""

    @abstractmethod
    def keep(self, stage: str, answers: Mapping[int, bytes]) -> None:
        """Keep answers by the lineage of their record."""

    @abstractmethod
    def forget(self, stage: str, within: Run) -> None:
        """Forget the answers in a range."""


class SqlTransaction(AnswerTransaction):
    """One that keeps a state, too (`conveyor_sdk.state`)."""

    @abstractmethod
    def execute(self, statement: str, values: Sequence[object]) -> Sequence[Sequence[Any]]:
        """Run a statement with `?` for its values; return the rows that it gives."""

    @abstractmethod
    def execute_each(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """Run a statement that gives no rows once for each row of values."""

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """See `Transaction`."""
        return self.recorded_in(stage, [within])

    def recorded_in(self, stage: str, areas: Sequence[Run]) -> Sequence[Run]:
        """See `Transaction`; the outputs of one record are each in a range of their own."""
        found: list[Run] = []
        for first in range(0, len(areas), _AREAS_AT_ONCE):
            some = areas[first : first + _AREAS_AT_ONCE]
            places = ", ".join(["(?, ?)"] * len(some))
            bounds = [key(bound) for area in some for bound in area]
            found += stored_runs(
                self.execute(
                    f"WITH areas (start, beyond) AS (VALUES {places})"  # noqa: S608
                    f" SELECT first, next FROM areas CROSS JOIN {TABLE}"
                    " WHERE stage = ? AND first >= start AND first < beyond",
                    (*bounds, stage),
                )
            )
        return sorted(found)

    def answers(self, stage: str, lineages: Sequence[int]) -> Mapping[int, bytes]:
        """See `AnswerTransaction`."""
        found: dict[int, bytes] = {}
        for first, following, lowest in searches(lineages):
            for start, data in self.execute(
                f"SELECT first, answers FROM {ANSWERS}"  # noqa: S608
                " WHERE stage = ? AND first >= ? AND first < ? AND last >= ?",
                (stage, key(first), key(following), key(lowest)),
            ):
                found.update(unpacked(int.from_bytes(start, "big"), data))
        return {lineage: found[lineage] for lineage in lineages if lineage in found}

    def keep(self, stage: str, answers: Mapping[int, bytes]) -> None:
        """See `AnswerTransaction`."""
        self._write_packs(stage, packed(answers))

    def forget(self, stage: str, within: Run) -> None:
        """See `AnswerTransaction`; a pack of which some answers are needed is made anew."""
        begins = f"FROM {ANSWERS} WHERE stage = ? AND first >= ? AND first < ?"
        place = stage, key(within.first), key(within.next)
        partly = self.execute(
            f"SELECT first, last, answers {begins} AND last >= ?", (*place, place[-1])
        )
        self.execute(f"DELETE {begins}", place)
        for first, last, data in partly:
            pack = Pack(int.from_bytes(first, "big"), int.from_bytes(last, "big"), data)
            self._write_packs(stage, beyond(pack, within))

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

    def flush(self) -> None:  # noqa: B027 - most have it there at once
        """Have everything that is committed in its table, for those who read it by other means."""


class WrittenRecords:
    """The account of one call: which of its records are written already, and which are now.

    Args:
        transaction: The call's.
        stage: With its pipeline.
        lineage: 16 bytes for each record of the call.
        ended: 16 bytes for each mark; see `written_runs`.
    """

    def __init__(self, transaction: Transaction, stage: str, lineage: bytes, ended: bytes) -> None:
        self._transaction = transaction
        self._stage = stage
        self._lineages = _numbers(lineage)
        self._marks = _numbers(ended)
        lineages = self._lineages
        outer = (lineages[0], lineages[-1]) if isinstance(lineages, range) else lineages
        self._ranges = tuple(neighbourhoods([*outer, *self._marks]))
        self._known: Sequence[Run] | None = None

    def unwritten(self) -> Sequence[int]:
        """Return the places of the records that nobody has written."""
        return unwritten(self._recorded(), self._lineages)

    def note(self, places: Sequence[int]) -> None:
        """Note that the records at `places` are written; the last thing in a transaction.

        Raises:
            Busy: Somebody else has written some of them meanwhile: take all of it back.
        """
        written = self._at(places)
        self._transaction.settle_with_marks(self._stage, written, self._marks)
        recorded = self._recorded()
        if len(unwritten(recorded, written)) < len(written):
            raise Busy("another process has written some of these records", after=0)
        self._transaction.record(
            self._stage, merged(recorded, [*runs_of(written), *below(self._marks)])
        )

    def _at(self, places: Sequence[int]) -> Sequence[int]:
        """Return the lineages at some places, which are in order."""
        if len(places) == len(self._lineages):
            return self._lineages
        return [self._lineages[place] for place in places]

    def _recorded(self) -> Sequence[Run]:
        if self._known is None or not self._transaction.is_alone:
            self._known = self._transaction.recorded_in(self._stage, self._ranges)
        return self._known


class HandledRecords(WrittenRecords):
    """The same for a transform, with what it has made of records."""

    _transaction: AnswerTransaction

    def __init__(
        self, transaction: AnswerTransaction, stage: str, lineage: bytes, ended: bytes
    ) -> None:
        super().__init__(transaction, stage, lineage, ended)

    def answers(self) -> dict[int, bytes]:
        """Return the answers to the records that were handled, by place.

        An empty one stands for a record that has ended in the whole pipeline: nothing more is to
        come of it. Or it is of one that is `repeated`, and has no answer yet.
        """
        unwritten_ones = self.unwritten()
        if len(unwritten_ones) == len(self._lineages):
            return {}
        fresh = set(unwritten_ones)
        handled = [place for place in range(len(self._lineages)) if place not in fresh]
        known = self._transaction.answers(self._stage, [self._lineages[place] for place in handled])
        return {place: known.get(self._lineages[place], b"") for place in handled}

    def repeated(self) -> dict[int, int]:
        """Return the places of records that the call has had before, each with the first place.

        A sender that was replaced and its successor may both have sent one.
        """
        firsts: dict[int, int] = {}
        found = [firsts.setdefault(one, place) for place, one in enumerate(self._lineages)]
        return {place: first for place, first in enumerate(found) if first != place}

    def note_answers(self, answers: Mapping[int, bytes]) -> None:
        """Note what was made of the records at these places; as `note`.

        An empty answer needs no row: `answers` finds it all the same.
        """
        places = sorted(answers)
        self._note_answers(places, [answers[place] for place in places])

    def note_all_answers(self, answers: Sequence[bytes]) -> None:
        """Do the same with an answer for each record."""
        self._note_answers(range(len(answers)), answers)

    def _note_answers(self, places: Sequence[int], answers: Sequence[bytes]) -> None:
        self.note(places)
        kept = dict(compress(zip(self._at(places), answers, strict=True), answers))
        self._transaction.keep(self._stage, kept)
        for ended in below(self._marks):
            self._transaction.forget(self._stage, ended)


def has_handled(transaction: Transaction, stage: str, lineages: Iterable[bytes]) -> bool:
    """Whether a stage has a note of any record that is not before one of these lineages.

    Args:
        transaction: To read in.
        stage: With its pipeline.
        lineages: Of the next records of source partitions, each by a way that leads to the stage.
    """
    for lineage in lineages:
        number = int.from_bytes(lineage, "big")
        near = Run(max(0, number - 2 * REACH), number + REACH)
        if any(run.next > number for run in transaction.recorded(stage, near)):
            return True
    return False


def _numbers(lineages: bytes) -> Sequence[int]:
    """Return lineages as numbers; as a `range` if they are neighbours, as those of most calls."""
    count = len(lineages) // LINEAGE_BYTES
    if count:
        halves = struct.unpack_from(f">{2 * count}Q", lineages)
        high, low = halves[:2]
        if halves[1::2] == tuple(range(low, low + count)) and halves[::2].count(high) == count:
            return range(high << 64 | low, (high << 64 | low) + count)
    return [
        int.from_bytes(lineages[start : start + LINEAGE_BYTES], "big")
        for start in range(0, len(lineages), LINEAGE_BYTES)
    ]


def key(lineage: int) -> bytes:
    """Return a lineage as it is stored: bytes that databases put in the order of the numbers."""
    return lineage.to_bytes(LINEAGE_BYTES, "big")


def stored_runs(rows: Iterable[Sequence[Any]]) -> list[Run]:
    """Return runs from their columns."""
    return [Run(int.from_bytes(first, "big"), int.from_bytes(last, "big")) for first, last in rows]

"""What has changed in a stage's state since a moment, so that a checkpoint reads nothing else.

Whoever takes a checkpoint names its moment by a *mark*, and with the next one asks for the changes
since then. Several places may have checkpoints of one stage: each goes on from its own mark. From
the first mark on, the database notes what changes (`databases.noted_changes`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.state.backends.change_tracking import CHANGES, MARKS
from conveyor_sdk.state.backends.state_table import SEEKS, STATE

MARKS_MAX = 16
"""Of a stage: for a further one, the oldest that nobody asks for is forgotten."""


class Change(NamedTuple):
    """An entry that has changed; see `entries`. Without a value there is none any more."""

    name: str
    key: str
    start: int
    until: int | None
    value: str | None


class UnknownMoment(Exception):  # noqa: N818 - says what is the matter
    """Changes since a moment were asked for, and they are not known any more."""


def mark(
    transaction: SqlTransaction,
    stage: str,
    new: str,
    known: Sequence[str],
    *,
    at_rest: bool = True,
) -> str | None:
    """Name the present moment.

    Args:
        transaction: That has nothing else to do.
        stage: With its pipeline.
        new: The name, which no other moment has.
        known: Names of former moments, the one that is liked best first.
        at_rest: Nothing changes until all is read that is to be read of this moment.

    Returns:
        The first of those since which all changes are known; empty: none is. None: this database
        cannot note changes, so nobody needs to ask again.
    """
    transaction.take_state(stage)
    if not transaction.note_changes():
        return None
    if at_rest:
        transaction.settle_state()  # else changes come into the table later, and are noted then
    numbers = _numbers(transaction, stage)
    since = next((one for one in known if one in numbers), "")
    others = sorted(number for one, number in numbers.items() if one != since)
    _forget_marks(transaction, stage, others[: max(0, len(numbers) + 1 - MARKS_MAX)])
    number = max(numbers.values(), default=0) + 1
    row = stage, number, number if at_rest else 0, new
    transaction.execute(f"INSERT INTO {MARKS} VALUES (?, ?, ?, ?)", row)  # noqa: S608
    return since


def forget(transaction: SqlTransaction, stage: str, old: Sequence[str]) -> None:
    """Forget moments, and the changes that nobody can ask for any more.

    The latest one stays while there are others: numbers are used once.
    """
    transaction.take_state(stage)
    if not transaction.note_changes():
        return
    numbers = _numbers(transaction, stage)
    if numbers.keys() <= set(old):
        begin_anew(transaction, stage)
        return
    latest = max(numbers.values())
    _forget_marks(
        transaction, stage, [numbers[one] for one in old if numbers.get(one, latest) < latest]
    )
    transaction.execute(
        f"DELETE FROM {CHANGES} WHERE stage = ?"  # noqa: S608
        f" AND changed < (SELECT min(number) FROM {MARKS} WHERE stage = ?)",
        (stage, stage),
    )


def latest(transaction: SqlTransaction, stage: str) -> str:
    """Return the latest moment of a stage that has any."""
    numbers = _numbers(transaction, stage)
    return max(numbers, key=numbers.__getitem__)


def repeat(transaction: SqlTransaction, stage: str, moment: str) -> None:
    """Have a moment be the present one: the state is once more as it was then."""
    latest = max(_numbers(transaction, stage).values()) + 1
    transaction.execute(
        f"UPDATE {MARKS} SET number = ?, made = ? WHERE stage = ? AND mark = ?",  # noqa: S608
        (latest, latest, stage, moment),
    )


def begin_anew(transaction: SqlTransaction, stage: str) -> None:
    """Forget all moments of a stage, as before another state takes the place of its own."""
    if transaction.note_changes():
        for table in (MARKS, CHANGES):
            transaction.execute(f"DELETE FROM {table} WHERE stage = ?", (stage,))  # noqa: S608


def read(
    transaction: SqlTransaction, stage: str, since: str, after: Sequence[object], most: int
) -> Sequence[Change]:
    """Return what has changed since a moment, in order; none: that was all.

    What has changed since the latest moment may be missing.

    Args:
        transaction: To read in.
        stage: With its pipeline.
        since: The moment.
        after: Name, key and start of an entry: return what comes behind it; empty: begin.
        most: So many at a time.

    Raises:
        UnknownMoment: They are not known.
    """
    transaction.take_state(stage)
    number = _number(transaction, stage, since)
    this = "stage = c.stage AND name = c.name AND key = c.key AND start = c.start"
    found = transaction.read_state(
        "SELECT c.name, c.key, c.start,"  # noqa: S608
        f" (SELECT until FROM {STATE} WHERE {this}), (SELECT value FROM {STATE} WHERE {this})"
        f" FROM {CHANGES} c WHERE c.stage = ? AND c.changed >= ? AND c.name != '{SEEKS}'"
        f" {'AND (c.name, c.key, c.start) > (?, ?, ?)' if after else ''}"
        " ORDER BY c.name, c.key, c.start LIMIT ?",
        (stage, number, *after, most),
    )
    return [Change(*row) for row in found]


def condition(transaction: SqlTransaction, stage: str, since: str) -> tuple[str, Sequence[object]]:
    """Return SQL that holds for the entries that have changed since a moment, and its values.

    Raises:
        UnknownMoment: They are not known.
    """
    return (
        f"(name, key, start) IN (SELECT name, key, start FROM {CHANGES}"  # noqa: S608
        " WHERE stage = ? AND changed >= ?)",
        (stage, _number(transaction, stage, since)),
    )


def _number(transaction: SqlTransaction, stage: str, moment: str) -> int:
    number = _numbers(transaction, stage).get(moment)
    if number is None:
        raise UnknownMoment(f"changes since the checkpoint {moment} are not known: read all")
    return number


def _numbers(transaction: SqlTransaction, stage: str) -> dict[str, int]:
    """Return the number of each moment."""
    found = transaction.execute(f"SELECT mark, number FROM {MARKS} WHERE stage = ?", (stage,))  # noqa: S608
    return {str(mark): int(number) for mark, number in found}


def _forget_marks(transaction: SqlTransaction, stage: str, numbers: Sequence[int]) -> None:
    transaction.execute_each(
        f"DELETE FROM {MARKS} WHERE stage = ? AND number = ?",  # noqa: S608
        [(stage, one) for one in numbers],
    )

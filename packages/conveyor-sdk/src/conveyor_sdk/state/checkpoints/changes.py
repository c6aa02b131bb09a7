"""The changes to a stage's state since a mark, for incremental checkpoints.

Each checkpoint names its point in time with a *mark*, and the next checkpoint requests the changes
since that mark. Several checkpoint locations can follow one stage, each from its own mark. The
database tracks changes from the first mark on (`backends/change_tracking.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.state.backends.change_tracking import CHANGES, MARKS
from conveyor_sdk.state.backends.state_table import SEEKS, STATE

MARKS_MAX = 16
"""The maximum number of marks per stage. A new mark evicts the oldest one that was not
requested.
"""


class Change(NamedTuple):
    """A changed entry. A `value` of None means that the entry was deleted."""

    name: str
    key: str
    start: int
    until: int | None
    value: str | None


class UnknownMoment(Exception):  # noqa: N818 - internal signal
    """The changes since the requested mark are no longer known."""


def mark(
    transaction: SqlTransaction,
    stage: str,
    new: str,
    known: Sequence[str],
    *,
    at_rest: bool = True,
) -> str | None:
    """Create a mark for the present state.

    Args:
        transaction: A transaction that is used for nothing else.
        stage: The stage's name, qualified by its pipeline.
        new: A unique name for the mark.
        known: The names of earlier marks, in order of preference.
        at_rest: Whether the state stays unchanged until the caller has finished reading it.

    Returns:
        The first mark in `known` since which all changes are known, or an empty string if there is
            none. None if this database cannot track changes at all.
    """
    transaction.take_state(stage)
    if not transaction.note_changes():
        return None
    if at_rest:
        # Otherwise logged changes would reach the table later and be tracked as new.
        transaction.settle_state()
    numbers = _numbers(transaction, stage)
    since = next((one for one in known if one in numbers), "")
    others = sorted(number for one, number in numbers.items() if one != since)
    _forget_marks(transaction, stage, others[: max(0, len(numbers) + 1 - MARKS_MAX)])
    number = max(numbers.values(), default=0) + 1
    row = stage, number, number if at_rest else 0, new
    transaction.execute(f"INSERT INTO {MARKS} VALUES (?, ?, ?, ?)", row)  # noqa: S608
    return since


def forget(transaction: SqlTransaction, stage: str, old: Sequence[str]) -> None:
    """Delete marks, and the tracked changes that no remaining mark needs.

    The latest mark stays while others exist, so that its number is not reused.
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
    """Return the latest mark of a stage, which must have one."""
    numbers = _numbers(transaction, stage)
    return max(numbers, key=numbers.__getitem__)


def repeat(transaction: SqlTransaction, stage: str, moment: str) -> None:
    """Make a mark the latest one, because the state has been restored to it."""
    latest = max(_numbers(transaction, stage).values()) + 1
    transaction.execute(
        f"UPDATE {MARKS} SET number = ?, made = ? WHERE stage = ? AND mark = ?",  # noqa: S608
        (latest, latest, stage, moment),
    )


def begin_anew(transaction: SqlTransaction, stage: str) -> None:
    """Delete all marks and tracked changes of a stage, as before its state is replaced."""
    if transaction.note_changes():
        for table in (MARKS, CHANGES):
            transaction.execute(f"DELETE FROM {table} WHERE stage = ?", (stage,))  # noqa: S608


def read(
    transaction: SqlTransaction, stage: str, since: str, after: Sequence[object], most: int
) -> Sequence[Change]:
    """Return the next page of changes since a mark, in order. An empty page is the end.

    Changes made after the latest mark may be missing.

    Args:
        transaction: The transaction to read in.
        stage: The stage's name, qualified by its pipeline.
        since: The mark.
        after: The name, key and start of the last entry read, or empty for the first page.
        most: The page size.

    Raises:
        UnknownMoment: The mark is unknown.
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
    """Return a SQL condition, and its parameters, for the entries changed since a mark.

    Raises:
        UnknownMoment: The mark is unknown.
    """
    return (
        f"(name, key, start) IN (SELECT name, key, start FROM {CHANGES}"  # noqa: S608
        " WHERE stage = ? AND changed >= ?)",
        (stage, _number(transaction, stage, since)),
    )


def _number(transaction: SqlTransaction, stage: str, moment: str) -> int:
    number = _numbers(transaction, stage).get(moment)
    if number is None:
        raise UnknownMoment(
            f"changes since the checkpoint {moment} are not known; read the full state instead"
        )
    return number


def _numbers(transaction: SqlTransaction, stage: str) -> dict[str, int]:
    """Return the number of each mark."""
    found = transaction.execute(f"SELECT mark, number FROM {MARKS} WHERE stage = ?", (stage,))  # noqa: S608
    return {str(mark): int(number) for mark, number in found}


def _forget_marks(transaction: SqlTransaction, stage: str, numbers: Sequence[int]) -> None:
    transaction.execute_each(
        f"DELETE FROM {MARKS} WHERE stage = ? AND number = ?",  # noqa: S608
        [(stage, one) for one in numbers],
    )

"""The table `conveyor_state`, in which the states of stages stand beside the user's own tables.

An entry has a name (which state of the stage it is of), a key, and a stretch of event time: that of
its window, or until when it is kept. Keys and values are JSON, so that they can be read by SQL.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

STATE = "conveyor_state"
WATERMARK = ""
"""The name of the entry that ends at the latest watermark; those of users are not empty."""
SEEKS = "seeks of the sources"
"""The name of the entry with the `Call.seeks` that the watermark belongs to. No checkpoint has it:
a restore leaves it empty, so that the restored watermark outlasts the restore's own seek."""

Place = tuple[str, str]
"""Stage and name of a state."""
Spot = tuple[str, int]
"""Key and start of an entry, by which a state has it once."""


class Entry(NamedTuple):
    """One entry; see the module."""

    key: str
    start: int
    end: int
    value: str


ExecuteEach = Callable[[str, Sequence[Sequence[Any]]], object]
"""Runs a statement once for each row of values."""
Changes = Mapping[Spot, Entry | None]
"""Entries as they are by then; None: there is none any more."""

WITHIN = f"FROM {STATE} WHERE stage = ? AND name = ?"
"""The part of a query that names the entries of one state, by its `Place`."""
PUT = (
    f"INSERT INTO {STATE} VALUES (?, ?, ?, ?, ?, ?)"  # noqa: S608
    " ON CONFLICT (stage, name, key, start)"
    " DO UPDATE SET until = excluded.until, value = excluded.value"
)
"""Makes an entry of a stage, or replaces the one with the same name, key and start."""
_PUT_WITH_SAME_END = PUT.replace(" until = excluded.until,", "")
"""Does the same with one that keeps its end: the index of ends is left alone, at half the cost."""
ENTRIES_WITH_END = f"SELECT 1 {WITHIN} AND until < ? LIMIT 1"
FIRST_END = f"SELECT until {WITHIN} AND until IS NOT NULL ORDER BY until LIMIT 1"
"""For `min` PostgreSQL reads all entries of a stage of which it has no statistics yet."""
SAMPLE = f"SELECT start, until {WITHIN} AND until IS NOT NULL ORDER BY until LIMIT 1"
"""Shows whether a state has entries. No result depends on it, so it cannot cause a conflict."""
_DELETE = f"DELETE FROM {STATE} WHERE stage = ? AND name = ? AND key = ? AND start = ?"  # noqa: S608


def write_changes(
    execute_each: ExecuteEach,
    place: Place,
    changes: Changes,
    ends: Mapping[Spot, int | None],
) -> None:
    """Write changes of a state into the table.

    Args:
        execute_each: Of the transaction.
        place: Which state.
        changes: Of it.
        ends: Those that entries have in the table, as far as they are known.
    """
    gone, same_end, others = [], [], []
    for spot in sorted(changes):
        entry = changes[spot]
        if entry is None:
            gone.append((*place, *spot))
        elif ends.get(spot) == entry.end:
            same_end.append((*place, *entry))
        else:
            others.append((*place, *entry))
    for statement, rows in ((_DELETE, gone), (_PUT_WITH_SAME_END, same_end), (PUT, others)):
        if rows:
            execute_each(statement, rows)

"""The table `conveyor_state`, which stores the state of stages beside the user's tables.

An entry has a name, which identifies one of the stage's states, a key, and an interval of event
time: its window, or its lifetime. Keys and values are JSON, so that they can be queried with SQL.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

STATE = "conveyor_state"
WATERMARK = ""
"""The name of the entry whose end is the latest watermark. User-defined names are never empty."""
SEEKS = "seeks of the sources"
"""The name of the entry that holds the `Call.seeks` to which the watermark belongs. Checkpoints
omit it. A restore leaves it empty, so that the restored watermark survives the restore's own seek.
"""

Place = tuple[str, str]
"""The stage and name that identify a state."""
Spot = tuple[str, int]
"""The key and start time that identify an entry within a state."""


class Entry(NamedTuple):
    """One row of the state table, without its stage and name."""

    key: str
    start: int
    end: int
    value: str


ExecuteEach = Callable[[str, Sequence[Sequence[Any]]], object]
"""Runs a statement once for each row of values."""
Changes = Mapping[Spot, Entry | None]
"""The new content of changed entries. None marks a deleted entry."""

WITHIN = f"FROM {STATE} WHERE stage = ? AND name = ?"
"""The query fragment that selects the entries of one state. Its parameters are a `Place`."""
PUT = (
    f"INSERT INTO {STATE} VALUES (?, ?, ?, ?, ?, ?)"  # noqa: S608
    " ON CONFLICT (stage, name, key, start)"
    " DO UPDATE SET until = excluded.until, value = excluded.value"
)
"""Inserts an entry, or replaces the one with the same stage, name, key and start."""
_PUT_WITH_SAME_END = PUT.replace(" until = excluded.until,", "")
"""Like `PUT` for an entry whose end is unchanged. Skipping the index on `until` halves the cost."""
ENTRIES_WITH_END = f"SELECT 1 {WITHIN} AND until < ? LIMIT 1"
FIRST_END = f"SELECT until {WITHIN} AND until IS NOT NULL ORDER BY until LIMIT 1"
"""Avoids `min`, for which PostgreSQL scans all entries of a stage that has no statistics yet."""
SAMPLE = f"SELECT start, until {WITHIN} AND until IS NOT NULL ORDER BY until LIMIT 1"
"""Shows whether a state has entries. No result depends on it, so it cannot cause a conflict."""
_DELETE = f"DELETE FROM {STATE} WHERE stage = ? AND name = ? AND key = ? AND start = ?"  # noqa: S608


def write_changes(
    execute_each: ExecuteEach,
    place: Place,
    changes: Changes,
    ends: Mapping[Spot, int | None],
) -> None:
    """Write the changes of one state to the table.

    Args:
        execute_each: The transaction's `execute_each`.
        place: The state's stage and name.
        changes: The changed entries.
        ends: The entries' current end times in the table, where known.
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

"""The table `conveyor_state_commits`, which lists the entries that recent commits changed.

Processes that share state use it to invalidate only those entries, and to detect conflicts
(`optimistic_states.py`). A row describes the step from one version of the stage to a later one
(`versioned_states.py`). Rows are optional: if one is missing, readers assume that everything
changed.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from conveyor_sdk.state.backends.state_table import STATE, Changes

if TYPE_CHECKING:
    import psycopg

COMMITS = f"{STATE}_commits"
CREATE = (
    f"CREATE TABLE IF NOT EXISTS {COMMITS}"
    " (stage text, version bigint, before bigint, changed text, PRIMARY KEY (stage, version))",
)
VERSIONS_KEPT = 500
"""Rows for older versions are deleted. A commit uses one or two versions per changed state."""
ENTRIES_MAX = 20_000
"""A commit that changes more entries writes no row."""
_ADD = (
    f"WITH old AS (DELETE FROM {COMMITS} WHERE stage = %s AND version <= %s)"  # noqa: S608
    f" INSERT INTO {COMMITS} VALUES (%s, %s, %s, %s) ON CONFLICT (stage, version)"
    " DO UPDATE SET before = excluded.before, changed = excluded.changed"
)
_BETWEEN = (
    f"SELECT before, version, changed FROM {COMMITS}"  # noqa: S608
    " WHERE stage = %s AND version > %s AND version <= %s ORDER BY version"
)


class Changed(NamedTuple):
    """The entries of one state that a commit has changed.

    Attributes:
        name: The state's name.
        keys: The key of each entry.
        starts: The start time of each entry.
        ends: The new end time of each entry, or None if it was deleted.
    """

    name: str
    keys: Sequence[str]
    starts: Sequence[int]
    ends: Sequence[int | None]

    @classmethod
    def of(cls, name: str, changes: Changes) -> Changed:
        """Summarize changes for other processes."""
        ends = [None if entry is None else entry.end for entry in changes.values()]
        return cls(name, [key for key, _ in changes], [start for _, start in changes], ends)

    @property
    def earliest(self) -> int | None:
        """The earliest end time, or None if all the entries were deleted."""
        return min([end for end in self.ends if end is not None], default=None)


def add(
    connection: psycopg.Connection,
    stage: str,
    before: int,
    version: int,
    changed: Sequence[Changed],
) -> None:
    """Store the list of changes between two versions, unless it is too long."""
    if version > before and sum([len(one.keys) for one in changed]) <= ENTRIES_MAX:
        text = json.dumps(changed, separators=(",", ":"))
        connection.execute(_ADD, (stage, version - VERSIONS_KEPT, stage, version, before, text))


def between(
    connection: psycopg.Connection, stage: str, known: int, latest: int
) -> list[Changed] | None:
    """Return the changes between two versions in order, or None if any are missing."""
    if known == latest:
        return []
    rows = connection.execute(_BETWEEN, (stage, known, latest)).fetchall()
    if [*[row[0] for row in rows], latest] != [known, *[row[1] for row in rows]]:
        return None
    return [Changed(*one) for _, _, text in rows for one in json.loads(text)]

"""Which entries the latest commits of a stage have changed: the table `conveyor_state_commits`.

What for: processes that share a state forget only what others have changed, and see whether a call
has read any of it (`optimistic_states`). A row leads from one version of the stage to a later one
(`versioned_states`). Nobody has to write one: where a version is missing, all may have changed.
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
"""Rows of older ones are removed. A commit takes one or two for each state that it changes."""
ENTRIES_MAX = 20_000
"""A commit that changes more has no row."""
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
    """Entries of one state that a commit has changed.

    Attributes:
        name: Of the state.
        keys: Of the entries.
        starts: Of each.
        ends: Of each since then; None: it is gone.
    """

    name: str
    keys: Sequence[str]
    starts: Sequence[int]
    ends: Sequence[int | None]

    @classmethod
    def of(cls, name: str, changes: Changes) -> Changed:
        """Return what others have to know of changes."""
        ends = [None if entry is None else entry.end for entry in changes.values()]
        return cls(name, [key for key, _ in changes], [start for _, start in changes], ends)

    @property
    def earliest(self) -> int | None:
        """The first of their ends; None: all are gone."""
        return min([end for end in self.ends if end is not None], default=None)


def add(
    connection: psycopg.Connection,
    stage: str,
    before: int,
    version: int,
    changed: Sequence[Changed],
) -> None:
    """List all that has changed from one version to another one, unless it is too much."""
    if version > before and sum([len(one.keys) for one in changed]) <= ENTRIES_MAX:
        text = json.dumps(changed, separators=(",", ":"))
        connection.execute(_ADD, (stage, version - VERSIONS_KEPT, stage, version, before, text))


def between(
    connection: psycopg.Connection, stage: str, known: int, latest: int
) -> list[Changed] | None:
    """Return what has changed from one version to another one, in order; None: nobody knows."""
    if known == latest:
        return []
    rows = connection.execute(_BETWEEN, (stage, known, latest)).fetchall()
    if [*[row[0] for row in rows], latest] != [known, *[row[1] for row in rows]]:
        return None
    return [Changed(*one) for _, _, text in rows for one in json.loads(text)]

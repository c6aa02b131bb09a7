"""Listing and deleting what a database stores for the stages of a pipeline (`conveyor purge`).

Only Conveyor's own tables are touched, by name, and in them only rows of the given stages.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from conveyor_sdk.destinations.database import ANSWERS, TABLE, Database, SqlTransaction
from conveyor_sdk.destinations.database_name import NAME_STAGE
from conveyor_sdk.destinations.deduplication.written_runs import Changes
from conveyor_sdk.destinations.objects.destination import ObjectTransaction
from conveyor_sdk.destinations.sqlite.database import SqliteTransaction
from conveyor_sdk.state.backends.change_tracking import CHANGES, MARKS
from conveyor_sdk.state.backends.state_commits import COMMITS
from conveyor_sdk.state.backends.state_table import STATE

_TABLES = (MARKS, STATE, CHANGES, COMMITS, ANSWERS, TABLE)
"""In the order of deletion: while a stage has marks, triggers record each change of its state.
The version counters of PostgreSQL stay, because processes validate their caches by them."""
_NAME = re.compile(r"(?:@([0-9]+))?/([^ /]+)(?: .*)?")
"""What follows the pipeline in a stored name: incarnation, stage, and a suffix for side rows."""


class StageKey(NamedTuple):
    """A stage of one incarnation of a pipeline, as its calls name it."""

    incarnation: int
    stage: str


class PurgeUnsupportedError(Exception):
    """A database cannot list its stages."""


Stored = Mapping[StageKey, Counter[str]]
"""The number of rows in each table, by stage."""


def stored_stages(database: Database, pipeline: str, delete: Collection[StageKey] = ()) -> Stored:
    """Return what a database stores for a pipeline, and delete the rows of some stages.

    Args:
        database: The database of a transform or sink.
        pipeline: The pipeline, as `namespace/name`.
        delete: Stages for which no process writes any more.

    Raises:
        PurgeUnsupportedError: The database cannot list its stages.
        Busy: The database is unavailable.
    """
    holder = database.named_by()
    unsupported = f"a {type(database).__name__} cannot be purged; its deduplication records stay"
    if holder is None:
        raise PurgeUnsupportedError(unsupported)
    found: defaultdict[StageKey, Counter[str]] = defaultdict(Counter)
    with holder.transaction() as transaction:
        if isinstance(transaction, SqlTransaction):
            rows = list(_counts(transaction, pipeline))
        elif isinstance(transaction, ObjectTransaction):
            rows = [(TABLE, name, len(runs)) for name, runs in transaction.stored().items() if runs]
        else:
            raise PurgeUnsupportedError(unsupported)
        for table, name, count in rows:
            match = _NAME.fullmatch(name, len(pipeline)) if name.startswith(pipeline) else None
            if match is None:
                continue
            key = StageKey(int(match[1] or 0), match[2])
            found[key][table] += count
            if key not in delete:
                continue
            if isinstance(transaction, SqlTransaction):
                transaction.execute(f"DELETE FROM {table} WHERE stage = ?", (name,))  # noqa: S608
            else:
                gone = [run.first for run in transaction.stored()[name]]
                transaction.record(name, Changes(gone, [], []))
                transaction.record(NAME_STAGE, Changes([], [], []))  # commits without objects
    return found


def _counts(transaction: SqlTransaction, pipeline: str) -> Iterator[tuple[str, str, int]]:
    """Yield table, stored name and number of rows, for names that may be of the pipeline."""
    transaction.settle_state()
    if isinstance(transaction, SqliteTransaction):
        exists = "SELECT 1 FROM sqlite_master WHERE name = ?"
        within, values = "stage > ? AND stage < ? || 'A'", (pipeline, pipeline)  # '/' and '@' < 'A'
    else:  # the order of strings depends on the server's collation
        exists = "SELECT 1 WHERE to_regclass(?) IS NOT NULL"
        within, values = "left(stage, length(?::text)) = ?", (pipeline, pipeline)
    for table in _TABLES:
        if transaction.execute(exists, (table,)):
            counted = f"SELECT stage, count(*) FROM {table} WHERE {within} GROUP BY stage"  # noqa: S608
            for name, count in transaction.execute(counted, values):
                yield table, name, count

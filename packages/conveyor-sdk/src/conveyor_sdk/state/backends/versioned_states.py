"""State in PostgreSQL, cached for as long as no other process changes it.

Triggers increment the stage's version in `conveyor_state_versions` on every change to
`conveyor_state`, whatever its origin. A transform that is the only user of its state therefore
reads each entry once. When several processes share state, each lists the entries that it changed
(`state_commits.py`), and the others reread only those.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from conveyor_sdk.state.backends import state_commits
from conveyor_sdk.state.backends.contention import Contention, Fence
from conveyor_sdk.state.backends.persistent_values import FOREVER, changes_from
from conveyor_sdk.state.backends.state_cache import StateCache
from conveyor_sdk.state.backends.state_changes import EntryChanges, StateChanges
from conveyor_sdk.state.backends.state_commits import Changed
from conveyor_sdk.state.backends.state_table import (
    ENTRIES_WITH_END,
    STATE,
    WATERMARK,
    Changes,
    Place,
)
from conveyor_sdk.state.backends.transaction_states import TransactionStates

if TYPE_CHECKING:
    import psycopg

VERSIONS = f"{STATE}_versions"
_COUNT = (
    f"INSERT INTO {VERSIONS} SELECT DISTINCT stage, 1 FROM changed"  # noqa: S608
    f" ON CONFLICT (stage) DO UPDATE SET version = {VERSIONS}.version + 1"
)
CREATE = (
    f"CREATE TABLE IF NOT EXISTS {VERSIONS} (stage text PRIMARY KEY, version bigint)",
    f"CREATE OR REPLACE FUNCTION {STATE}_count() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN"  # noqa: S608
    f" IF TG_OP = 'TRUNCATE' THEN UPDATE {VERSIONS} SET version = version + 1;"
    f" ELSE {_COUNT}; END IF; RETURN NULL; END $$",
    *[
        f"CREATE TRIGGER {STATE}_counts_{what.lower()} AFTER {what} ON {STATE} {rows}"
        f" FOR EACH STATEMENT EXECUTE FUNCTION {STATE}_count()"
        for what, rows in {
            "INSERT": "REFERENCING NEW TABLE AS changed",
            "UPDATE": "REFERENCING NEW TABLE AS changed",
            "DELETE": "REFERENCING OLD TABLE AS changed",
            "TRUNCATE": "",
        }.items()
    ],
)
_VERSIONS = f"SELECT stage, version FROM {VERSIONS} WHERE stage IN (%s, %s)"  # noqa: S608
_RESTS = " (rests)"
"""The suffix of the stage name for the row that counts how often the stage was fenced."""
_COUNT_REST = (
    f"INSERT INTO {VERSIONS} VALUES (%s, 1)"  # noqa: S608
    f" ON CONFLICT (stage) DO UPDATE SET version = {VERSIONS}.version + 1"
)
_PUT = (
    f"INSERT INTO {STATE} SELECT %s, %s, *"  # noqa: S608
    " FROM unnest(%s::text[], %s::bigint[], %s::bigint[], %s::text[])"
    " ON CONFLICT (stage, name, key, start)"
    " DO UPDATE SET until = excluded.until, value = excluded.value"
)
_DELETE = (
    f"DELETE FROM {STATE} WHERE ctid = ANY(ARRAY(SELECT (SELECT ctid FROM {STATE}"  # noqa: S608
    " WHERE stage = %s AND name = %s AND key = gone.key AND start = gone.start)"
    " FROM unnest(%s::text[], %s::bigint[]) AS gone (key, start)))"
)
"""Looks each entry up separately. Without statistics, a join would scan the whole state for
each.
"""
_LOCK = "SELECT pg_advisory_xact_lock(%s)"
_LOCK_IF_FREE = "SELECT pg_try_advisory_xact_lock(%s)"

Rows = Sequence[Sequence[Any]]


class StageMemory:
    """A process's cache of one stage's state.

    Attributes:
        lock: Held by the transaction that uses the cache, until it has stored its result.
        remembered: The cached state, if any.
        version: The stage's version at which the cache was valid.
        contention: What this process has observed of other processes.
    """

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.remembered: StateCache | None = None
        self.version = 0
        self.contention = Contention()


class VersionedStates(TransactionStates):
    """One stage's state in a transaction that holds the stage lock.

    Args:
        connection: The transaction's connection.
        stage: The stage's name, qualified by its pipeline.
        turn: The key of the stage lock, an advisory lock that serializes the stage's transactions.
        memory: The stage's cache. This object takes over its content.
        fence: The call's fence.
        has_commits: Whether the table `conveyor_state_commits` exists.
    """

    def __init__(
        self,
        connection: psycopg.Connection,
        stage: str,
        turn: int,
        memory: StageMemory,
        fence: Fence,
        *,
        has_commits: bool,
    ) -> None:
        super().__init__(memory.remembered or StateCache())
        self._connection = connection
        self.stage = stage
        self._turn = turn
        self._fence = fence
        self._has_commits = has_commits
        self._contention = memory.contention
        self._version = memory.version
        """The stage's version before this transaction's changes."""
        self._is_new = memory.remembered is None
        self._written: list[tuple[str, Changes]] = []
        memory.remembered = None

    def begin(self) -> None:
        """Wait for the stage lock.

        Raises:
            Busy: The call has been fenced.
        """
        self._catch_up(self._take_turn())
        self._fence.check()

    def _take_turn(self) -> int:
        """Take the stage lock and return the version. Its row lock blocks manual changes too."""
        if self._connection.execute(_LOCK_IF_FREE, (self._turn,)).fetchone() != (True,):
            self._contention.noticed()
            self._connection.execute(_LOCK, (self._turn,))
        return self._latest(" FOR UPDATE")

    def _latest(self, locking: str = "") -> int:
        names = self.stage, self.stage + _RESTS
        rows = self._connection.execute(_VERSIONS + locking, names)
        found = {name: int(number) for name, number in rows}
        version, rests = (found.get(name, 0) for name in names)
        self._fence.see(rests)
        return version

    def _catch_up(self, latest: int) -> Sequence[Changed] | None:
        """Invalidate and return others' changes up to `latest`. None means that all may differ."""
        known, self._version = self._version, latest
        is_new, self._is_new = self._is_new, False
        if is_new or known == latest:
            return ()
        self._contention.noticed()
        others = None
        if self._has_commits:
            others = state_commits.between(self._connection, self.stage, known, latest)
        if others is None:
            self._remembered.clear()
        else:
            self._forget(others)
        return others

    def _forget(self, others: Sequence[Changed]) -> None:
        for one in others:
            self._remembered.forget(self.stage, one)

    def execute(self, statement: str, values: Sequence[object]) -> Rows:
        """Run a statement with `?` placeholders and return its rows."""
        self.prepare(statement)
        return self._run(statement, values)

    def _run(self, statement: str, values: Sequence[object]) -> Rows:
        return rows_of(self._connection, statement, values)

    def finish(self) -> tuple[StateCache, int]:
        """Return the cache and version that will be valid if the transaction commits now."""
        self.settle()
        version = self._latest()
        if self._has_commits and self._contention.is_shared and self._can_be_listed:
            changed = [Changed.of(*one) for one in self._written]
            state_commits.add(self._connection, self.stage, self._version, version, changed)
        self.committed()
        return self._remembered, version

    @property
    def _can_be_listed(self) -> bool:
        """Whether keys and end times describe all changes. They cannot describe the end of
        input.
        """
        watermarks = [
            entry for name, some in self._written if name == WATERMARK for entry in some.values()
        ]
        return not self._forgets and not any(entry is None or entry.value for entry in watermarks)

    @contextmanager
    def part(self) -> Iterator[None]:
        """See `TransactionStates`."""
        before = len(self._written)
        try:
            with super().part():
                yield
        except BaseException:
            del self._written[before:]
            raise

    def _write(self, changes: Sequence[StateChanges]) -> None:
        for one in changes:
            self._write_entries(one.place, entries_of(one))

    def _write_entries(self, place: Place, changes: Changes) -> None:
        gone = [spot for spot, entry in changes.items() if entry is None]
        there = [entry for entry in changes.values() if entry is not None]
        for statement, rows in ((_DELETE, gone), (_PUT, there)):
            if rows:
                columns = map(list, zip(*sorted(rows), strict=True))
                # A prepared plan made for a small table would keep scanning all of it.
                prepare = False if statement is _DELETE else None
                self._connection.execute(statement, (*place, *columns), prepare=prepare)
        self._written.append((place[1], changes))

    def _has_ends(self, place: Place) -> bool:
        return bool(self._run(ENTRIES_WITH_END, (*place, FOREVER)))


def count_rest(connection: psycopg.Connection, stage: str) -> None:
    """Fence every running call of a stage. The caller must hold the stage lock."""
    connection.execute(_COUNT_REST, (stage + _RESTS,))


def entries_of(changes: StateChanges) -> Changes:
    """Convert changes to table entries."""
    return changes.changes if isinstance(changes, EntryChanges) else changes_from(changes.values)


def rows_of(connection: psycopg.Connection, statement: str, values: Sequence[object]) -> Rows:
    """Run a statement with `?` placeholders and return its rows."""
    found = connection.execute(statement.replace("?", "%s"), values)
    return found.fetchall() if found.description else ()

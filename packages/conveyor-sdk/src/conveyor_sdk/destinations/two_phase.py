"""Exactly-once writes to any target with two-phase commit, such as XA or staged files.

Such a target cannot hold deduplication records, so a separate database stores them:

1. The target prepares the call's rows under a new token.
2. The token and the pending deduplication records are committed in the database. This is the
decision.
3. The target commits the token.
4. The deduplication records replace the decision.

Each call first completes any unfinished work, including that of a killed process: a decided token
is committed, and every other token is aborted ("presumed abort"). A record is therefore never
acknowledged before its rows are visible.

A target may expire a prepared token. If it reports that, the decision is dropped and the records
are written when they are redelivered. If the timeout has passed and the target cannot tell, the
records wait for an operator to call `TwoPhaseDestination.resolve`.

Invariants: every step runs under the lock on the target's row in `conveyor_decisions`. A process
that has lost the lock cannot decide, so a prepared token without a decision never gets one. No
deduplication record changes while a decision is open.
"""

from __future__ import annotations

import errno
import json
import logging
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from secrets import token_hex
from typing import Any, NamedTuple, Protocol

from conveyor_sdk.destinations.database import Database, SqlTransaction, Transaction
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run, spans, unwritten
from conveyor_sdk.destinations.postgresql.database import PostgresDatabase
from conveyor_sdk.destinations.server_trouble import ServerTrouble, causes, trouble_in
from conveyor_sdk.destinations.server_waits import ServerWaits
from conveyor_sdk.destinations.sqlite.database import SqliteDatabase
from conveyor_sdk.errors import Busy, DefinitionError, text_of
from conveyor_sdk.state.window_kinds import microseconds

_STORAGE_ERRORS = frozenset(
    {errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO, errno.EHOSTUNREACH, errno.ENETUNREACH}
)
_ADD = "INSERT INTO conveyor_decisions VALUES (?, ?, '') ON CONFLICT DO NOTHING"
_LOCK = "UPDATE conveyor_decisions SET decided = decided WHERE target = ?"
_READ = "SELECT prefix, decided FROM conveyor_decisions WHERE target = ?"
_DECIDE = "UPDATE conveyor_decisions SET decided = ? WHERE target = ?"

_log = logging.getLogger("conveyor_sdk.databases.two_phase")


class _Decision(NamedTuple):
    """The decision to commit a token.

    Attributes:
        token: The token of the prepared rows.
        prepared_s: When the rows were prepared, in seconds of Unix time.
        notes: The deduplication changes to apply after the commit, by stage.
    """

    token: str
    prepared_s: float
    notes: Sequence[tuple[str, Changes]]

    @classmethod
    def parse(cls, text: str) -> _Decision:
        """Parse a decision from its stored JSON."""
        token, prepared_s, notes = json.loads(text)
        found = [
            (stage, Changes(gone, [Run(*one) for one in longer], [Run(*one) for one in new]))
            for stage, (gone, longer, new) in notes
        ]
        return cls(token, prepared_s, found)


class TwoPhaseTarget(Protocol):
    """The interface that you implement to connect a system to `TwoPhaseDestination`.

    Its methods are called from worker threads, one at a time. A token has at most 64 characters
    from `a-z`, `0-9` and `-`.

    An exception from `prepare` is treated like an exception from the handler, unless it was caused
    by a lost connection, a timeout, a disk failure or a failure of PostgreSQL or SQLite. In those
    cases, and after an exception from any other method, the records wait and are retried.

    If the target can expire prepared rows, also implement `committed(token) -> bool`, which returns
    whether the token's rows are visible. It is called after each `commit`.
    """

    def prepare(self, token: str, rows: Sequence[Any]) -> None:
        """Store the rows invisibly and durably, so that `commit` can succeed after a crash."""

    def commit(self, token: str) -> None:
        """Make the token's rows visible. Do nothing if they already are."""

    def abort(self, token: str) -> None:
        """Discard the token's rows. Do nothing if the token is not prepared."""

    def prepared(self) -> Iterable[str]:
        """Return the tokens that are neither committed nor aborted. Foreign tokens are ignored."""


class PendingRows:
    """The `db` argument of a sink with a `TwoPhaseDestination`."""

    def __init__(self) -> None:
        self.rows: list[Any] = []

    def write(self, row: Any) -> None:
        """Add a row or a table. The target's `prepare` receives it unchanged, as one item."""
        self.rows.append(row)


class TwoPhaseDestination(Database):
    """Writes exactly once to any system that supports two-phase commit.

    ```python
    ledger = TwoPhaseDestination("ledger", MyTarget(), SqliteDatabase("decisions.db"))


    @sink(destination=ledger)
    def save(entry: dict, db: PendingRows) -> None:
        db.write(entry)
    ```

    Calls to one target are serialized.

    Args:
        name: A name for the target, unique among the targets that share `decisions`.
        target: Your implementation of `TwoPhaseTarget`.
        decisions: The database for commit decisions and deduplication records. All instances of the
            sink must share it. If it is lost, records can be written twice.
        prepared_timeout: How long the target keeps prepared rows, such as `"24h"`, or None if it
            keeps them indefinitely. In an exactly-once pipeline it must exceed `maxOutage`.

    Raises:
        DefinitionError: An argument is invalid.
    """

    keeps_answers = False

    def __init__(
        self,
        name: str,
        target: TwoPhaseTarget,
        decisions: SqliteDatabase | PostgresDatabase,
        *,
        prepared_timeout: str | timedelta | None = None,
    ) -> None:
        methods = ("prepare", "commit", "abort", "prepared")
        if missing := [one for one in methods if not callable(getattr(target, one, None))]:
            raise DefinitionError(
                f"the target {name} lacks {', '.join(missing)}; see TwoPhaseTarget"
            )
        if not isinstance(decisions, SqliteDatabase | PostgresDatabase):
            raise DefinitionError(
                f"the decisions of {name} need a SqliteDatabase or a PostgresDatabase,"
                f" not a {type(decisions).__name__}"
            )
        if prepared_timeout is not None:
            try:
                kept = max(microseconds(prepared_timeout), 1_000)  # routers count milliseconds
            except (TypeError, ValueError) as error:
                raise DefinitionError(
                    f"prepared_timeout of {name} must be a positive duration such as '24h', not "
                    f"{prepared_timeout!r}"
                ) from error
            self.prepared_timeout = timedelta(microseconds=kept)
        self._name = name
        self._target = target
        self._decisions = decisions
        self._target_waits = ServerWaits()
        self._has_row = False

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Collect rows in memory, then prepare and commit them when the block ends."""
        with self._turn() as (notes, prefix):
            transaction = TwoPhaseTransaction(notes)
            yield transaction
            rows = transaction.connection.rows
            if rows:
                decision = _Decision(prefix + token_hex(16), time.time(), transaction.changed)
                self._prepare(decision.token, rows)
                with self._waiting("its decision cannot be written"):
                    notes.execute(_DECIDE, (json.dumps(decision), self._name))
            else:
                for stage, changes in transaction.changed:
                    notes.record(stage, changes)
        if rows:
            # Taking the lock commits the open decision, unless another process has done so.
            with self._waiting("its rows cannot be committed"), self._turn() as (notes, _):
                is_written = transaction.is_noted(notes)
            if not is_written:
                raise Busy(
                    f"target {self._name} has expired prepared rows; the records will be retried",
                    after=1,
                )

    def resolve(self, token: str, *, committed: bool) -> None:
        """Report the outcome of an in-doubt token, so that its records can continue.

        Any process with access to the decisions database can call this.

        Args:
            token: The token, as shown in the pipeline's status.
            committed: Whether the token's rows are in the target. If False, its records are written
                again.

        Raises:
            ValueError: No open decision has this token.
            Busy: The decisions database is unavailable.
        """
        self._add_row()
        with self._decisions.transaction() as notes:
            assert isinstance(notes, SqlTransaction)
            notes.execute(_LOCK, (self._name,))
            decision = self._decision(notes)
            if decision is None or decision.token != token:
                raise ValueError(f"target {self._name} has no open decision with the token {token}")
            self._end(notes, decision, committed=committed)

    def named_by(self) -> Database:
        """Return the decisions database, which holds the deduplication records."""
        return self._decisions

    def allow_calls_of(self, timeout_s: float) -> None:
        """Pass the stage's call timeout on to the decisions database."""
        self._decisions.allow_calls_of(timeout_s)

    def blocked(self, at_least_s: float) -> str | None:
        """Describe a wait for the target or the database that exceeds `at_least_s`, if any."""
        if (waited_s := self._target_waits.longest_s) > at_least_s:
            return f"target {self._name} has not responded for {waited_s:.0f}s"
        return self._decisions.blocked(at_least_s)

    def close(self) -> None:
        """Close the idle connections to the decisions database."""
        self._decisions.close()

    @contextmanager
    def _turn(self) -> Iterator[tuple[SqlTransaction, str]]:
        """Lock the target and finish its open tokens. Yield the transaction and token prefix."""
        if not self._has_row:
            self._add_row()
        with self._decisions.transaction() as notes:
            assert isinstance(notes, SqlTransaction)
            # If this fails, the database may have been replaced and lack the table.
            self._has_row = False
            with self._waiting("its decisions cannot be read"):
                notes.execute(_LOCK, (self._name,))
                ((prefix, _),) = notes.execute(_READ, (self._name,))
            self._has_row = True
            with self._waiting("its prepared transactions cannot be completed"), self._target_waits:
                self._end_prepared(notes, prefix)
            yield notes, prefix

    def _add_row(self) -> None:
        """Store the token prefix before any token exists, so that ours can be recognized."""
        with self._decisions.transaction() as notes:
            assert isinstance(notes, SqlTransaction)
            with self._waiting("the table of its decisions cannot be created"):
                notes.create_decisions()
                notes.execute(_ADD, (self._name, f"conveyor-{token_hex(8)}-"))

    def _end_prepared(self, notes: SqlTransaction, prefix: str) -> None:
        own = [token for token in self._target.prepared() if token.startswith(prefix)]
        # Read the decision after listing, which proves that the lock was held during the listing.
        decision = self._decision(notes)
        if decision is not None:
            committed = self._commit(decision, is_listed=decision.token in own)
            self._end(notes, decision, committed=committed)
            own = [token for token in own if not committed or token != decision.token]
        for token in own:
            self._target.abort(token)

    def _decision(self, notes: SqlTransaction) -> _Decision | None:
        ((_, decided),) = notes.execute(_READ, (self._name,))
        return _Decision.parse(decided) if decided else None

    def _commit(self, decision: _Decision, *, is_listed: bool) -> bool:
        """Commit a token in the target. Return False if the target has expired it.

        Raises:
            Busy: The token's outcome is unknown.
        """
        token, timeout = decision.token, self.prepared_timeout
        tells = getattr(self._target, "committed", None)
        age_s = time.time() - decision.prepared_s
        if tells is None and not is_listed and timeout and age_s >= timeout.total_seconds():
            raise Busy(
                f"target {self._name} may have expired {token}: check whether its rows are there, "
                "then call resolve(token, committed=True or False) on the TwoPhaseDestination. "
                f"It was prepared {age_s:.0f} s ago, and prepared_timeout is "
                f"{timeout.total_seconds():g} s",
                after=5,
            )
        self._target.commit(token)
        return tells is None or bool(tells(token))

    def _end(self, notes: SqlTransaction, decision: _Decision, *, committed: bool) -> None:
        """Clear a decision, and store its deduplication records if its rows were committed."""
        if committed:
            for stage, changes in decision.notes:
                notes.record(stage, changes)
        else:
            text = "target %s has expired %s; its records will be written again"
            _log.warning(text, self._name, decision.token)
        notes.execute(_DECIDE, ("", self._name))

    def _prepare(self, token: str, rows: Sequence[Any]) -> None:
        try:
            with self._target_waits:
                self._target.prepare(token, rows)
        except Exception as error:
            with suppress(Exception):  # If this fails, the next call aborts the token.
                self._target.abort(token)
            if not isinstance(error, Busy) and (trouble := _target_trouble(error)):
                text = f"target {self._name} cannot prepare rows: {trouble.reason}"
                raise ServerTrouble(
                    text, is_statement_timeout=trouble.is_statement_timeout
                ) from error
            raise

    @contextmanager
    def _waiting(self, why: str) -> Iterator[None]:
        """Convert any error to `Busy`: no record caused it, and some may be committed already."""
        try:
            yield
        except Busy:
            raise
        except Exception as error:
            text = f"target {self._name}: {why}: {type(error).__name__}: {text_of(error)}"
            raise Busy(text, after=1) from error


def _target_trouble(error: Exception) -> ServerTrouble | None:
    for one in causes(error):
        if isinstance(one, ConnectionError | TimeoutError) or (
            isinstance(one, OSError) and one.errno in _STORAGE_ERRORS
        ):
            reason = f"{type(one).__name__}: {text_of(one)}"
            return ServerTrouble(reason, is_statement_timeout=isinstance(one, TimeoutError))
    return trouble_in(error)


class TwoPhaseTransaction(Transaction):
    """Buffers rows in memory, and reads deduplication records from the decisions database.

    Attributes:
        changed: The pending deduplication changes, by stage.
    """

    connection: PendingRows
    history_max = SqlTransaction.history_max

    def __init__(self, notes: SqlTransaction) -> None:
        self.connection = PendingRows()
        self.is_alone = notes.is_alone
        self._dedup = notes
        self.changed: list[tuple[str, Changes]] = []
        self._written: dict[str, Sequence[int]] = {}

    @contextmanager
    def part(self) -> Iterator[None]:
        """See `Transaction`."""
        rows = self.connection.rows
        before = len(rows)
        try:
            yield
        except BaseException:
            del rows[before:]
            raise

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """See `Transaction`."""
        return self._dedup.recorded(stage, within)

    def touching(self, stage: str, areas: Sequence[Run]) -> Sequence[Run]:
        """See `Transaction`."""
        return self._dedup.touching(stage, areas)

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        self.changed.append((stage, changes))

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """See `Transaction`."""
        self.settle_with_marks(stage, lineages, ())

    def settle_with_marks(self, stage: str, written: Sequence[int], marks: Sequence[int]) -> None:
        """See `Transaction`."""
        self._written[stage] = written
        self._dedup.settle_with_marks(stage, written, marks)

    def is_noted(self, later: SqlTransaction) -> bool:
        """Return whether `later` sees deduplication records for everything written here."""
        return not any(
            unwritten(later.touching(stage, spans(lineages)), lineages)
            for stage, lineages in self._written.items()
        )

"""Any target that can prepare rows and commit them later: XA, staged files, a multipart upload.

Such a target has no room for the note of which records are written. So the note stands in a
database beside it, and is committed there together with the decision that the prepared rows count:

    1. the target prepares the rows of a call under a new token
    2. the note and the token are committed in the database: from here on the rows count
    3. the target commits the token

Each call first ends what another one has left, be it of a process that was killed: a token that was
decided is committed, every other one is aborted ("presumed abort"). So no record is said to be
written before its rows can be seen.

Rules kept: all of that happens under the lock on the target's row of `conveyor_decisions`. Whoever
has lost the lock cannot decide any more, so a prepared token without a decision never gets one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from secrets import token_hex
from typing import Any, Protocol

from conveyor_sdk.databases.database import Database, SqlTransaction, Transaction
from conveyor_sdk.databases.postgresql import PostgresDatabase
from conveyor_sdk.databases.sqlite import SqliteDatabase
from conveyor_sdk.databases.written_runs import Changes, Run
from conveyor_sdk.errors import Busy, DefinitionError, text_of

_CREATE = (
    "CREATE TABLE IF NOT EXISTS conveyor_decisions"
    " (target TEXT PRIMARY KEY, prefix TEXT NOT NULL, decided TEXT NOT NULL)"
)
_ADD = "INSERT INTO conveyor_decisions VALUES (?, ?, '') ON CONFLICT DO NOTHING"
_LOCK = "UPDATE conveyor_decisions SET decided = decided WHERE target = ?"
_READ = "SELECT prefix, decided FROM conveyor_decisions WHERE target = ?"
_DECIDE = "UPDATE conveyor_decisions SET decided = ? WHERE target = ?"


class TwoPhaseTarget(Protocol):
    """What you write for a target. Its methods are called in threads, one at a time.

    A token has at most 64 of `a-z`, `0-9` and `-`. What `prepare` raises decides about the records
    as if the handler had raised it. After any other exception they wait, and lose no attempt.
    """

    def prepare(self, token: str, rows: Sequence[Any]) -> None:
        """Store rows so that nobody sees them, and `commit` can succeed after any crash."""

    def commit(self, token: str) -> None:
        """Let the rows of a token be seen; do nothing if they are already."""

    def abort(self, token: str) -> None:
        """Forget the rows of a token; do nothing if it is not prepared."""

    def prepared(self) -> Iterable[str]:
        """Return the tokens that are neither committed nor aborted, perhaps with others' too."""


class PendingRows:
    """What a handler gets: the rows of its call, which are prepared when it has returned."""

    def __init__(self) -> None:
        self.rows: list[Any] = []

    def write(self, row: Any) -> None:
        """Add a row: whatever the target's `prepare` takes."""
        self.rows.append(row)


class TwoPhaseDatabase(Database):
    """A target that commits in two phases. Sinks get `PendingRows`; their calls take turns.

    Args:
        name: Of the target among those that have their decisions in the same database.
        target: It has to keep what is prepared for as long as the sink may be away.
        decisions: Shared by all instances of the sink. Without it nobody knows what is written.

    Raises:
        DefinitionError: One of them is not what it has to be.
    """

    keeps_answers = False

    def __init__(
        self, name: str, target: TwoPhaseTarget, decisions: SqliteDatabase | PostgresDatabase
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
        self._name = name
        self._target = target
        self._decisions = decisions
        self._has_row = False

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """See `Database`."""
        with self._turn() as (notes, prefix):
            transaction = TwoPhaseTransaction(notes)
            yield transaction
            rows = transaction.connection.rows
            if rows:
                token = prefix + token_hex(16)
                self._prepare(token, rows)
                with self._waiting("its decision cannot be written"):
                    notes.execute(_DECIDE, (token, self._name))
        if rows:
            with self._waiting("its rows cannot be committed"), self._turn():
                pass  # a turn begins with that, be it this one or that of another process

    def close(self) -> None:
        """See `Database`."""
        self._decisions.close()

    @contextmanager
    def _turn(self) -> Iterator[tuple[SqlTransaction, str]]:
        """Have the target to oneself, with nothing left open there; give what tokens begin with."""
        if not self._has_row:
            self._add_row()
        with self._decisions.transaction() as notes:
            assert isinstance(notes, SqlTransaction)
            self._has_row = False  # if this fails, the table may have gone with its database
            with self._waiting("its decisions cannot be read"):
                notes.execute(_LOCK, (self._name,))
                ((prefix, _),) = notes.execute(_READ, (self._name,))
            self._has_row = True
            with self._waiting("what was prepared cannot be ended"):
                self._end_prepared(notes, prefix)
            yield notes, prefix

    def _add_row(self) -> None:
        """Commit what tokens begin with before there is one: by it they are known as our own."""
        with self._decisions.transaction() as notes:
            assert isinstance(notes, SqlTransaction)
            with self._waiting("the table of its decisions cannot be made"):
                notes.take_state("")  # PostgreSQL refuses one of two that make a table at once
                notes.execute(_CREATE, ())
                notes.execute(_ADD, (self._name, f"conveyor-{token_hex(8)}-"))

    def _end_prepared(self, notes: SqlTransaction, prefix: str) -> None:
        own = [token for token in self._target.prepared() if token.startswith(prefix)]
        # Asked after the list: the answer proves that the lock was still held when that was made.
        ((_, decided),) = notes.execute(_READ, (self._name,))
        if decided:
            self._target.commit(decided)
            notes.execute(_DECIDE, ("", self._name))
        for token in own:
            if token != decided:
                self._target.abort(token)

    def _prepare(self, token: str, rows: Sequence[Any]) -> None:
        try:
            self._target.prepare(token, rows)
        except Exception:
            with suppress(Exception):  # or the next call does it
                self._target.abort(token)
            raise

    @contextmanager
    def _waiting(self, why: str) -> Iterator[None]:
        """Have records wait whatever fails here: none is to blame, and some may count already."""
        try:
            yield
        except Busy:
            raise
        except Exception as error:
            text = f"target {self._name}: {why}: {type(error).__name__}: {text_of(error)}"
            raise Busy(text, after=1) from error


class TwoPhaseTransaction(Transaction):
    """See `Transaction`; its rows wait in memory, its notes are those of the decisions."""

    connection: PendingRows

    def __init__(self, notes: SqlTransaction) -> None:
        self.connection = PendingRows()
        self.is_alone = notes.is_alone
        self._notes = notes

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
        return self._notes.recorded(stage, within)

    def recorded_in(self, stage: str, areas: Sequence[Run]) -> Sequence[Run]:
        """See `Transaction`."""
        return self._notes.recorded_in(stage, areas)

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        self._notes.record(stage, changes)

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """See `Transaction`."""
        self._notes.settle(stage, lineages)

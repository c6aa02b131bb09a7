"""Any target that can prepare rows and commit them later: XA, staged files, a multipart upload.

Such a target has no room for the note of which records are written. So the note stands in a
database beside it:

    1. the target prepares the rows of a call under a new token
    2. the token is committed in the database, with the note to come: this is the decision
    3. the target commits the token
    4. the note takes the place of the decision

Each call first ends what another one has left, be it of a process that was killed: a token that was
decided is committed, every other one is aborted ("presumed abort"). So no record is said to be
written before its rows can be seen.

A target may give a token up by a time-out. Where it tells so, the decision is dropped without its
note, and the records are written when they come again. Where the time is over and it cannot tell,
records wait for somebody who can (`TwoPhaseDestination.resolve`).

Rules kept: all of that happens under the lock on the target's row of `conveyor_decisions`. Whoever
has lost the lock cannot decide any more, so a prepared token without a decision never gets one. And
no note changes between a decision and its end.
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
    """That the rows of a token count.

    Attributes:
        token: Of the rows.
        prepared_s: When the target was given them, in seconds since 1970.
        notes: What is noted for which stage once they are committed.
    """

    token: str
    prepared_s: float
    notes: Sequence[tuple[str, Changes]]

    @classmethod
    def parse(cls, text: str) -> _Decision:
        """Return the decision of its JSON."""
        token, prepared_s, notes = json.loads(text)
        found = [
            (stage, Changes(gone, [Run(*one) for one in longer], [Run(*one) for one in new]))
            for stage, (gone, longer, new) in notes
        ]
        return cls(token, prepared_s, found)


class TwoPhaseTarget(Protocol):
    """What you write for a target. Its methods are called in threads, one at a time.

    A token has at most 64 of `a-z`, `0-9` and `-`. An exception from `prepare` counts as the
    handler's, unless its cause is a lost connection, a timeout, a failing disk or trouble in
    PostgreSQL or SQLite. Then, as after an exception from another method, the records wait.

    A target that may give up what is prepared should have a method `committed(token) -> bool`, too,
    which tells whether the rows of a token can be seen. It is asked after each `commit`.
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


class TwoPhaseDestination(Database):
    """A target that commits in two phases. Sinks get `PendingRows`; their calls take turns.

    Args:
        name: Of the target among those that have their decisions in the same database.
        target: See `TwoPhaseTarget`.
        decisions: Shared by all instances of the sink. Without it nobody knows what is written.
        prepared_timeout: After so long the target gives up what is prepared, such as `"24h"`; None:
            never. An exactly-once pipeline needs more than its `maxOutage`.

    Raises:
        DefinitionError: One of them is not what it has to be.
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
                    f"prepared_timeout of {name} is a duration above 0, such as '24h';"
                    f" not {prepared_timeout!r}"
                ) from error
            self.prepared_timeout = timedelta(microseconds=kept)
        self._name = name
        self._target = target
        self._decisions = decisions
        self._target_waits = ServerWaits()
        self._has_row = False

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """See `Database`."""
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
            # A turn begins with the commit, be it this one or that of another process.
            with self._waiting("its rows cannot be committed"), self._turn() as (notes, _):
                is_written = transaction.is_noted(notes)
            if not is_written:
                raise Busy(f"target {self._name} has given up prepared rows", after=1)

    def resolve(self, token: str, *, committed: bool) -> None:
        """Say what has become of a token that records wait for; any process may.

        Args:
            token: As the pipeline's status names it.
            committed: Whether its rows are in the target. If not, its records are written again.

        Raises:
            ValueError: Nothing waits for this token.
            Busy: The decisions cannot be reached.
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
        """See `Database`."""
        return self._decisions

    def allow_calls_of(self, timeout_s: float) -> None:
        """See `Database`."""
        self._decisions.allow_calls_of(timeout_s)

    def blocked(self, at_least_s: float) -> str | None:
        """See `Database`."""
        if (waited_s := self._target_waits.longest_s) > at_least_s:
            return f"target {self._name} has not responded for {waited_s:.0f}s"
        return self._decisions.blocked(at_least_s)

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
            with self._waiting("what was prepared cannot be ended"), self._target_waits:
                self._end_prepared(notes, prefix)
            yield notes, prefix

    def _add_row(self) -> None:
        """Commit what tokens begin with before there is one: by it they are known as our own."""
        with self._decisions.transaction() as notes:
            assert isinstance(notes, SqlTransaction)
            with self._waiting("the table of its decisions cannot be made"):
                notes.create_decisions()
                notes.execute(_ADD, (self._name, f"conveyor-{token_hex(8)}-"))

    def _end_prepared(self, notes: SqlTransaction, prefix: str) -> None:
        own = [token for token in self._target.prepared() if token.startswith(prefix)]
        # Asked after the list: the answer proves that the lock was still held when that was made.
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
        """Have the target commit a token; return False if it has given it up.

        Raises:
            Busy: Nobody knows.
        """
        token, timeout = decision.token, self.prepared_timeout
        tells = getattr(self._target, "committed", None)
        age_s = time.time() - decision.prepared_s
        if tells is None and not is_listed and timeout and age_s >= timeout.total_seconds():
            raise Busy(
                f"target {self._name} may have given up {token}: look for its rows there, then call"
                " resolve(token, committed=True or False) of the TwoPhaseDestination. It was prepared"
                f" {age_s:.0f} s ago, and is kept for {timeout.total_seconds():g} s",
                after=5,
            )
        self._target.commit(token)
        return tells is None or bool(tells(token))

    def _end(self, notes: SqlTransaction, decision: _Decision, *, committed: bool) -> None:
        """Forget a decision, and note its records if their rows are there."""
        if committed:
            for stage, changes in decision.notes:
                notes.record(stage, changes)
        else:
            text = "target %s has given up %s; its records are written again"
            _log.warning(text, self._name, decision.token)
        notes.execute(_DECIDE, ("", self._name))

    def _prepare(self, token: str, rows: Sequence[Any]) -> None:
        try:
            with self._target_waits:
                self._target.prepare(token, rows)
        except Exception as error:
            with suppress(Exception):  # or the next call does it
                self._target.abort(token)
            if not isinstance(error, Busy) and (trouble := _target_trouble(error)):
                text = f"target {self._name} cannot prepare rows: {trouble.reason}"
                raise ServerTrouble(
                    text, is_statement_timeout=trouble.is_statement_timeout
                ) from error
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


def _target_trouble(error: Exception) -> ServerTrouble | None:
    for one in causes(error):
        if isinstance(one, ConnectionError | TimeoutError) or (
            isinstance(one, OSError) and one.errno in _STORAGE_ERRORS
        ):
            reason = f"{type(one).__name__}: {text_of(one)}"
            return ServerTrouble(reason, is_statement_timeout=isinstance(one, TimeoutError))
    return trouble_in(error)


class TwoPhaseTransaction(Transaction):
    """See `Transaction`; its rows wait in memory, its notes are those of the decisions.

    Attributes:
        changed: What is to be noted, by stage.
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
        """Whether a later transaction finds the note of all records that this one has written."""
        return not any(
            unwritten(later.touching(stage, spans(lineages)), lineages)
            for stage, lineages in self._written.items()
        )

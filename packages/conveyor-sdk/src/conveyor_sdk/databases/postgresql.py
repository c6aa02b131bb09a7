"""A PostgreSQL database that handlers write into."""

from __future__ import annotations

import struct
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from conveyor_sdk.databases import noted_changes, state_commits, versioned_states
from conveyor_sdk.databases.contention import Conflict, Fence
from conveyor_sdk.databases.database import (
    ANSWERS,
    TABLE,
    Database,
    SqlTransaction,
    Transaction,
    key,
)
from conveyor_sdk.databases.noted_changes import MARKS
from conveyor_sdk.databases.optimistic_states import OptimisticStates
from conveyor_sdk.databases.remembered_state import RememberedState
from conveyor_sdk.databases.state_commits import COMMITS
from conveyor_sdk.databases.state_table import STATE, Place
from conveyor_sdk.databases.versioned_states import VERSIONS, StageMemory, VersionedStates, rows_of
from conveyor_sdk.databases.written_runs import Changes
from conveyor_sdk.errors import Busy, DefinitionError

if TYPE_CHECKING:
    import psycopg

_CREATE = (
    "SELECT pg_advisory_xact_lock(hashtextextended('conveyor_written', 0))",
    f"CREATE TABLE IF NOT EXISTS {TABLE}"
    " (stage text, first bytea, next bytea, PRIMARY KEY (stage, first))",
    f"CREATE TABLE IF NOT EXISTS {ANSWERS}"
    " (stage text, first bytea, last bytea, answers bytea, PRIMARY KEY (stage, first))",
)
_CREATE_STATE = (
    f"CREATE TABLE IF NOT EXISTS {STATE} (stage text, name text, key text, start bigint,"
    " until bigint, value text, PRIMARY KEY (stage, name, key, start))",
    # All have an end. The condition keeps queries for a key from this index, which is as good as
    # the other one to a server without statistics: they would read the entries of all keys.
    f"CREATE INDEX IF NOT EXISTS {STATE}_until ON {STATE} (stage, name, until)"
    " WHERE until IS NOT NULL",
)
"""Only where it is missing: to make an index that is there takes a lock, and the table's owner."""
_TABLES = f"SELECT to_regclass('{STATE}'), to_regclass('{VERSIONS}'), to_regclass('{COMMITS}')"
_LOCKS = "SELECT pg_advisory_xact_lock(one) FROM unnest(%s::bigint[]) AS one"
STAGES_MAX = 16
"""So many stages have their states remembered: those of pipelines that are gone are forgotten."""
_NEIGHBOURS_SHIFT = 80
"""Lineages without these last bits are equal for records of one partition and way, but for one pair
of neighbours in 2^16 partitions; those may have to be written again."""


class PostgresDatabase(Database):
    """A PostgreSQL database. Handlers get a `psycopg.Connection`, as many at a time as they run.

    Args:
        conninfo: As libpq has it: `postgresql://user:password@host/database`, for
            instance.

    Raises:
        DefinitionError: psycopg is not installed.
    """

    def __init__(self, conninfo: str) -> None:
        try:
            import psycopg  # noqa: PLC0415 - the only database that needs a library
        except ImportError as error:
            raise DefinitionError(
                "PostgresDatabase needs psycopg: pip install 'conveyor-sdk[postgresql]'"
            ) from error
        self._psycopg = psycopg
        self._conninfo = conninfo
        self._lock = threading.Lock()
        self._idle: list[psycopg.Connection] = []
        self._stages: dict[str, StageMemory] = {}
        """Those used last are the last ones."""

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """See `Database`."""
        errors = self._psycopg.errors
        try:
            connection = self._take()
            transaction = PostgresTransaction(self, connection, errors.InsufficientPrivilege)
            try:
                with transaction.memory(), connection.transaction():
                    yield transaction
                    transaction.finish()
            finally:
                if connection.closed or _is_read_only(connection):
                    connection.close()
                else:
                    with self._lock:
                        self._idle.append(connection)
        except (errors.DeadlockDetected, errors.SerializationFailure) as error:
            raise Busy(f"PostgreSQL: {error}", after=0) from error
        except (
            errors.OperationalError,
            errors.InterfaceError,
            errors.ReadOnlySqlTransaction,
        ) as error:
            raise Busy(f"PostgreSQL: {error}", after=1) from error

    def memory_of(self, stage: str) -> StageMemory:
        """Return what is remembered of a stage's states."""
        with self._lock:
            found = self._stages.pop(stage, None) or StageMemory()
            self._stages[stage] = found
            if len(self._stages) > STAGES_MAX:  # one that has it still keeps it until it ends
                del self._stages[next(iter(self._stages))]
            return found

    def named_by(self) -> Database:
        """See `Database`."""
        return self

    def close(self) -> None:
        """See `Database`."""
        with self._lock:
            idle, self._idle = self._idle, []
        for connection in idle:
            connection.close()

    def abandon(self) -> None:
        """See `Database`."""
        self.close()
        self._stages.clear()

    def _take(self) -> psycopg.Connection:
        with self._lock:
            if self._idle:
                return self._idle.pop()
        connection = self._psycopg.connect(self._conninfo, autocommit=True, connect_timeout=10)
        connection.isolation_level = self._psycopg.IsolationLevel.READ_COMMITTED
        try:
            if _is_pooled(connection):
                connection.prepare_threshold = None
            with connection.transaction():
                for statement in _CREATE:
                    connection.execute(statement)
        except BaseException:
            connection.close()
            raise
        return connection


class PostgresTransaction(SqlTransaction):
    """See `Transaction`; others may write at the same time, but not note the same records."""

    def __init__(
        self,
        database: PostgresDatabase,
        connection: psycopg.Connection,
        refusal: type[psycopg.errors.InsufficientPrivilege],
    ) -> None:
        self._database = database
        self._connection = connection
        self._refusal = refusal
        self._memory: StageMemory | None = None
        self._states: VersionedStates | None = None
        self._left: tuple[RememberedState, int] | None = None
        self._is_shared = False
        self._may_dare = False
        self._watermark: int | None = None
        self.optimistic: OptimisticStates | None = None
        """The states, if they were taken without the turn."""
        self.fence = Fence()
        """A call that has several transactions gives the same one to each."""

    @property
    def connection(self) -> psycopg.Connection:
        """What the handler is given. It may change states by it, so they are not remembered.

        Raises:
            Conflict: See `allow_optimism`.
        """
        self._is_shared = True
        self.settle_state()
        return self._connection

    def allow_optimism(self, watermark: int | None) -> None:
        """Let a state be taken without the turn where others use it, too (`optimistic_states`).

        Then the transaction may end with `Conflict`, and has to be made again.

        Args:
            watermark: Of the call, in microseconds of Unix time.
        """
        self._may_dare, self._watermark = True, watermark

    @contextmanager
    def memory(self) -> Iterator[None]:
        """Enclose the transaction: what it has left of states is remembered if it is committed."""
        try:
            yield
            if self._memory is not None and self._left is not None:
                self._memory.remembered, self._memory.version = self._left
                if self.optimistic is not None:
                    self._memory.contention.succeeded()
        except Exception as error:
            states = self.optimistic
            if self._memory is None or states is None or states.conflict is None:
                raise
            self._memory.contention.conflicted()
            if states.left is not None:
                self._memory.remembered, self._memory.version = states.left
            raise Conflict(states.conflict.reason) from error  # whatever a handler has made of it
        finally:
            if self._memory is not None:
                self._memory.lock.release()

    def finish(self) -> None:
        """Do what comes before the commit."""
        self.settle_state()
        if self._states is not None and not self._is_shared:
            self._left = self._states.finish()

    def execute(self, statement: str, values: Sequence[object]) -> Sequence[Sequence[Any]]:
        """See `Transaction`."""
        if self._states is not None:
            return self._states.execute(statement, values)
        return rows_of(self._connection, statement, values)

    def execute_each(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """See `SqlTransaction`."""
        if self._states is not None:
            self._states.prepare(statement)
        if rows:
            with self._connection.cursor() as cursor:
                cursor.executemany(statement.replace("?", "%s"), rows)

    def take_state(self, stage: str) -> None:
        """See `SqlTransaction`; processes with one stage take turns, but see `allow_optimism`."""
        if self.optimistic is not None and self.optimistic.conflict is not None:
            raise self.optimistic.conflict
        if self._states is not None and self._states.stage == stage:
            return
        has_versions, has_commits = self._make_state_tables()
        if self._memory is None:
            self._memory = self._database.memory_of(stage)
            self._memory.lock.acquire()
        turn = _lock_number(f"{STATE} {stage}", 0)
        if not has_versions or self._states is not None:
            self._connection.execute(_LOCKS, ([turn],))
            return
        given = self._connection, stage, turn, self._memory, self.fence
        if (
            self._memory.contention.dares()
            and self._may_dare
            and has_commits
            and not self._is_shared
        ):
            self._states = self.optimistic = OptimisticStates(*given, watermark=self._watermark)
        else:
            self._states = VersionedStates(*given, has_commits=has_commits)
        self._states.begin()

    def fence_calls(self, stage: str) -> None:
        """See `SqlTransaction`."""
        self.take_state(stage)
        if self._has_table(VERSIONS):  # else no call is optimistic
            versioned_states.count_rest(self._connection, stage)

    def _make_state_tables(self) -> tuple[bool, bool]:
        """Make those that are missing; return whether versions and commits can be kept."""
        ((state, versions, commits),) = self._connection.execute(_TABLES).fetchall()
        if state is None:
            self._connection.execute(_CREATE[0])
            for statement in _CREATE_STATE:
                self._connection.execute(statement)
        return (
            versions is not None or self._created(VERSIONS, versioned_states.CREATE),
            commits is not None or self._created(COMMITS, state_commits.CREATE),
        )

    def settle_state(self) -> None:
        """See `SqlTransaction`."""
        if self._states is not None:
            self._states.settle()

    def states_of(self, place: Place) -> VersionedStates | None:
        """See `SqlTransaction`."""
        states = self._states
        return states if states is not None and states.stage == place[0] else None

    def note_changes(self) -> bool:
        """See `SqlTransaction`; it needs the owner of the table."""
        return self._created(MARKS, noted_changes.IN_POSTGRESQL)

    def _created(self, table: str, statements: Sequence[str]) -> bool:
        """Whether a table is there, which is made if that is allowed."""
        if self._has_table(table):
            return True
        self._connection.execute(_CREATE[0])
        if self._has_table(table):
            return True
        try:
            with self._connection.transaction():
                for statement in statements:
                    self._connection.execute(statement)
        except self._refusal:
            return False
        return True

    def _has_table(self, name: str) -> bool:
        (found,) = self._connection.execute("SELECT to_regclass(%s)", (name,)).fetchone() or (None,)
        return found is not None

    @contextmanager
    def part(self) -> Iterator[None]:
        """See `Transaction`."""
        states = self._states
        may_dare, self._may_dare = self._may_dare, False  # what it has read would not be checked
        try:
            with (
                nullcontext() if states is None else states.part(),
                self._connection.transaction(),
            ):
                yield
        except BaseException as error:
            self._states = states  # one that was taken within has lost its lock
            if isinstance(error, Exception) and _is_read_only(self._connection):
                raise Busy("PostgreSQL: the database is read-only", after=1) from error
            raise
        finally:
            self._may_dare = may_dare

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        with self._connection.cursor() as cursor:
            if changes.gone:
                cursor.execute(
                    f"DELETE FROM {TABLE} WHERE stage = %s AND first = ANY(%s)",  # noqa: S608
                    (stage, [key(first) for first in changes.gone]),
                )
            # Where records are parted by their keys, nearly each is a run of its own.
            if runs := [*changes.longer, *changes.new]:
                cursor.execute(
                    f"INSERT INTO {TABLE} SELECT %s, * FROM unnest(%b::bytea[], %b::bytea[])"  # noqa: S608
                    " ON CONFLICT (stage, first) DO UPDATE SET next = excluded.next",
                    (stage, [key(run.first) for run in runs], [key(run.next) for run in runs]),
                )

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """See `Transaction`."""
        self.settle_state()  # all wait for the turn first, so that none waits in a circle
        places = {lineage >> _NEIGHBOURS_SHIFT for lineage in lineages}
        if places:
            locks = sorted(_lock_number(stage, place) for place in places)
            self._connection.execute(_LOCKS, (locks,))


def _is_pooled(connection: psycopg.Connection) -> bool:
    """Whether a pool such as PgBouncer is in between: it names no process of the server's.

    Behind one, a prepared statement may be gone in the next transaction, or be somebody else's.
    """
    found = connection.execute("SELECT pg_backend_pid()").fetchone()
    return found != (connection.info.backend_pid,)


def _is_read_only(connection: psycopg.Connection) -> bool:
    """Whether the server has said so, as it does from version 14 on."""
    if connection.closed:
        return False
    return connection.info.parameter_status("default_transaction_read_only") == "on"


def _lock_number(stage: str, place: int) -> int:
    """Return what an advisory lock is known by."""
    digest = blake2b(f"{stage} {place}".encode(), digest_size=8).digest()
    number: int = struct.unpack("<q", digest)[0]
    return number

"""A PostgreSQL database that handlers write into."""

from __future__ import annotations

import math
import struct
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from conveyor_sdk.destinations.database import (
    ANSWERS,
    DECISIONS,
    TABLE,
    Database,
    SqlTransaction,
    Transaction,
    key,
)
from conveyor_sdk.destinations.deduplication.written_runs import Changes
from conveyor_sdk.destinations.postgresql.schema import CREATE, SCHEMA_LOCK
from conveyor_sdk.destinations.server_trouble import (
    DDL_HINT,
    ServerTrouble,
    postgresql_trouble,
    trouble_in,
)
from conveyor_sdk.destinations.server_waits import ServerWaits
from conveyor_sdk.errors import Busy, DefinitionError
from conveyor_sdk.state.backends import versioned_states
from conveyor_sdk.state.backends.change_tracking import MARKS
from conveyor_sdk.state.backends.contention import Conflict, Fence
from conveyor_sdk.state.backends.optimistic_states import OptimisticStates
from conveyor_sdk.state.backends.state_cache import RememberedState
from conveyor_sdk.state.backends.state_commits import COMMITS
from conveyor_sdk.state.backends.state_table import STATE, Place
from conveyor_sdk.state.backends.versioned_states import (
    VERSIONS,
    StageMemory,
    VersionedStates,
    rows_of,
)

if TYPE_CHECKING:
    import psycopg

    from conveyor_sdk.destinations.postgresql.connection import PostgresConnection

IDLE_S_MIN = 120
IDLE_TIMEOUTS = 4
"""The server ends a transaction that is idle for this many stage timeouts, or `IDLE_S_MIN`."""
_IDLE_S_MAX = 2_000_000
"""PostgreSQL stores the setting as milliseconds in 32 bits."""
_EXISTS = "SELECT 1 FROM pg_class WHERE relname = %s AND pg_table_is_visible(oid)"
"""Unlike `to_regclass` it uses no cache, so it sees a table created during a wait for a lock."""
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
        conninfo: A libpq connection string, such as `postgresql://user:password@host/database`.

    Raises:
        DefinitionError: psycopg is not installed.
    """

    def __init__(self, conninfo: str) -> None:
        try:
            import psycopg  # noqa: PLC0415 - the only database that needs a library

            from conveyor_sdk.destinations.postgresql import connection as postgresql_connection  # noqa: PLC0415
        except ImportError as error:
            raise DefinitionError(
                "PostgresDatabase needs psycopg: pip install 'conveyor-sdk[postgresql]'"
            ) from error
        self._psycopg = psycopg
        self._open = postgresql_connection.PostgresConnection.open
        self._conninfo = conninfo
        self._waits = ServerWaits()
        self._idle_s = IDLE_S_MIN
        self._lock = threading.Lock()
        self._idle: list[PostgresConnection] = []
        self._stages: dict[str, StageMemory] = {}
        """Those used last are the last ones."""

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """See `Database`."""
        try:
            connection = self._take()
            transaction = PostgresTransaction(self, connection)
            try:
                with transaction.memory(), connection.whole_transaction(self._idle_s):
                    yield transaction
                    transaction.finish()
            except self._psycopg.errors.UndefinedTable as error:
                if "conveyor_" not in str(error):
                    raise
                connection.is_reusable = False  # a new connection creates the table
                raise ServerTrouble(f"PostgreSQL: {error.diag.message_primary}.") from error
            finally:
                self._give_back(connection)
        except self._psycopg.Error as error:
            if trouble := postgresql_trouble(error):
                raise trouble from error
            raise

    def allow_calls_of(self, timeout_s: float) -> None:
        """See `Database`."""
        if (idle_s := min(math.ceil(IDLE_TIMEOUTS * timeout_s), _IDLE_S_MAX)) > self._idle_s:
            with self._lock:
                self._idle_s = max(self._idle_s, idle_s)

    def blocked(self, at_least_s: float) -> str | None:
        """See `Database`."""
        if (waited_s := self._waits.longest_s) <= at_least_s:
            return None
        return (
            f"PostgreSQL has not responded for {waited_s:.0f}s. Look for a lock or a slow statement"
            " in pg_stat_activity, and check the network and the connection pooler."
        )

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
            connection.disconnect()

    def abandon(self) -> None:
        """See `Database`."""
        self.close()
        self._stages.clear()

    def _take(self) -> PostgresConnection:
        with self._lock:
            if self._idle:
                return self._idle.pop()
        try:
            connection = self._open(self._conninfo, self._waits)
        except self._psycopg.Error as error:
            raise postgresql_trouble(error) or ServerTrouble(f"PostgreSQL: {error}") from error
        try:
            with connection.whole_transaction(self._idle_s):
                _require_table(connection, TABLE)
                _require_table(connection, ANSWERS)
        except BaseException:
            connection.disconnect()
            raise
        return connection

    def _give_back(self, connection: PostgresConnection) -> None:
        if connection.is_reusable and not connection.closed:
            with self._lock:
                self._idle.append(connection)
        else:
            connection.disconnect()
            self.close()  # after a restart or a failover the idle connections are stale, too


class PostgresTransaction(SqlTransaction):
    """See `Transaction`; others may write at the same time, but not note the same records."""

    def __init__(self, database: PostgresDatabase, connection: PostgresConnection) -> None:
        self._database = database
        self._connection = connection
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
        if _has_table(self._connection, VERSIONS):  # else no call is optimistic
            versioned_states.count_rest(self._connection, stage)

    def _make_state_tables(self) -> tuple[bool, bool]:
        """Make those that are missing; return whether versions and commits can be kept."""
        ((state, versions, commits),) = self._connection.execute(_TABLES).fetchall()
        if state is None:
            _require_table(self._connection, STATE)
        return (
            versions is not None or _create_table(self._connection, VERSIONS) is None,
            commits is not None or _create_table(self._connection, COMMITS) is None,
        )

    def create_decisions(self) -> None:
        """See `SqlTransaction`."""
        _require_table(self._connection, DECISIONS)

    def settle_state(self) -> None:
        """See `SqlTransaction`."""
        if self._states is not None:
            self._states.settle()

    def states_of(self, place: Place) -> VersionedStates | None:
        """See `SqlTransaction`."""
        states = self._states
        return states if states is not None and states.stage == place[0] else None

    def note_changes(self) -> bool:
        """See `SqlTransaction`; creating the triggers needs the owner of the state table."""
        return _create_table(self._connection, MARKS) is None

    def trouble(self, error: BaseException) -> ServerTrouble | None:
        """See `Transaction`."""
        return self._connection.trouble or trouble_in(error)

    @contextmanager
    def part(self) -> Iterator[None]:
        """See `Transaction`."""
        states = self._states
        may_dare, self._may_dare = self._may_dare, False  # what it has read would not be checked
        try:
            with (
                nullcontext() if states is None else states.part(),
                self._connection.savepoint(),
            ):
                yield
        except BaseException as error:
            self._states = states  # one that was taken within has lost its lock
            if not isinstance(error, Busy) and (trouble := self.trouble(error)):
                raise trouble from None  # `error` may have it as its cause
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


def _has_table(connection: PostgresConnection, table: str) -> bool:
    return connection.execute("SELECT to_regclass(%s)", (table,)).fetchone() != (None,)


def _create_table(connection: PostgresConnection, table: str) -> str | None:
    """Create a table if it is missing. Return the server's reason if the role may not."""
    from psycopg import errors  # noqa: PLC0415 - optional

    if _has_table(connection, table):
        return None
    earlier = connection.trouble
    try:
        with connection.transaction():  # a rollback releases the lock
            connection.execute(f"SELECT {SCHEMA_LOCK}")
            if not connection.execute(_EXISTS, (table,)).fetchone():
                for statement in CREATE[table]:
                    connection.execute(statement)
    except (errors.InsufficientPrivilege, errors.InvalidSchemaName) as error:
        connection.trouble = earlier
        return error.diag.message_primary or str(error)
    return None


def _require_table(connection: PostgresConnection, table: str) -> None:
    if reason := _create_table(connection, table):
        connection.trouble = ServerTrouble(
            f"PostgreSQL: cannot create the missing table {table}: {reason}. {DDL_HINT}"
        )
        raise connection.trouble


def _lock_number(stage: str, place: int) -> int:
    """Return what an advisory lock is known by."""
    digest = blake2b(f"{stage} {place}".encode(), digest_size=8).digest()
    number: int = struct.unpack("<q", digest)[0]
    return number

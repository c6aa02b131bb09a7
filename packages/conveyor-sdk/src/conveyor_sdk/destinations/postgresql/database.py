"""PostgreSQL as a destination and state store: connections, transactions and locks."""

from __future__ import annotations

import math
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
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
from conveyor_sdk.state.backends.state_cache import StateCache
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
"""The maximum number of stages whose state is cached, so that deleted pipelines are evicted."""
_NEIGHBOURS_SHIFT = 80
"""Without these low bits, the IDs of one partition and path are equal and share a lock. About one
partition in 2^16 straddles a boundary, and its records may have to be written again.
"""


class PostgresDatabase(Database):
    """A PostgreSQL database for exactly-once sinks and for the state of transforms.

    ```python
    @sink(destination=PostgresDatabase("postgresql://app@localhost/shop"))
    def save(order: dict, db) -> None:
        db.execute("INSERT INTO orders VALUES (%s, %s)", (order["id"], order["total"]))
    ```

    The handler's `db` is a `psycopg.Connection` inside a transaction, which Conveyor commits. Each
    concurrent call has its own connection.

    Args:
        conninfo: A libpq connection string, such as `postgresql://user:password@host/database`,
            or a function that returns one for each new connection.

    Raises:
        DefinitionError: The extra `postgresql` is not installed.
    """

    def __init__(self, conninfo: str | Callable[[], str]) -> None:
        try:
            import psycopg  # noqa: PLC0415 - an extra

            from conveyor_sdk.destinations.postgresql import connection as postgresql_connection  # noqa: PLC0415
        except ImportError as error:
            raise DefinitionError(
                "PostgresDatabase needs psycopg; install the extra conveyor-sdk[postgresql]"
            ) from error
        self._psycopg = psycopg
        self._open = postgresql_connection.PostgresConnection.open
        self._conninfo = conninfo
        self._waits = ServerWaits()
        self._idle_s = IDLE_S_MIN
        self._lock = threading.Lock()
        self._idle: list[PostgresConnection] = []
        self._stages: dict[str, StageMemory] = {}
        """The cache of each stage, with the most recently used last."""

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Run a transaction on a pooled connection, and commit it when the block ends."""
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
        """Raise the idle-in-transaction timeout to suit a stage with this call timeout."""
        if (idle_s := min(math.ceil(IDLE_TIMEOUTS * timeout_s), _IDLE_S_MAX)) > self._idle_s:
            with self._lock:
                self._idle_s = max(self._idle_s, idle_s)

    def blocked(self, at_least_s: float) -> str | None:
        """Describe a statement that has waited longer than `at_least_s`, if there is one."""
        if (waited_s := self._waits.longest_s) <= at_least_s:
            return None
        return (
            f"PostgreSQL has not responded for {waited_s:.0f}s. Look for a lock or a slow statement"
            " in pg_stat_activity, and check the network and the connection pooler."
        )

    def memory_of(self, stage: str) -> StageMemory:
        """Return the cache of a stage's state."""
        with self._lock:
            found = self._stages.pop(stage, None) or StageMemory()
            self._stages[stage] = found
            # A transaction that is using the evicted cache keeps it until it ends.
            if len(self._stages) > STAGES_MAX:
                del self._stages[next(iter(self._stages))]
            return found

    def named_by(self) -> Database:
        """Return this database, which stores its own deduplication records."""
        return self

    def close(self) -> None:
        """Close idle connections. The next transaction reconnects."""
        with self._lock:
            idle, self._idle = self._idle, []
        for connection in idle:
            connection.disconnect()

    def abandon(self) -> None:
        """Close idle connections and drop cached state, as if the process had been killed."""
        self.close()
        self._stages.clear()

    def _take(self) -> PostgresConnection:
        with self._lock:
            if self._idle:
                return self._idle.pop()
        conninfo = self._conninfo() if callable(self._conninfo) else self._conninfo
        try:
            connection = self._open(conninfo, self._waits)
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
    """A PostgreSQL transaction. Others may run concurrently, but not commit the same records."""

    def __init__(self, database: PostgresDatabase, connection: PostgresConnection) -> None:
        self._database = database
        self._connection = connection
        self._memory: StageMemory | None = None
        self._states: VersionedStates | None = None
        self._left: tuple[StateCache, int] | None = None
        self._is_shared = False
        self._may_dare = False
        self._watermark: int | None = None
        self.optimistic: OptimisticStates | None = None
        """The states, if they were opened optimistically, without the stage lock."""
        self.fence = Fence()
        """The fence, which all transactions of one call share."""

    @property
    def connection(self) -> psycopg.Connection:
        """The handler's `db`. SQL may change state through it, so using it disables the cache.

        Raises:
            Conflict: See `allow_optimism`.
        """
        self._is_shared = True
        self.settle_state()
        return self._connection

    def allow_optimism(self, watermark: int | None) -> None:
        """Allow contended state to be used without the stage lock (`optimistic_states.py`).

        The transaction may then end with `Conflict`, and the caller must retry it.

        Args:
            watermark: The call's watermark, in microseconds of Unix time.
        """
        self._may_dare, self._watermark = True, watermark

    @contextmanager
    def memory(self) -> Iterator[None]:
        """Wrap the transaction, and cache its resulting state if it commits."""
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
            # The handler may have wrapped the conflict in another exception.
            raise Conflict(states.conflict.reason) from error
        finally:
            if self._memory is not None:
                self._memory.lock.release()

    def finish(self) -> None:
        """Write pending state changes before the commit."""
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
        """Take the stage lock, unless the state is used optimistically; see `allow_optimism`."""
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
        if _has_table(self._connection, VERSIONS):  # Without this table, no call is optimistic.
            versioned_states.count_rest(self._connection, stage)

    def _make_state_tables(self) -> tuple[bool, bool]:
        """Create missing state tables. Return whether the versions and commits tables exist."""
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
        # Reads inside a savepoint would not be validated.
        may_dare, self._may_dare = self._may_dare, False
        try:
            with (
                nullcontext() if states is None else states.part(),
                self._connection.savepoint(),
            ):
                yield
        except BaseException as error:
            self._states = states  # State opened inside the savepoint has lost its lock.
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
            # When records are partitioned by key, nearly every record is a separate run.
            if runs := [*changes.longer, *changes.new]:
                cursor.execute(
                    f"INSERT INTO {TABLE} SELECT %s, * FROM unnest(%b::bytea[], %b::bytea[])"  # noqa: S608
                    " ON CONFLICT (stage, first) DO UPDATE SET next = excluded.next",
                    (stage, [key(run.first) for run in runs], [key(run.next) for run in runs]),
                )

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """See `Transaction`."""
        self.settle_state()  # Always take the stage lock first, to avoid deadlocks.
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
    """Return the key of an advisory lock."""
    digest = blake2b(f"{stage} {place}".encode(), digest_size=8).digest()
    number: int = struct.unpack("<q", digest)[0]
    return number

"""MySQL or MariaDB as a transactional destination: connections, transactions and locks."""

# ruff: noqa: S608 - values are escaped

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import pymysql

from conveyor_connectors.mysql.dialect import MysqlSession, outcome_of
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.sql.dialect import LOCK_WAIT_S, Backend, Session
from conveyor_connectors.shared.sql.settings import Address
from conveyor_sdk import Busy
from conveyor_sdk.destinations.database import TABLE, Database, Transaction, key, stored_runs
from conveyor_sdk.destinations.deduplication.written_runs import Changes, Run
from conveyor_sdk.destinations.server_trouble import ServerTrouble
from conveyor_sdk.destinations.server_waits import ServerWaits

CONNECT_TIMEOUT_S = 10
RESPONSE_TIMEOUT_S = 300
_AREAS_AT_ONCE = 64
_SETTINGS = (
    "SET sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION,NO_AUTO_VALUE_ON_ZERO',"
    f" time_zone = '+00:00', lock_wait_timeout = {LOCK_WAIT_S}, innodb_lock_wait_timeout = 20,"
    " wait_timeout = 120"  # The server releases the locks of a frozen writer.
)
_CREATE = (
    f"CREATE TABLE IF NOT EXISTS {TABLE} (stage VARBINARY(1000), first BINARY(16),"
    " next BINARY(16), PRIMARY KEY (stage, first)) ENGINE=InnoDB"
)


class Link:
    """One connection, which is reopened when it has failed or expired."""

    def __init__(self, backend: MysqlBackend, *, writes: bool) -> None:
        self._backend, self._writes = backend, writes
        self._connection: pymysql.Connection[Any] | None = None
        self._packet_bytes = 0

    @contextmanager
    def transaction(self) -> Iterator[MysqlSession]:
        """Commit when the block ends. After any failure, disconnect, which rolls back."""
        try:
            connection = self._begun()
            session = MysqlSession(connection, self._packet_bytes)
            yield session
            session.log.check()
            connection.commit()
        except BaseException as error:
            self.close()
            if not isinstance(error, pymysql.Error):
                raise
            raise ServerTrouble(outcome_of(error).reason) from None

    def close(self) -> None:
        """Close the connection."""
        connection, self._connection = self._connection, None
        if connection is not None:
            with suppress(pymysql.Error):
                connection.close()

    def _begun(self) -> pymysql.Connection[Any]:
        if self._connection is not None:
            with suppress(pymysql.Error):
                self._connection.begin()
                return self._connection
            self.close()
        connection = self._connection = self._backend.connect()
        access = "READ WRITE" if self._writes else "READ ONLY"
        with connection.cursor() as cursor:
            cursor.execute(_SETTINGS)
            cursor.execute(f"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, {access}")
            cursor.execute("SELECT @@max_allowed_packet")
            self._packet_bytes = int(cursor.fetchall()[0][0])
            # Even with IF NOT EXISTS, the statement needs the privilege.
            if self._writes and not cursor.execute("SHOW TABLES LIKE %s", [TABLE]):
                cursor.execute(_CREATE)
        connection.begin()
        return connection


class MysqlTransaction(Transaction):
    """A transaction. Others may run concurrently, but a stage's commits take turns."""

    connection: MysqlSession
    history_max = 100_000

    def __init__(self, session: MysqlSession) -> None:
        self.connection = session

    @contextmanager
    def part(self) -> Iterator[None]:
        """See `Transaction`."""
        session, log = self.connection, self.connection.log
        mark = len(log.steps)
        with session.outcomes():
            log.write(partial(session.query, f"SAVEPOINT part{mark}"))
        try:
            yield
        except BaseException:
            del log.steps[mark:]
            if log.is_intact:  # This fails if a deadlock has rolled the whole transaction back.
                log.attempt(partial(session.query, f"ROLLBACK TO part{mark}"))
            raise

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """See `Transaction`."""
        found = self.touching(stage, [within])
        return [run for run in found if within.first <= run.first < within.next]

    def touching(self, stage: str, areas: Sequence[Run]) -> Sequence[Run]:
        """See `Transaction`; each range costs two index lookups."""
        runs = f"SELECT first, next FROM {TABLE} WHERE stage = {self._stage(stage)}"
        queries = [
            f"({runs} AND first BETWEEN {start} AND {end}) UNION ALL (SELECT * FROM"
            f" ({runs} AND first < {start} ORDER BY first DESC LIMIT 1) AS earlier"
            f" WHERE next >= {start})"
            for start, end in (map(self._id, area) for area in areas)
        ]
        found: set[Run] = set()
        for first in range(0, len(queries), _AREAS_AT_ONCE):
            statement = " UNION ALL ".join(queries[first : first + _AREAS_AT_ONCE])
            found.update(stored_runs(self.connection.query(statement)))
        return sorted(found)

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        name = self._stage(stage)
        self.connection.write_rows(
            f"DELETE FROM {TABLE} WHERE stage = {name} AND first IN (",
            [[self._id(first)] for first in changes.gone],
            ")",
        )
        self._store(name, [*changes.longer, *changes.new])

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """See `Transaction`. The lock is that of a row, under a name that no stage can have."""
        self._store(self._stage(f"lock {stage}"), [Run(0, 0)])

    def _store(self, name: str, runs: Sequence[Run]) -> None:
        self.connection.write_rows(
            f"INSERT INTO {TABLE} VALUES ",
            [[name, *map(self._id, run)] for run in runs],
            " ON DUPLICATE KEY UPDATE next = VALUES(next)",
        )

    def _stage(self, stage: str) -> str:
        return self.connection.literal(stage.encode())

    def _id(self, record_id: int) -> str:
        return self.connection.literal(key(record_id))


class MysqlDatabase(Database):
    """The destination of the `mysql` sink. Each concurrent transaction has its own connection."""

    keeps_answers = False

    def __init__(self, backend: MysqlBackend) -> None:
        self._backend = backend
        self._idle: list[Link] = []
        self._lock = threading.Lock()
        self._waits = ServerWaits()

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """See `Database`."""
        with self._lock:
            link = self._idle.pop() if self._idle else Link(self._backend, writes=True)
        with self._waits, link.transaction() as session:
            yield MysqlTransaction(session)
        with self._lock:
            self._idle.append(link)

    def blocked(self, at_least_s: float) -> str | None:
        """See `Database`."""
        if (waited_s := self._waits.longest_s) <= at_least_s:
            return None
        return (
            f"A MySQL transaction has been running for {waited_s:.0f}s. Look for a lock or a slow"
            " statement with SHOW PROCESSLIST, and check the network."
        )

    def named_by(self) -> Database:
        """Return this database, which stores its own deduplication records."""
        return self

    def close(self) -> None:
        """See `Database`."""
        with self._lock:
            idle, self._idle = self._idle, []
        for link in idle:
            link.close()


class MysqlBackend(Backend):
    """A database of MySQL or MariaDB."""

    def __init__(self, address: Address, password: str, ca: str | None, policy: Policy) -> None:
        policy.check_connect(address.host, address.port)
        self.label = f"{address.host}:{address.port}/{address.database}"
        self._address, self._password, self._ca, self._policy = address, password, ca, policy
        self._reader = Link(self, writes=False)

    def connect(self) -> pymysql.Connection[Any]:
        """Connect to one of the addresses that the policy allows now."""
        host, port, user, database, _ = self._address
        connection = pymysql.connect(
            host=host,
            port=port,
            user=user,
            password=self._password.encode(),
            database=database,
            charset="utf8mb4",
            local_infile=False,
            read_timeout=CONNECT_TIMEOUT_S,
            write_timeout=RESPONSE_TIMEOUT_S,
            defer_connect=True,
            **self._tls(),
        )
        problem: OSError | None = None
        for address in self._policy.addresses(host, port):
            try:
                opened = socket.create_connection((address, port), CONNECT_TIMEOUT_S)
            except OSError as error:
                problem = error
                continue
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            connection.connect(opened)
            connection._read_timeout = RESPONSE_TIMEOUT_S  # type: ignore[attr-defined]
            return connection
        raise ServerTrouble(
            f"cannot connect to {host}:{port}: {problem}. Check url, and that MySQL is running."
        )

    def _tls(self) -> dict[str, Any]:
        mode = self._address.options.get("sslmode", "verify-full" if self._ca else "prefer")
        if mode in ("disable", "prefer"):
            return {"ssl_disabled": mode == "disable"}
        try:
            context = ssl.create_default_context(cadata=self._ca)
        except (ssl.SSLError, ValueError, TypeError) as error:
            raise Busy(f"ca is not a certificate in PEM format: {error}") from None
        context.check_hostname = mode == "verify-full"
        if mode == "require" and self._ca is None:
            context.verify_mode = ssl.CERT_NONE
        return {"ssl": context}

    def destination(self) -> Database:
        """See `Backend`."""
        return MysqlDatabase(self)

    @contextmanager
    def reading(self) -> Iterator[Session]:
        """See `Backend`."""
        with self._reader.transaction() as session:
            yield session

    def close(self) -> None:
        """See `Backend`."""
        self._reader.close()

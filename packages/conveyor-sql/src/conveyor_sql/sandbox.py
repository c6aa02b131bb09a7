"""Runs a user's SQL in an in-memory DuckDB database that can reach nothing else."""

from __future__ import annotations

import json
import math
import os
import threading
import weakref
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import duckdb
import pyarrow as pa

from conveyor_sdk.errors import DefinitionError
from conveyor_sql.errors import DataError, LimitError, QueryError, character_index
from conveyor_sql.macros import MACROS, PARTIAL_MACROS
from conveyor_sql.result_types import exported, with_plain_booleans

MEMORY_BYTES = 1 << 30
TIMEOUT_S = 20.0

_CONFIG: dict[str, Any] = {
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "allow_community_extensions": False,
    "allow_persistent_secrets": False,
    "python_enable_replacements": False,
    "temp_directory": "",
    "arrow_lossless_conversion": True,
    # With only the caller's thread, a redelivered batch gives the same rows in the same order.
    "threads": 1,
    "async_threads": 0,
}
_LOCKDOWN = """
SET Calendar = 'gregorian';
SET enable_progress_bar = false;
SET errors_as_json = true;
SET enable_external_access = false;
SET lock_configuration = true;
"""
_CHUNK_ROWS = 1 << 17
_CACHED_STATEMENTS = 256
_MESSAGE_CHARACTERS = 1_000
_FAILURES = (duckdb.Error, pa.ArrowException, OSError)
"""An error in the middle of a result is raised by Arrow's reader."""


class _Slot:
    """The rows behind a view. Replacing them is much faster than registering a table.

    DuckDB cannot push filters into this object, so it never leaves a comparison to Arrow.
    """

    def __init__(self, schema: pa.Schema) -> None:
        self.schema = schema
        self.table: pa.Table | None = None

    def __arrow_c_schema__(self) -> object:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        if self.table is None:
            raise LookupError("the query reads a table that was not passed to it")
        return self.table.__arrow_c_stream__()


class Sandbox:
    """A database without files, connections, extensions or changeable settings.

    It opens on first use, and again in a forked child. Threads take turns.

    Args:
        time_zone: The zone in which SQL interprets a TIMESTAMPTZ.
        memory_bytes: Limits DuckDB's working memory, including the loaded tables, and separately
            the size of a result. DuckDB does not count the values that scalar functions return.
        timeout_s: Limits each execution.
    """

    def __init__(
        self,
        *,
        time_zone: str = "UTC",
        memory_bytes: int = MEMORY_BYTES,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self.time_zone, self.memory_bytes, self.timeout_s = time_zone, memory_bytes, timeout_s
        self._lock = threading.RLock()
        self._connection: duckdb.DuckDBPyConnection | None = None
        self._loaded: dict[str, pa.Table] = {}
        self._slots: dict[str, _Slot] = {}
        self._statements: dict[str, duckdb.Statement] = {}
        _sandboxes.add(self)

    def run(self, sql: str, tables: Mapping[str, pa.Table] | None = None) -> pa.Table:
        """Run one SELECT statement on the given tables and the loaded ones.

        Another query sees the result with the same SQL types, except for ENUM and collations.

        Raises:
            QueryError: The statement is invalid for these columns. Its position refers to `sql`.
            DataError: It fails on a value.
            LimitError: It needs too much memory or time.
        """
        with self._bound(sql, tables or {}) as relation:
            chunks, size = [], 0
            with relation.to_arrow_reader(_CHUNK_ROWS) as reader:
                for chunk in reader:
                    chunks.append(chunk)
                    size += chunk.get_total_buffer_size()
                    if size > self.memory_bytes:
                        raise self._out_of_memory()
                return with_plain_booleans(pa.Table.from_batches(chunks, reader.schema))

    def describe(
        self, sql: str, tables: Mapping[str, pa.Table] | None = None
    ) -> list[tuple[str, str]]:
        """Return the name and SQL type of each result column, without running the statement."""
        with self._bound(sql, tables or {}) as relation:
            return list(zip(relation.columns, map(str, relation.types), strict=True))

    def exported(self, table: pa.Table) -> pa.Table:
        """Convert a result to the types that downstream stages read.

        Raises:
            DataError: A HUGEINT does not fit in 64 bits, or a time is infinite.
        """
        return exported(table, self._cast)

    def load(self, name: str, table: pa.Table) -> None:
        """Create or replace a table that every query can read. A failure keeps the former one."""
        with self._lock:
            try:
                _store(self._open(), name, table)
            except _FAILURES as error:
                raise self._failure(error) from None
            self._loaded[name] = table

    def close(self) -> None:
        """Free the database's memory. It opens again when it is used."""
        with self._lock:
            if self._connection is not None:
                self._connection.close()
            self._connection = None

    def _open(self) -> duckdb.DuckDBPyConnection:
        if self._connection is None:
            connection = duckdb.connect(config=_CONFIG | {"memory_limit": f"{self.memory_bytes}B"})
            try:
                connection.execute("SET TimeZone = '{}'".format(self.time_zone.replace("'", "''")))
            except duckdb.Error:
                raise DefinitionError(
                    f"unknown time zone {self.time_zone!r}; write it like Europe/Berlin"
                ) from None
            connection.execute(MACROS + PARTIAL_MACROS)
            limit = f"SET max_execution_time = {math.ceil(self.timeout_s * 1000)};"
            connection.execute(limit + _LOCKDOWN)
            for name, table in self._loaded.items():
                _store(connection, name, table)
            self._connection, self._slots = connection, {}
        return self._connection

    @contextmanager
    def _bound(self, sql: str, tables: Mapping[str, pa.Table]) -> Iterator[duckdb.DuckDBPyRelation]:
        with self._lock:
            try:
                connection = self._open()
                for name, table in tables.items():
                    self._slot(connection, name, table.schema).table = table
                yield self._bind(connection, sql)
            except _FAILURES as error:
                raise self._failure(error) from None
            finally:
                for slot in self._slots.values():
                    slot.table = None

    def _slot(self, connection: duckdb.DuckDBPyConnection, name: str, schema: pa.Schema) -> _Slot:
        slot = self._slots.get(name.lower())
        if slot is None or not slot.schema.equals(schema, check_metadata=True):
            slot = _Slot(schema)
            connection.register(name, slot)
            self._slots[name.lower()] = slot
        return slot

    def _bind(self, connection: duckdb.DuckDBPyConnection, sql: str) -> duckdb.DuckDBPyRelation:
        if sql not in self._statements:
            if len(self._statements) >= _CACHED_STATEMENTS:
                del self._statements[next(iter(self._statements))]
            self._statements[sql] = _parse(connection, sql)
        try:
            return connection.sql(self._statements[sql])
        except (duckdb.OutOfMemoryException, duckdb.InterruptException, duckdb.FatalException):
            raise
        except duckdb.Error as error:
            try:
                connection.execute(self._statements[sql])  # Only this call reports the position.
            except duckdb.Error as located:
                raise _query_error(located, sql) from None
            raise _query_error(error, sql) from None

    def _cast(self, column: pa.Table, kind: pa.DataType) -> pa.ChunkedArray:
        target = pa.table({"target": pa.nulls(0, kind)})
        sql = 'SELECT cast_to_type(#1, (FROM "$target")) FROM "$column"'
        return self.run(sql, {"$column": column, "$target": target}).column(0)

    def _failure(self, error: Exception) -> Exception:
        kind, message, _ = _details(error)
        if kind == "Out of Memory" or isinstance(error, MemoryError):
            return self._out_of_memory()
        if kind == "INTERRUPT":
            return LimitError(
                f"the query ran for more than {self.timeout_s:g}s; simplify it, or raise `timeout`"
            )
        if kind in ("INTERNAL", "FATAL"):  # The database may reject all further queries.
            self.close()
        return DataError(message)

    def _out_of_memory(self) -> LimitError:
        return LimitError(
            f"the query needs more than {self.memory_bytes / (1 << 20):g} MiB of memory; simplify "
            "it, or raise `maxMemory`"
        )

    def _after_fork(self) -> None:
        _inherited.append(self._connection)
        self._lock, self._connection = threading.RLock(), None


def _parse(connection: duckdb.DuckDBPyConnection, sql: str) -> duckdb.Statement:
    try:
        statements = connection.extract_statements(sql)
    except duckdb.Error as error:
        raise _query_error(error, sql) from None
    if [statement.type for statement in statements] != [duckdb.StatementType.SELECT]:
        raise QueryError("a query must be one SELECT statement", query=sql)
    return statements[0]


def _store(connection: duckdb.DuckDBPyConnection, name: str, table: pa.Table) -> None:
    quoted = name.replace('"', '""')
    connection.register("$loading", table)
    try:
        connection.execute(f'CREATE OR REPLACE TABLE "{quoted}" AS FROM "$loading"')
    finally:
        connection.unregister("$loading")


def _details(error: Exception) -> tuple[str, str, list[int]]:
    """Return an error's kind, its message, and its offset and length in bytes, if known."""
    kind, _, text = str(error).partition(" Error: ")
    try:
        fields = json.loads(text)
        message, place = fields["exception_message"], json.loads(fields.get("location", "[]"))
    except (ValueError, KeyError, TypeError):
        message, place = text or kind, []
    message = " ".join(message.partition("\n\tCandidate functions:")[0].split("\n"))
    return kind, message[:_MESSAGE_CHARACTERS].strip(), place


def _query_error(error: Exception, sql: str) -> QueryError:
    kind, message, place = _details(error)
    rewrite = "Declare files and databases under `tables`." if kind == "Permission" else ""
    if not place:
        return QueryError(message, query=sql, rewrite=rewrite)
    start, end = character_index(sql, place[0]), character_index(sql, sum(place))
    return QueryError(message, query=sql, position=start, length=end - start, rewrite=rewrite)


def _after_fork() -> None:
    for sandbox in _sandboxes:
        sandbox._after_fork()


_sandboxes: weakref.WeakSet[Sandbox] = weakref.WeakSet()
_inherited: list[object] = []
"""The parent's connections. Closing one could wait for a lock that the parent's thread held."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)

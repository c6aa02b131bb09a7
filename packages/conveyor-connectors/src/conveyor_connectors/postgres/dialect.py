"""PostgreSQL. Rows are written with the SDK's `db.write`, which uses `COPY`."""

# ruff: noqa: S608 - identifiers are quoted, and values are parameters or escaped

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import lru_cache
from typing import IO, Any, ClassVar

import msgspec
import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.sql import Literal

from conveyor_connectors.connector import Finding
from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.sql.dialect import (
    CHECK_HINT,
    LOCK_WAIT_S,
    Backend,
    Columns,
    Session,
)
from conveyor_connectors.shared.sql.schema import Column, Index, Table, name_parts
from conveyor_connectors.shared.sql.settings import Address
from conveyor_connectors.shared.sql.staged import STAGING, delete_statement, merge_statements
from conveyor_connectors.shared.sql.writing.arrays import arrow_table, listed
from conveyor_sdk import Busy, Reject
from conveyor_sdk.destinations.database import ANSWERS, TABLE, Database
from conveyor_sdk.destinations.postgresql.connection import connect_options
from conveyor_sdk.destinations.postgresql.database import PostgresDatabase
from conveyor_sdk.destinations.server_trouble import DDL_HINT, postgresql_trouble
from conveyor_sdk.destinations.sql_tables import on_conflict

_COLUMNS = """
SELECT a.attname::text, base.typname::text, base.typcategory = 'A',
       format_type(a.atttypid, a.atttypmod),
       format_type(base.oid, greatest(a.atttypmod, declared.typtypmod)),
       a.attnotnull, a.atthasdef OR a.attidentity <> '' OR declared.typdefault IS NOT NULL
FROM pg_class c
LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
LEFT JOIN pg_type declared ON declared.oid = a.atttypid
LEFT JOIN pg_type base ON base.oid = coalesce(nullif(declared.typbasetype, 0), declared.oid)
WHERE c.oid = to_regclass(%s) ORDER BY a.attnum
"""
_INDEXES = """
SELECT array(SELECT coalesce(a.attname::text, '')
             FROM unnest(i.indkey) WITH ORDINALITY AS k (number, place)
             LEFT JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = k.number
             WHERE k.place <= i.indnkeyatts ORDER BY k.place),
       i.indisunique AND i.indimmediate, i.indisprimary
FROM pg_index i WHERE i.indrelid = to_regclass(%s) AND i.indisvalid AND i.indpred IS NULL
"""
_KINDS = {
    **dict.fromkeys(("int2", "int4", "int8"), "integer"),
    **dict.fromkeys(("float4", "float8"), "float"),
    **dict.fromkeys(("text", "varchar", "bpchar"), "text"),
    **dict.fromkeys(("json", "jsonb"), "json"),
    **{name: name for name in ("date", "time", "timestamp", "timestamptz", "uuid")},
    **{"numeric": "decimal", "bool": "boolean", "bytea": "binary"},
}
_BITS = {"int2": 16, "int4": 32, "float4": 32}
_TYPE = re.compile(
    r'(?:[a-z][a-z0-9_]*(?: varying| precision)?|"char"'
    r"|interval (?:(?:year|day|hour|minute) to )?(?:year|month|day|hour|minute|second))"
    r"(?:\([0-9]+(?:,-?[0-9]+)?\))?(?: with(?:out)? time zone)?(?:\[\])?"
)
_PARSED = ("float", "decimal", "date", "time", "timestamp", "timestamptz", "uuid")
_REJECTED = ("21", "22", "23", "44", "54", "P0", "42501", "42701", "428C9")
"""The SQLSTATE classes and codes that a row causes, unless the SDK blames the server."""
_READ_SETTINGS = (
    "SET TRANSACTION READ ONLY; SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = postgres;"
    " SET LOCAL extra_float_digits = 3"
)


class PostgresSession(Session):
    """See `Session`."""

    dialect = "postgres"
    errors = psycopg.Error
    types: ClassVar = {
        **{name: name for name in ("text", "boolean", "date", "time", "timestamp", "uuid")},
        **{"integer": "bigint", "float": "double precision", "decimal": "numeric"},
        **{"timestamptz": "timestamptz", "binary": "bytea", "json": "jsonb"},
    }
    decimal_max = (1000, 1000)
    name_bytes_max = 63

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def query(self, statement: str, values: Sequence[object] = ()) -> Sequence[Sequence[Any]]:
        """See `Session`. Without values, a `%` in an identifier is not a placeholder."""
        cursor = self._connection.execute(
            statement, values or None, prepare=None if values else False
        )
        return cursor.fetchall() if cursor.description else []

    def table_sql(self, name: str) -> str:
        """See `Session`."""
        return ".".join(map(self.quote, name_parts(name, lower=True)))

    def describe(self, name: str) -> Table | None:
        """See `Session`."""
        sql = self.table_sql(name)
        if not (rows := self.query(_COLUMNS, [sql])):
            return None
        indexes = [Index(tuple(names), *rest) for names, *rest in self.query(_INDEXES, [sql])]
        return Table(sql, {row[0]: _column(row) for row in rows if row[0]}, indexes)

    def outcome(self, error: psycopg.Error) -> Busy | Reject:
        """See `Session`."""
        code, diag = error.sqlstate or "", error.diag
        if trouble := postgresql_trouble(error):
            return Busy(f"{trouble.reason} {CHECK_HINT}") if code == "42501" else trouble
        if not code.startswith(_REJECTED):
            return Busy(f"PostgreSQL: {diag.message_primary or error} (SQLSTATE {code}).")
        column = re.search(r"\bcolumn [^\n]{1,80}", diag.context or "")
        details = (diag.message_primary, column and column[0], diag.message_detail)
        return Reject("; ".join(filter(None, details)))

    def inspect(self, name: str, needed: Sequence[str]) -> tuple[Table | None, list[Finding]]:
        """See `Session`. Without access to a schema, even looking for its table is an error."""
        rows = self.query(
            "SELECT current_user::text, nspname::text FROM pg_namespace"
            " WHERE nspname = %s AND NOT has_schema_privilege(oid, 'USAGE')",
            [["", *name_parts(name, lower=True)][-2]],
        )
        for user, schema in rows:
            message = f"the role {user} cannot use the schema {schema}"
            remedy = f"GRANT USAGE ON SCHEMA {self.quote(schema)} TO {self.quote(user)};"
            return None, [Finding("privileges", "error", message, remedy)]
        return super().inspect(name, needed)

    def privileges(self, name: str, table: Table | None, needed: Sequence[str]) -> list[Finding]:
        """See `Session`."""
        ((user, database, schema),) = self.query(
            "SELECT current_user::text, current_database()::text, current_schema()::text"
        )
        role, fixes = self.quote(user), []
        if table is None and "ALTER" in needed:
            schema = [schema or "public", *name_parts(name, lower=True)][-2]
            if not self.query("SELECT 1 FROM pg_namespace WHERE nspname = %s", [schema]):
                fixes.append(f"CREATE SCHEMA {self.quote(schema)} AUTHORIZATION {role};")
            elif not self._has("schema", schema, "CREATE"):
                fixes.append(f"GRANT CREATE ON SCHEMA {self.quote(schema)} TO {role};")
        elif table and (
            missing := [
                one for one in needed if one != "ALTER" and not self._has("table", table.sql, one)
            ]
        ):
            fixes.append(f"GRANT {', '.join(missing)} ON {table.sql} TO {role};")
        if {"SELECT", "INSERT"} <= set(needed) and not self._has("database", database, "TEMPORARY"):
            fixes.append(f"GRANT TEMPORARY ON DATABASE {self.quote(database)} TO {role};")
        message = f"the role {user} lacks privileges for {name}"
        findings = [Finding("privileges", "error", message, " ".join(fixes))] if fixes else []
        owns = "SELECT pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = to_regclass(%s)"
        if table is not None and "ALTER" in needed and not self.query(owns, [table.sql])[0][0]:
            message = f"the role {user} does not own {name}, so it cannot add columns"
            remedy = f"ALTER TABLE {table.sql} OWNER TO {role}; or set schema: freeze"
            findings.append(Finding("privileges", "warning", message, remedy))
        return findings + (self._write_findings(user) if "INSERT" in needed else [])

    def _write_findings(self, user: str) -> list[Finding]:
        if self.query("SELECT pg_is_in_recovery()")[0][0]:
            return [Finding("server", "error", "the server is a standby", "set url to the primary")]
        ((schema, written, outputs),) = self.query(
            "SELECT current_schema()::text, to_regclass(%s), to_regclass(%s)", [TABLE, ANSWERS]
        )
        is_usable = (written and outputs) or (schema and self._has("schema", schema, "CREATE"))
        needed = ("SELECT", "INSERT", "UPDATE", "DELETE") if written else ()
        if is_usable and all(self._has("table", TABLE, one) for one in needed):
            return []
        message = (
            f"the role {user} cannot create or use {TABLE}, which has the written records' IDs"
        )
        return [Finding("privileges", "error", message, DDL_HINT.replace("ROLE", user))]

    def _has(self, kind: str, name: str, privilege: str) -> bool:
        return bool(self.query(f"SELECT has_{kind}_privilege(%s, %s)", [name, privilege])[0][0])

    def add_statements(self, table: Table, columns: Sequence[Column]) -> list[str]:
        """See `Session`."""
        added = ", ".join(f"ADD COLUMN IF NOT EXISTS {self.definition(one)}" for one in columns)
        return [f"ALTER TABLE {table.sql} {added}"]

    def alter(self, name: str, statements: Sequence[str]) -> None:
        """See `Session`. Without the advisory lock, one of two concurrent creations would fail."""
        ((before,),) = self.query("SHOW lock_timeout")
        self.query(f"SET LOCAL lock_timeout = '{LOCK_WAIT_S}s'")
        lock = f"conveyor table {name_parts(name, lower=True)[-1]}"
        self.query("SELECT pg_advisory_xact_lock(hashtextextended(%s, 0))", [lock])
        for statement in statements:
            self.query(statement)
        self.query("SELECT set_config('lock_timeout', %s, true)", [before])

    def insert(self, table: Table, columns: Columns) -> None:
        """See `Session`."""
        self._connection.write(arrow_table(table, columns), table.sql)

    def merge(self, table: Table, columns: Columns, keys: Sequence[str], *, update: bool) -> None:
        """See `Session`."""
        names, staged = self.listed(columns), f"pg_temp.{STAGING}"
        if table.version:
            self._merge_versions(table, columns, keys)
        elif not table.is_satisfied_by(columns):
            statements = merge_statements(table, staged, columns, keys, update=update)
            self._apply(table, columns, statements)
        elif update:
            self._connection.write(arrow_table(table, columns), table.sql, key=keys)
        else:
            statement = (
                f"INSERT INTO {table.sql} ({names}) OVERRIDING SYSTEM VALUE"
                f" SELECT {names} FROM {staged} ON CONFLICT ({self.listed(keys)}) DO NOTHING"
            )
            self._apply(table, columns, [statement])

    def delete(self, table: Table, keys: Columns) -> None:
        """See `Session`."""
        if table.version:
            self._apply_inline(table, keys, [delete_statement(table, STAGING, keys)])
        else:
            self._apply(table, keys, [delete_statement(table, f"pg_temp.{STAGING}", keys)])

    def native(self, column: Column, declared: str) -> Column | None:
        """See `Session`."""
        if (
            not _TYPE.fullmatch(declared)
            or not self.query("SELECT to_regtype(%s)", [declared])[0][0]
        ):
            return None
        return replace(column, declared=declared, kind="array" if "[" in declared else column.kind)

    def mirrored(self, column: Column, portable_type: str) -> Column:
        """See `Session`."""
        return replace(column, kind="verbatim") if column.kind in _PARSED else column

    def default(self, column: Column, value: object) -> str:
        """See `Session`."""
        return self.bound(column, value, [])

    def is_replaced(self, table: Table, version: str, alias: str = "") -> str:
        """See `Session`. Some collations sort `aa` after `ab`."""
        return super().is_replaced(table, f'{version} COLLATE "C"', alias)

    def load(self, table: Table, columns: Columns) -> bool:
        """See `Session`."""
        try:
            self.insert(table, columns)  # It has its own savepoint.
        except psycopg.IntegrityError:
            return False
        return True

    def _merge_versions(self, table: Table, columns: Columns, keys: Sequence[str]) -> None:
        if table.is_satisfied_by(columns):
            statement = (
                f"INSERT INTO {table.sql} AS t ({self.listed(columns)}) OVERRIDING SYSTEM VALUE"
                f" SELECT * FROM {STAGING} {on_conflict(keys, columns)}"
                f" WHERE {self.is_replaced(table, f'excluded.{table.version}', 't')}"
            )
            self._apply_inline(table, columns, [statement])
        else:
            statements = merge_statements(table, STAGING, columns, keys, update=True)
            self._apply_inline(table, columns, statements)

    def _apply_inline(self, table: Table, columns: Columns, statements: Sequence[str]) -> None:
        """Send rows as JSON. A temporary table for each small batch would bloat the catalog."""
        fields, selected, lists = {}, [], []
        for place, (name, given) in enumerate(columns.items()):
            column, values = table.columns[name], listed(given, name)
            if column.kind == "binary":
                values = [None if one is None else f"\\x{one.hex()}" for one in values]
            elif column.kind == "float":  # JSON has no NaN.
                values = [None if one is None else repr(one) for one in values]
            fields[f"c{place}"] = "text" if column.kind == "json" else column.declared
            selected.append(f"c{place}::{column.declared} AS {self.quote(name)}")
            lists.append(values)
        rows = list(map(_row_class(tuple(fields)), *lists))
        staged = (
            f"WITH {STAGING} AS (SELECT {', '.join(selected)} FROM json_to_recordset(\0)"
            f" AS r ({', '.join(map(' '.join, fields.items()))}))"
        )
        text = msgspec.json.encode(rows).decode()
        for statement in statements:
            sql = f"{staged} {statement}".replace("%", "%%").replace("\0", "%s")
            self._connection.execute(sql, [text], prepare=False)

    def _apply(self, table: Table, columns: Columns, statements: Sequence[str]) -> None:
        staged, names = f"pg_temp.{STAGING}", self.listed(columns)
        self.query(f"CREATE TABLE {staged} AS SELECT {names} FROM {table.sql} WITH NO DATA")
        self._connection.write(arrow_table(table, columns), staged)
        self.query("; ".join([*statements, f"DROP TABLE {staged}"]))

    def selected(self, column: Column, sql: str) -> str:
        """See `Session`."""
        if column.kind == "array":
            return f"to_json({sql})::text"
        is_plain = column.kind in ("integer", "float", "text", "boolean", "binary")
        return sql if is_plain else f"{sql}::text"

    def bound(self, column: Column, value: object, values: list[object]) -> str:
        """See `Session`. The server parses an untyped literal as the column's type."""
        text = f"\\x{value.hex()}" if isinstance(value, bytes) else str(value)
        literal = Literal(text).as_string(self._connection)
        return f"{literal}::{column.kind}" if column.kind.startswith("timestamp") else literal

    def is_settled(self, column: Column, sql: str, seconds: float) -> str:
        """See `Session`."""
        return f"{sql} <= (now() - INTERVAL '{seconds:f} seconds')::{column.kind}"


@lru_cache(maxsize=256)
def _row_class(names: tuple[str, ...]) -> type[msgspec.Struct]:
    """Return a class that is encoded as a JSON object, and is faster to build than a dictionary."""
    return msgspec.defstruct("Row", names, gc=False)


def _column(row: Sequence[Any]) -> Column:
    name, base, is_array, declared, modified, is_required, has_default = row
    kind = "array" if is_array else _KINDS.get(base, "other")
    has_digits = kind == "decimal" or kind.startswith("time")
    digits = [int(one) for one in re.findall(r"-?\d+", modified)] if has_digits else []
    return Column(
        name,
        kind,
        declared,
        precision=digits[0] if len(digits) == 2 else None,
        scale=digits[-1] if digits else None,
        bits=_BITS.get(base, 64),
        is_nullable=not is_required,
        has_default=has_default,
        is_sortable=kind not in ("array", "json"),
    )


class PostgresBackend(Backend):
    """A PostgreSQL database."""

    def __init__(self, address: Address, password: str, ca: str | None, policy: Policy) -> None:
        policy.check_connect(address.host, address.port)
        self.label = f"{address.host}:{address.port}/{address.database}"
        self._address, self._password, self._ca, self._policy = address, password, ca, policy
        self._ca_file: IO[str] | None = None
        self._reader: psycopg.Connection[Any] | None = None

    def conninfo(self) -> str:
        """Return a connection string with only the addresses that the policy allows now."""
        host, port, user, database, given = self._address
        addresses = self._policy.addresses(host, port)
        options: dict[str, Any] = {"application_name": "conveyor", **given}
        if self._ca is not None:
            if self._ca_file is None:
                self._ca_file = tempfile.NamedTemporaryFile("w", suffix=".pem")  # noqa: SIM115
                print(self._ca, file=self._ca_file, flush=True)
            options = {"sslmode": "verify-full", **options, "sslrootcert": self._ca_file.name}
        elif options.get("sslmode") == "verify-full":
            options["sslrootcert"] = "system"
        return make_conninfo(
            host=",".join([host] * len(addresses)),
            hostaddr=",".join(addresses),
            port=port,
            user=user,
            dbname=database,
            password=self._password,
            client_encoding="UTF8",
            # A manifest must not borrow the credentials of the host's own user.
            passfile="/dev/null/none",
            sslcert="/dev/null/none",
            gssencmode="disable",
            **options,
        )

    def destination(self) -> Database:
        """See `Backend`."""
        return PostgresDatabase(self.conninfo)

    def session(self, db: Any) -> Session:
        """See `Backend`."""
        return PostgresSession(db)

    @contextmanager
    def reading(self) -> Iterator[Session]:
        """See `Backend`. Settings are local to the transaction, as a pooler requires."""
        try:
            if self._reader is None or self._reader.closed:
                conninfo = self.conninfo()
                options = connect_options(conninfo, writes=False)
                self._reader = psycopg.connect(conninfo, prepare_threshold=None, **options)
            with self._reader.transaction():
                self._reader.execute(_READ_SETTINGS)
                yield PostgresSession(self._reader)
        except psycopg.Error as error:
            raise Busy(PostgresSession(None).outcome(error).reason) from None

    def close(self) -> None:
        """See `Backend`."""
        for opened in (self._reader, self._ca_file):
            if opened is not None:
                opened.close()
        self._reader = self._ca_file = None

"""The statements of MySQL and MariaDB.

PyMySQL fills in parameters with `%` and finds an insert's values with a regular expression, and a
column's name could mislead both. Statements are therefore assembled here, from escaped values.
"""

# ruff: noqa: S608 - identifiers are quoted, and values are escaped

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from decimal import Decimal
from fnmatch import fnmatchcase
from typing import Any, ClassVar

import pymysql

from conveyor_connectors.connector import Finding
from conveyor_connectors.mysql.coercion import LABEL, coerces
from conveyor_connectors.shared.sql.dialect import CHECK_HINT, Columns, Session
from conveyor_connectors.shared.sql.replay import WriteLog
from conveyor_connectors.shared.sql.schema import Column, Index, Table, name_parts
from conveyor_connectors.shared.sql.writing.arrays import listed, plain_rows
from conveyor_sdk import Busy, Reject
from conveyor_sdk.destinations.database import TABLE
from conveyor_sdk.destinations.server_trouble import ServerTrouble

_STATEMENT_CHARS = 200_000
_KEY_CHARS = 760
"""InnoDB indexes 3,072 bytes, and a character has up to four."""
_BITS = {"tinyint": 8, "smallint": 16, "mediumint": 24, "int": 32, "bigint": 64, "float": 32}
_SIZES = ("", "tiny", "medium", "long")
_KINDS = {
    **dict.fromkeys(
        ("tinyint", "smallint", "mediumint", "int", "bigint", "year", "bit"), "integer"
    ),
    **dict.fromkeys(("char", "varchar", *(f"{size}text" for size in _SIZES)), "text"),
    **dict.fromkeys(("binary", "varbinary", *(f"{size}blob" for size in _SIZES)), "binary"),
    **{name: name for name in ("float", "decimal", "date", "time", "json", "uuid")},
    **{"double": "float", "datetime": "timestamp", "timestamp": "timestamptz"},
}
_COMMENTED = {"timestamptz": "datetime", "uuid": "char", "json": "longtext"}
"""The kinds that a column's comment names, because their stored type does not."""
_REJECTED = frozenset(
    {
        *(1059, 1117, 1118, 1166, 1170, 1300, 3152, 3854),  # A field cannot become a column.
        *(1048, 1062, 1364, 1451, 1452, 1586, 1644, 3819, 4025),  # A constraint or a trigger.
        *(1264, 1265, 1292, 1366, 1367, 1406, 1416, 1526, 1690),  # A value does not fit.
        *(1267, 1906, 3105, 3140, 3157, 3988),  # A collation, a generated column, or JSON.
    }
)
_DENIED = frozenset({1044, 1142, 1143})
_DUPLICATE_COLUMN, _NO_TABLE, _WRONG_PASSWORD = 1060, 1146, 1045
_TYPE = re.compile(
    r"([a-z0-9]+)(?:\([0-9]+(?:,[0-9]+)?\))?(?: unsigned)?(?: zerofill)?"
    rf"|(enum|set)\({LABEL}(?:,{LABEL})*\)"
)
_SPATIAL = re.compile("geom|point|linestring|polygon")
_MARIADB_TYPES = ("uuid", "inet4", "inet6")
_DELETES_MAX = 100
_GRANT = re.compile(r"GRANT (.+?) ON (\*|`(?:[^`]|``)+`)\.(\*|`(?:[^`]|``)+`) TO ")


def outcome_of(error: pymysql.Error) -> Busy | Reject:
    """Return whether an error is the fault of the server or of the rows."""
    code, text = error.args if len(error.args) == 2 else (0, "the connection is closed")
    if code in _REJECTED:
        return Reject(f"{text} (error {code})")
    hint = CHECK_HINT if code in _DENIED else "Check password." if code == _WRONG_PASSWORD else ""
    return ServerTrouble(f"MySQL: {text} (error {code}). {hint}".strip())


class MysqlSession(Session):
    """See `Session`."""

    dialect = "mysql"
    errors = pymysql.Error
    types: ClassVar = {
        **{"text": "LONGTEXT", "integer": "BIGINT", "float": "DOUBLE", "binary": "LONGBLOB"},
        **{"decimal": "DECIMAL(65,30)", "boolean": "BOOLEAN", "date": "DATE", "time": "TIME(6)"},
        **{"timestamp": "DATETIME(6)", "timestamptz": "DATETIME(6)"},
        **{"json": "JSON", "uuid": "CHAR(36)"},
    }
    decimal_max = (65, 30)
    name_bytes_max = 64
    stores_nan = False
    compares_rows = False

    def __init__(self, connection: pymysql.Connection[Any], packet_bytes: int) -> None:
        self._connection, self._packet_bytes = connection, packet_bytes
        self._is_mariadb = "mariadb" in connection.get_server_info().lower()
        self._exact = "utf8mb4_nopad_bin" if self._is_mariadb else "utf8mb4_0900_bin"
        self.log = WriteLog(connection.begin, connection.rollback)

    def query(self, statement: str, values: Sequence[object] = ()) -> Sequence[Sequence[Any]]:
        """See `Session`."""
        if len(statement) * 4 > self._packet_bytes <= len(statement.encode()) + 8:
            raise Reject("the row is larger than the server's max_allowed_packet")
        with self._connection.cursor() as cursor:
            cursor.execute(statement, values or None)
            return list(cursor.fetchall())

    def literal(self, value: object) -> str:
        """Return a value for a statement."""
        if isinstance(value, bytes):
            return f"X'{value.hex()}'"
        return f"{value:f}" if isinstance(value, Decimal) else self._connection.escape(value)

    def quote(self, name: str) -> str:
        """See `Session`."""
        return "`" + name.replace("`", "``") + "`"

    def describe(self, name: str) -> Table | None:
        """See `Session`."""
        sql = self.table_sql(name)
        try:
            rows = self.query(f"SHOW FULL COLUMNS FROM {sql}")
        except pymysql.Error as error:
            if error.args[0] == _NO_TABLE:
                return None
            raise
        found: dict[tuple[str, bool], list[str]] = {}
        for row in self.query(f"SHOW INDEX FROM {sql}"):  # A prefix counts as an expression.
            found.setdefault((row[2], not row[1]), []).append("" if row[7] else row[4] or "")
        indexes = [Index(tuple(names), one[1], one[0] == "PRIMARY") for one, names in found.items()]
        place = [None, *name_parts(name)][-2:]
        engines = self.query(
            "SELECT e.transactions FROM information_schema.tables t"
            " JOIN information_schema.engines e ON e.engine = t.engine"
            " WHERE t.table_schema = coalesce(%s, DATABASE()) AND t.table_name = %s",
            place,
        )
        has_long_text = self._is_mariadb and any(row[1] == "longtext" for row in rows)
        created = self.query(f"SHOW CREATE TABLE {sql}")[0][1] if has_long_text else ""
        columns = {  # In MariaDB, JSON is text with a constraint.
            row[0]: _column(row, is_json=f"CHECK (json_valid({self.quote(row[0])}))" in created)
            for row in rows
        }
        return Table(sql, columns, indexes, all(one == "YES" for (one,) in engines))

    def outcome(self, error: pymysql.Error) -> Busy | Reject:
        """See `Session`."""
        return outcome_of(error)

    def inspect(self, name: str, needed: Sequence[str]) -> tuple[Table | None, list[Finding]]:
        """See `Session`. A user without any privilege cannot see whether a table exists."""
        try:
            return super().inspect(name, needed)
        except pymysql.Error as error:
            if error.args[0] not in _DENIED:
                raise
            return None, self.privileges(name, None, needed)

    def privileges(self, name: str, table: Table | None, needed: Sequence[str]) -> list[Finding]:
        """See `Session`."""
        if "INSERT" in needed:  # For SHOW COLUMNS, and for ON DUPLICATE KEY in mode: ignore.
            needed = list(dict.fromkeys(["SELECT", *needed, *["UPDATE"] * ("SELECT" in needed)]))
        ((user, database, is_read_only),) = self.query(
            "SELECT CURRENT_USER(), DATABASE(), @@read_only"
        )
        wanted = {
            tuple([database, *name_parts(name)][-2:]): [
                *needed,
                *["CREATE"] * (table is None and "ALTER" in needed),
            ]
        }
        if "INSERT" in needed:
            is_new = not self.query("SHOW TABLES LIKE %s", [TABLE])
            wanted[database, TABLE] = ["SELECT", "INSERT", "UPDATE", "DELETE", *["CREATE"] * is_new]
        grants = [one for (line,) in self.query("SHOW GRANTS") if (one := _GRANT.match(line))]
        account = "@".join(map(self.literal, user.rsplit("@", 1)))
        findings = []
        for place, privileges in wanted.items():
            held = {
                privilege
                for grant in grants
                if all(map(_covers, grant.groups()[1:], place))
                for privilege in grant[1].split(", ")
            }
            missing = [one for one in privileges if not held & {one, "ALL PRIVILEGES"}]
            if missing:
                target, listed = ".".join(map(self.quote, place)), ", ".join(missing)
                message = f"the user {user} lacks {listed} on {target}"
                remedy = f"GRANT {listed} ON {target} TO {account};"
                status: Any = "warning" if missing == ["ALTER"] else "error"
                findings.append(Finding("privileges", status, message, remedy))
        if "INSERT" in needed and is_read_only not in (0, "OFF"):
            message = "the server is read-only"
            findings.append(Finding("server", "error", message, "set url to the primary"))
        return findings

    def planned(self, column: Column, keys: Sequence[str]) -> Column:
        """See `Session`. Text keys compare exactly, although MySQL ignores case by default."""
        column = super().planned(column, keys)
        if column.name not in keys or column.kind not in ("text", "binary"):
            return column
        size = _KEY_CHARS // len(keys)
        declared = {
            "text": f"VARCHAR({size}) COLLATE {self._exact}",
            "binary": f"VARBINARY({size})",
        }
        return replace(column, declared=declared[column.kind])

    def native(self, column: Column, declared: str) -> Column | None:
        """See `Session`."""
        base = (found[1] or found[2]) if (found := _TYPE.fullmatch(declared)) else ""
        is_known = base in (*_KINDS, "enum", "set") or bool(_SPATIAL.search(base))
        if not (self._is_mariadb if base in _MARIADB_TYPES else is_known):
            return None
        if not column.is_nullable and base.endswith(("text", "blob")):
            return None  # A key needs a length.
        if not column.is_nullable and base.endswith("char"):
            declared += f" COLLATE {self._exact if base == 'varchar' else 'utf8mb4_bin'}"
        labels = re.findall(LABEL, declared.lower())
        if not declared.isascii() or len(set(labels)) < len(labels):
            declared += " COLLATE utf8mb4_bin"  # Labels may differ only in case or accents.
        if column.is_nullable and base == "timestamp":
            declared += " NULL"  # Older servers would replace a null with the current time.
        return replace(column, declared=declared)

    def coerces(self, column: Column, native: str) -> bool:
        """See `Session`."""
        return coerces(column.declared, native)

    def mirrored(self, column: Column, portable_type: str) -> Column:
        """See `Session`. A TINYINT(1) can hold 5, a TIME 838 hours, and a date zeros."""
        if portable_type in ("integer", "binary") and column.kind in ("boolean", "other"):
            return replace(column, kind=portable_type)
        is_text = portable_type == "text" and column.kind in ("text", "json")
        is_parsed = column.kind.startswith(("date", "time"))
        return replace(column, kind="verbatim") if is_text or is_parsed else column

    def default(self, column: Column, value: object) -> str:
        """See `Session`. MySQL takes the default of a large type only as an expression."""
        literal = self.literal(_without_zone(value) if _has_zone_text(column) else value)
        is_large = re.fullmatch(r"\w*(text|blob)|json", column.declared.lower())
        return f"({literal})" if is_large else literal

    def write(self, statement: str) -> None:
        """See `Session`."""
        self.log.write(lambda: self.query(statement))

    def definition(self, column: Column) -> str:
        """See `Session`."""
        comment = f" COMMENT '{column.kind}'" if column.kind in _COMMENTED else ""
        return super().definition(column) + comment

    def create_statement(self, name: str, columns: Sequence[Column], keys: Sequence[str]) -> str:
        """See `Session`."""
        return f"{super().create_statement(name, columns, keys)} ENGINE=InnoDB CHARSET=utf8mb4"

    def not_null_remedy(self, table: Table, column: Column) -> str:
        """See `Session`."""
        definition = self.definition(replace(column, is_nullable=False))
        return f"ALTER TABLE {table.sql} MODIFY {definition}; (repeat its DEFAULT and ON UPDATE)"

    def alter(self, name: str, statements: Sequence[str]) -> None:
        """See `Session`. A schema change would commit the call's rows without their record IDs."""

        def change() -> None:
            for statement in statements:
                try:
                    self.query(statement)
                except pymysql.Error as error:
                    if error.args[0] != _DUPLICATE_COLUMN:
                        raise

        self.log.restart(change)

    def insert(self, table: Table, columns: Columns) -> None:
        """See `Session`."""
        self.write_rows(self._inserting(table, columns), self._literals(table, columns))

    def merge(self, table: Table, columns: Columns, keys: Sequence[str], *, update: bool) -> None:
        """See `Session`. `INSERT IGNORE` would also ignore values that do not fit."""
        inserting, rows = self._inserting(table, columns), self._literals(table, columns)
        names = list(map(self.quote, columns))
        changed = [at for at, name in enumerate(columns) if update and name not in keys]
        if table.is_satisfied_by(columns) and sum(one.is_unique for one in table.indexes) == 1:
            changes = ", ".join(f"{names[at]} = VALUES({names[at]})" for at in changed)
            if table.version:  # Each assignment sees the earlier ones, so the version is last.
                changed.sort(key=lambda at: names[at] == self.quote(table.version))
                newer = self.is_replaced(table, f"VALUES({table.version})")
                changes = ", ".join(
                    f"{names[at]} = IF({newer}, VALUES({names[at]}), {names[at]})" for at in changed
                )
            nothing = f"{self.quote(keys[0])} = {self.quote(keys[0])}"
            self.write_rows(inserting, rows, f" ON DUPLICATE KEY UPDATE {changes or nothing}")
            return
        # ON DUPLICATE KEY would also overwrite a row that matches in another unique index.
        key_places = [at for at, name in enumerate(columns) if name in keys]

        def step() -> None:
            for row in rows:
                match = " AND ".join(f"{names[at]} = {row[at]}" for at in key_places)
                if not self.query(f"SELECT 1 FROM {table.sql} WHERE {match} FOR UPDATE"):
                    self.query(f"{inserting}({', '.join(row)})")
                elif changes := ", ".join(f"{names[at]} = {row[at]}" for at in changed):
                    if table.version:
                        version = row[[*columns].index(table.version)]
                        match += f" AND {self.is_replaced(table, version)}"
                    self.query(f"UPDATE {table.sql} SET {changes} WHERE {match}")

        self.log.write(step)

    def delete(self, table: Table, keys: Columns) -> None:
        """See `Session`."""
        if table.version:
            matches = [
                " AND ".join(
                    self.is_replaced(table, one)
                    if name == table.version
                    else f"{self.quote(name)} = {one}"
                    for name, one in zip(keys, row, strict=True)
                )
                for row in self._literals(table, keys)
            ]
            for at in range(0, len(matches), _DELETES_MAX):
                match = " OR ".join(matches[at : at + _DELETES_MAX])
                self.write(f"DELETE FROM {table.sql} WHERE {match}")
            return
        deleting = f"DELETE FROM {table.sql} WHERE ({self.listed(keys)}) IN ("
        self.write_rows(deleting, self._literals(table, keys), ")")

    def write_rows(self, start: str, rows: Sequence[Sequence[str]], end: str = "") -> None:
        """Run a statement with a list of rows of literals, in parts that fit in a packet."""
        parts: list[list[str]] = []
        room = 0
        for row in rows:
            text = f"({','.join(row)})"
            if len(text) > room:
                parts.append([])
                room = min(_STATEMENT_CHARS, self._packet_bytes // 8)
            parts[-1].append(text)
            room -= len(text) + 1
        self.log.write(lambda: [self.query(f"{start}{','.join(part)}{end}") for part in parts])

    def _inserting(self, table: Table, columns: Columns) -> str:
        return f"INSERT INTO {table.sql} ({self.listed(columns)}) VALUES "

    def _literals(self, table: Table, columns: Columns) -> list[list[str]]:
        zoned = [name for name in columns if _has_zone_text(table.columns[name])]
        columns = columns | {name: [*map(_without_zone, listed(columns[name]))] for name in zoned}
        rows = plain_rows(table, columns, as_text=False)
        return [list(map(self.literal, row)) for row in rows]

    def selected(self, column: Column, sql: str) -> str:
        """See `Session`. The server would print only six digits of a FLOAT."""
        if column.kind in ("integer", "float"):
            return f"{sql} + 0{'e0' if column.kind == 'float' else ''}"
        if column.kind == "other":
            is_spatial = _SPATIAL.search(column.declared.split("(")[0])
            return f"ST_AsText({sql})" if is_spatial else sql
        return sql if column.kind in ("text", "boolean", "binary") else f"CAST({sql} AS CHAR)"

    def bound(self, column: Column, value: object, values: list[object]) -> str:
        """See `Session`. A decimal in quotes would be compared as a float."""
        return self.literal(Decimal(str(value)) if column.kind == "decimal" else value)

    def is_settled(self, column: Column, sql: str, seconds: float) -> str:
        """See `Session`. The session's time zone is UTC."""
        now = f"NOW(6) - INTERVAL {seconds:f} SECOND"
        if column.kind == "timestamp":
            now = f"CONVERT_TZ({now}, '+00:00', @@global.time_zone)"
        return f"{sql} <= {now}"

    def is_within(self, sql: str, latest: str, seconds: float) -> str:
        """See `Session`."""
        return f"{sql} >= CAST({latest} AS DATETIME(6)) - INTERVAL {seconds:f} SECOND"


def _has_zone_text(column: Column) -> bool:
    return column.kind == "verbatim" and column.declared.startswith("timestamp")


def _without_zone(value: object) -> object:
    """MariaDB parses no offset, and the session's time zone is UTC."""
    return value.removesuffix("+00:00").removesuffix("Z") if isinstance(value, str) else value


def _covers(pattern: str, name: str) -> bool:
    """Return whether the database or table in a grant includes a name."""
    plain = pattern if pattern == "*" else pattern[1:-1].replace("``", "`")
    return fnmatchcase(name, plain.replace("\\", "").replace("%", "*"))


def _column(row: Sequence[Any], *, is_json: bool) -> Column:
    name, declared, _, nullable, _, default, extra, _, comment = row
    declared = declared.decode() if isinstance(declared, bytes) else declared
    base = re.split(r"[ (]", declared)[0]
    kind = comment if _COMMENTED.get(comment) == base else _KINDS.get(base, "other")
    kind = "json" if is_json else "boolean" if declared == "tinyint(1)" else kind
    digits = [int(one) for one in re.findall(r"\d+", declared)] if kind != "other" else []
    has_scale = kind == "decimal" or kind.startswith("time")
    return Column(
        name,
        kind,
        declared,
        precision=digits[0] if kind == "decimal" else None,
        scale=[0, *digits][-1] if has_scale else None,
        bits=_BITS.get(base, 64),
        is_unsigned="unsigned" in declared or base == "bit",
        is_nullable=nullable == "YES",
        has_default=default is not None or bool(re.search("auto_increment|GENERATED", extra)),
        is_sortable=kind not in ("other", "json"),  # An ENUM sorts by number but compares as text.
    )

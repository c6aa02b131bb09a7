"""The interfaces that a dialect implements."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from typing import Any, ClassVar

from conveyor_connectors.connector import Finding
from conveyor_connectors.shared.sql.schema import DELETED_COLUMN, Column, Table, name_parts
from conveyor_sdk import Busy, Reject
from conveyor_sdk.destinations.database import Database

Values = Any
"""The values of one column: an Arrow array, or a list from `values.py`."""
Columns = dict[str, Values]

LOCK_WAIT_S = 5
"""How long a schema change waits for its lock. Other clients queue behind it meanwhile."""
CHECK_HINT = "Run `conveyor connectors check` for the SQL that fixes it."


class Session(ABC):
    """Statements on an open connection, inside a transaction."""

    dialect: ClassVar[str]
    errors: ClassVar[type[Exception]]
    """The base class of the driver's exceptions."""
    types: ClassVar[Mapping[str, str]]
    """The declared type of a new column, by kind."""
    decimal_max: ClassVar[tuple[int, int]]
    """The greatest precision and scale of a decimal."""
    name_bytes_max: ClassVar[int | None] = None
    stores_nan: ClassVar[bool] = True
    is_loosely_typed: ClassVar[bool] = False
    compares_rows: ClassVar[bool] = True
    """Whether an index serves a condition such as `(a, b) > (1, 2)`."""
    needs_cursor_index: ClassVar[bool] = True

    @abstractmethod
    def query(self, statement: str, values: Sequence[object] = ()) -> Sequence[Sequence[Any]]:
        """Run a statement and return its rows."""

    @abstractmethod
    def describe(self, name: str) -> Table | None:
        """Return a table as it is now, or None if it does not exist."""

    @abstractmethod
    def outcome(self, error: Any) -> Busy | Reject:
        """Return whether a driver's exception is the fault of the database or of the rows."""

    @contextmanager
    def outcomes(self) -> Iterator[None]:
        """Replace the driver's exceptions with their outcomes."""
        try:
            yield
        except self.errors as error:
            raise self.outcome(error) from None

    def quote(self, name: str) -> str:
        """Return an identifier for a statement."""
        return '"' + name.replace('"', '""') + '"'

    def listed(self, names: Iterable[str]) -> str:
        """Return identifiers, separated by commas."""
        return ", ".join(map(self.quote, names))

    def table_sql(self, name: str) -> str:
        """Return a table's name from the configuration for a statement."""
        return ".".join(map(self.quote, name_parts(name)))

    def privileges(self, name: str, table: Table | None, needed: Sequence[str]) -> list[Finding]:
        """Check privileges such as `INSERT` on a table. `ALTER` includes creating it."""
        return []

    def inspect(self, name: str, needed: Sequence[str]) -> tuple[Table | None, list[Finding]]:
        """Return a table if it exists and is visible, and the privileges that are missing."""
        table = self.describe(name)
        return table, self.privileges(name, table, needed) if table or "INSERT" in needed else []

    # Changing the schema.

    def planned(self, column: Column, keys: Sequence[str]) -> Column:
        """Return a new column as this database will store it."""
        declared, precision, scale = self.types[column.kind], column.precision, column.scale
        if precision is not None:
            if precision > self.decimal_max[0] or (scale or 0) > self.decimal_max[1]:
                return self.planned(Column(column.name, "text"), keys)
            declared = f"{declared.partition('(')[0]}({precision},{scale})"
        elif column.kind == "decimal" and "(" in declared:
            precision, scale = map(int, declared.partition("(")[2][:-1].split(","))
        is_nullable = column.name not in keys
        return replace(
            column, declared=declared, precision=precision, scale=scale, is_nullable=is_nullable
        )

    def definition(self, column: Column) -> str:
        """Return a new column for `CREATE TABLE` or `ADD COLUMN`."""
        constraint = "" if column.is_nullable else " NOT NULL"
        constraint += f" DEFAULT {column.default}" if column.default else ""
        return f"{self.quote(column.name)} {column.declared}{constraint}"

    def create_statement(self, name: str, columns: Sequence[Column], keys: Sequence[str]) -> str:
        """Return the statement that creates a table."""
        parts = [*map(self.definition, columns)]
        has_nulls = any(one.is_nullable for one in columns if one.name in keys)
        kind = "UNIQUE" if has_nulls else "PRIMARY KEY"
        parts += [f"{kind} ({self.listed(keys)})"] if keys else []
        return f"CREATE TABLE IF NOT EXISTS {self.table_sql(name)} ({', '.join(parts)})"

    def add_statements(self, table: Table, columns: Sequence[Column]) -> list[str]:
        """Return the statements that add columns."""
        return [f"ALTER TABLE {table.sql} ADD COLUMN {self.definition(one)}" for one in columns]

    def index_statement(self, name: str, columns: Sequence[str], *, unique: bool) -> str:
        """Return the statement with which an operator creates an index."""
        index = self.quote("_".join([name_parts(name)[-1], *columns])[:59] + "_idx")
        kind = "UNIQUE INDEX" if unique else "INDEX"
        return f"CREATE {kind} {index} ON {self.table_sql(name)} ({self.listed(columns)});"

    def not_null_remedy(self, table: Table, column: Column) -> str:
        """Return how an operator forbids nulls in a column."""
        return f"ALTER TABLE {table.sql} ALTER COLUMN {self.quote(column.name)} SET NOT NULL;"

    @abstractmethod
    def alter(self, name: str, statements: Sequence[str]) -> None:
        """Change a table's schema. Another writer may just have made the same change."""

    # Writing. Except in `insert`, no key occurs twice.

    @abstractmethod
    def insert(self, table: Table, columns: Columns) -> None:
        """Insert rows."""

    @abstractmethod
    def merge(self, table: Table, columns: Columns, keys: Sequence[str], *, update: bool) -> None:
        """Insert the rows whose key is new. With `update`, set these columns in the other rows."""

    @abstractmethod
    def delete(self, table: Table, keys: Columns) -> None:
        """Delete the rows with these keys."""

    # Applying change records.

    def native(self, column: Column, declared: str) -> Column | None:
        """Return a planned column with a source's type, or None if that is not a known type."""
        return None

    def coerces(self, column: Column, native: str) -> bool:
        """Return whether the server would silently alter values of a source's type in a column."""
        return False

    def mirrored(self, column: Column, portable_type: str) -> Column:
        """Return a column that has its source's type, so that it takes values such as infinity."""
        return column

    def default(self, column: Column, value: object) -> str:
        """Return the expression for a default, given a value of `plain_rows`."""
        if isinstance(value, bytes):
            return f"X'{value.hex()}'"
        return str(value) if isinstance(value, int) else "'" + str(value).replace("'", "''") + "'"

    def is_replaced(self, table: Table, version: str, alias: str = "") -> str:
        """Return the condition that a stored row is not newer than the expression `version`."""
        stored = ".".join(filter(None, (alias, self.quote(table.version))))
        return f"coalesce({stored}, '') <= {version}"

    def load(self, table: Table, columns: Columns) -> bool:
        """Insert rows if all keys are new and that beats `merge`. Return whether it did."""
        return False

    def truncate(self, table: Table, version: str, *, soft: bool) -> None:
        """Delete the rows that are not newer than a version, or mark them as deleted."""
        literal = self.default(table.columns[table.version], version)
        marks = f"{DELETED_COLUMN} = TRUE, {self.quote(table.version)} = {literal}"
        action = f"UPDATE {table.sql} SET {marks}" if soft else f"DELETE FROM {table.sql}"  # noqa: S608
        self.write(f"{action} WHERE {self.is_replaced(table, literal)}")

    def write(self, statement: str) -> None:
        """Run a statement that changes rows."""
        self.query(statement)

    # Reading.

    @abstractmethod
    def selected(self, column: Column, sql: str) -> str:
        """Return an expression for which the driver yields a string, bytes or a number, exactly."""

    @abstractmethod
    def bound(self, column: Column, value: object, values: list[object]) -> str:
        """Return SQL for a value that was `selected`, and append its parameters to `values`."""

    @abstractmethod
    def is_settled(self, column: Column, sql: str, seconds: float) -> str:
        """Return the condition that a timestamp is at least this old."""

    def is_within(self, sql: str, latest: str, seconds: float) -> str:
        """Return the condition that a timestamp is at most this much before `latest`."""
        return f"{sql} >= {latest} - INTERVAL '{seconds:f} seconds'"


class Backend(ABC):
    """A database that a stage may use. Creating it checks the policy, and does not connect."""

    label: str
    """The database's address or path, for messages."""

    @abstractmethod
    def destination(self) -> Database:
        """Return the transactional destination of a sink."""

    def session(self, db: Any) -> Session:
        """Return the session on a handler's `db`."""
        session: Session = db
        return session

    @abstractmethod
    def reading(self) -> AbstractContextManager[Session]:
        """Return a session that cannot write. Any failure in it is `Busy`."""

    def close(self) -> None:  # noqa: B027 - optional hook
        """Close the connection that `reading` has kept."""

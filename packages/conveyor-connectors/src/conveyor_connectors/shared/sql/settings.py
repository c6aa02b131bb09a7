"""The settings that the SQL connectors share."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, ClassVar, Literal, NamedTuple, Self
from urllib.parse import parse_qsl, unquote, urlsplit

from pydantic import AfterValidator, Field, field_validator, model_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import Count, DurationMs, Mark
from conveyor_connectors.shared.sql.schema import KINDS, column_of, name_parts, shortened
from conveyor_registry.model.units import Within

TABLE_BYTES_MAX = 63
_PLACEHOLDER = re.compile(r"\{(schema|table)\}")
_HOST = re.compile(r"[A-Za-z0-9_.-]+|[0-9A-Fa-f:.]+")
SSL_MODES = ("disable", "prefer", "require", "verify-ca", "verify-full")


class Address(NamedTuple):
    """The parts of a database URL."""

    host: str
    port: int
    user: str
    database: str
    options: dict[str, str]


def parse_address(
    url: str, schemes: Sequence[str], port: int, allowed: Mapping[str, Collection[str]]
) -> Address:
    """No message quotes the URL, which may contain a password."""
    form = f"write the URL like {schemes[0]}://USER@HOST:{port}/DATABASE"
    try:
        parts = urlsplit(url)
        port = parts.port or port
    except ValueError:
        raise ValueError(form) from None
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    if parts.password is not None or "password" in options:
        raise ValueError("remove the password from the URL, and set password: ${env:NAME}")
    host, user, database = parts.hostname or "", parts.username or "", parts.path[1:]
    is_complete = parts.scheme in schemes and _HOST.fullmatch(host) and user and database
    if not is_complete or parts.fragment or "\0" in unquote(url):
        raise ValueError(form)
    for name, value in options.items():
        if name not in allowed:
            raise ValueError(f"the URL may have only the options {', '.join(allowed)}")
        if allowed[name] and value not in allowed[name]:
            raise ValueError(f"{name} must be one of {', '.join(allowed[name])}")
    return Address(host, port, unquote(user), unquote(database), options)


def _check_table(name: str) -> str:
    if any(len(part.encode()) > TABLE_BYTES_MAX for part in name_parts(name)):
        raise ValueError(f"a table's name has at most {TABLE_BYTES_MAX} bytes")
    return name


def _check_type(name: str) -> str:
    if column_of("", name) is None:
        raise ValueError(f"unknown type {name!r}; use decimal(P,S), {', '.join(KINDS)}")
    return name


TableName = Annotated[str, AfterValidator(_check_table)]
ColumnName = Annotated[str, Field(pattern=r"^[^\x00]+$")]
PageRows = Annotated[Count, Field(ge=1, le=100_000)]


class SourceSettings(Settings):
    """The settings of a SQL source."""

    table: Annotated[TableName, Mark.ORIGIN]
    """The table, written as in SQL: `orders`, `shop.orders` or `"Daily Orders"`. It needs a primary
    key, or a unique index on `NOT NULL` columns, which becomes each record's key.
    """
    cursor: Annotated[ColumnName | None, Mark.ORIGIN] = None
    """A `NOT NULL` column that increases whenever a row changes, such as `updated_at`. If unset,
    the source reads in the order of the primary key, and sees no updates.
    """
    columns: tuple[ColumnName, ...] = ()
    """The columns to emit. Defaults to all."""
    event_time: ColumnName | None = None
    """The column with each record's event time: a timestamp with a time zone, or a date."""
    interval_ms: Annotated[DurationMs, Within("10ms", "7d")] | None = None
    """The pause between polls. If unset, the source finishes after one poll."""
    settle_ms: DurationMs | None = None
    """Read a row only when its timestamp cursor is this old on the database's clock, so that
    earlier transactions have committed. A row from a longer transaction can be missed. A timestamp
    without a time zone is taken to be in the server's zone, or in UTC for a file.
    """
    lookback_ms: DurationMs | None = None
    """Read this much time before the timestamp cursor again in each poll, to find rows that were
    committed late. Unchanged rows are emitted again only after a restart, or if the window has more
    than 100,000 rows.
    """
    batch_size: Annotated[PageRows, Mark.ADVANCED] = 1000
    """The number of rows per query."""

    @field_validator("columns")
    @classmethod
    def _check_columns(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        if len(set(names)) < len(names):
            raise ValueError("a column is listed twice")
        return names

    @model_validator(mode="after")
    def _check_cursor(self) -> Self:
        if self.cursor is None and (self.settle_ms or self.lookback_ms):
            raise ValueError("settle and lookback need cursor, as in cursor: updated_at")
        return self


class SinkSettings(Settings):
    """The settings of a SQL sink."""

    lowers_names: ClassVar[bool] = False
    """Whether the database converts unquoted names to lower case."""

    table: TableName = ""
    """The table, written as in SQL: `orders`, `shop.orders` or `"Daily Orders"`. It is optional
    only with `mode: changes`, where `{schema}` and `{table}` stand for the source's names, and the
    default is `{table}`.
    """
    mode: Literal["append", "ignore", "upsert", "changes"] = "append"
    """`append` inserts every row, and `ignore` skips a row whose key exists. `upsert` updates the
    fields that a record has and keeps the others, and a record with the header
    `conveyor-tombstone: true` deletes its key. `changes` applies the records of a change data
    capture source. The last two need `order: key` or `order: partition` on all upstream edges.
    """
    tables: dict[str, TableName] = Field(default_factory=dict)
    """With `mode: changes`, exceptions to `table`, as in `{public.orders: sales}`."""
    deletes: Literal["hard", "soft"] = "hard"
    """With `mode: changes`, `soft` keeps a deleted row and sets its column `_conveyor_deleted`."""
    key: tuple[ColumnName, ...] | ColumnName = ()
    """The column or columns that identify a row, and the primary key of a table that the sink
    creates. `ignore` and `upsert` need a key with a unique index. For `changes`, it defaults to
    the key of each source table. Write `key: []` to upsert the single row of a SQL stage that
    aggregates without `GROUP BY`.
    """
    schema_: Annotated[Literal["evolve", "freeze"], Field(alias="schema")] = "evolve"
    """`evolve` creates the table and adds a nullable column when a new field first has a value.
    With `freeze`, a row with such a field is a dead letter. No column is ever changed or dropped.
    """
    types: dict[ColumnName, Annotated[str, AfterValidator(_check_type)]] = Field(
        default_factory=dict
    )
    """The types of columns that the sink creates, as in `{price: "decimal(10,2)", day: date}`.
    Other types come from a table's schema, from the header `conveyor-columns`, or from the first
    JSON values, where strings are `text`, and objects and arrays are `json`.
    """

    @property
    def keys(self) -> tuple[str, ...]:
        """The names in `key`."""
        return (self.key,) if isinstance(self.key, str) else self.key

    def table_for(self, schema: str, table: str) -> str:
        """Return the table for the changes of a source table, whose names keep their case."""
        template = self.tables.get(f"{schema}.{table}") or self.table or "{table}"
        if not _PLACEHOLDER.search(template):
            return template
        names = {"schema": schema, "table": table}
        parts = name_parts(template, lower=self.lowers_names)
        parts = [_PLACEHOLDER.sub(lambda found: names[found[1]], one) for one in parts]
        parts = [shortened(one, TABLE_BYTES_MAX).replace('"', '""') for one in parts]
        return ".".join(one if re.fullmatch("[a-z0-9_]+", one) else f'"{one}"' for one in parts)

    @model_validator(mode="after")
    def _check_tables(self) -> Self:
        if self.mode != "changes":
            if not self.table:
                raise ValueError("set table, or mode: changes for a change data capture source")
            if self.tables or self.deletes != "hard" or _PLACEHOLDER.search(self.table):
                raise ValueError("tables, deletes and placeholders in table need mode: changes")
        elif any("{" in _PLACEHOLDER.sub("", one) for one in (self.table, *self.tables.values())):
            raise ValueError("the only placeholders in a table's name are {schema} and {table}")
        if not all("." in name for name in self.tables):
            raise ValueError("write each key of tables with its schema, as in public.orders")
        return self

    @model_validator(mode="after")
    def _check_key(self) -> Self:
        is_one_row = self.mode == "upsert" and "key" in self.model_fields_set
        if self.mode in ("ignore", "upsert") and not self.keys and not is_one_row:
            raise ValueError(f"mode: {self.mode} needs key, as in key: id")
        if len(set(self.keys)) < len(self.keys):
            raise ValueError("key lists a column twice")
        return self

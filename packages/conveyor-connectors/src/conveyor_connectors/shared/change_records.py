"""The format of a change record, which change data capture sources emit and sinks apply.

The value is a flat JSON row: the new row, or for a delete the old one, of which only the key is
certain. The record's key is the primary key, and its event time is the time of the commit.
Everything else is in headers, so that transforms and edge conditions work as for any other row.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import lru_cache
from typing import Any, Literal, get_args

import msgspec

from conveyor_connectors.shared.column_types import HEADER, format_types

OPERATION = "conveyor-op"
"""An `Operation`. A record with this header is a change record."""
TABLE = "conveyor-table"
"""`SCHEMA.TABLE`, unquoted, for edge conditions and `tables` mappings."""
VERSION = "conveyor-version"
"""See `version`."""
SOURCE = "conveyor-source"
"""A `SourceTable` as JSON."""
OMITTED = "conveyor-omitted"
"""Optional: a JSON array of the unchanged columns that the row lacks. Sinks keep their values."""
JSON_NULLS = "conveyor-json-nulls"
"""Optional: a JSON array of the `json` columns whose null is JSON's `null` rather than SQL's."""
BEFORE = "conveyor-before"
"""Optional: the old row of an update as JSON. Transforms that mask fields do not mask it."""
TRANSACTION = "conveyor-transaction"
"""Optional: the source's transaction ID or GTID."""
REDRIVEN = "conveyor-redriven"
"""`true` on a redriven dead letter, set by the sidecar. `force` skips the checks of a SQL sink."""
TOMBSTONE = "conveyor-tombstone"
"""`true` on a delete."""

Operation = Literal["snapshot", "insert", "update", "delete", "truncate", "schema"]
"""`truncate` and `schema` have the value `{}` and no key. `truncate` deletes every row with a lower
version. `schema` announces a table's columns, so that a sink also creates an empty table.
"""
OPERATIONS: tuple[Operation, ...] = get_args(Operation)

_encode = msgspec.json.Encoder().encode


class SourceTable(msgspec.Struct, frozen=True, omit_defaults=True):
    """The table that a change comes from.

    Attributes:
        dialect: `postgres` or `mysql`.
        database: The database.
        schema: The table's schema; in MySQL, the database again.
        name: The table's name, unquoted.
        key: The columns that identify a row. Without any, the table can only have inserts.
        native: By column, a built-in type as the dialect's catalog prints it, such as
            `character varying(20)`. A sink of the same dialect creates the column with it.
        backfill: By column, the non-null value of the rows that are older than the column, in the
            same form as in a row. `ADD COLUMN ... DEFAULT` logs no change for those rows.
    """

    dialect: str
    database: str
    schema: str
    name: str
    key: tuple[str, ...]
    native: dict[str, str] = {}
    backfill: dict[str, Any] = {}

    def headers(self, types: Mapping[str, str]) -> dict[Operation, dict[str, str]]:
        """Return the constant headers by operation. A record adds `VERSION` to a copy.

        Args:
            types: The portable type of every column, in the table's order; see `column_types`.
        """
        shared = {
            TABLE: f"{self.schema}.{self.name}",
            SOURCE: _encode(self).decode(),
            HEADER: format_types(types),
        }
        headers = {one: {OPERATION: one, **shared} for one in OPERATIONS}
        headers["delete"][TOMBSTONE] = "true"
        return headers


@lru_cache(maxsize=1024)
def parse_source(header: str) -> SourceTable:
    """Parse the header `SOURCE`, or raise `ValueError`."""
    try:
        return msgspec.json.decode(header, type=SourceTable)
    except msgspec.DecodeError as error:
        raise ValueError(f"the header {SOURCE} is missing or malformed: {error}") from None


def version(epoch: int, position: int = 0, count: int = 0) -> str:
    """Return a version. Versions compare as strings, and a sink ignores one below the stored one.

    Args:
        epoch: When the source started from scratch, in Unix milliseconds. A new snapshot thus
            replaces older rows even if it comes from a restored server with lower positions.
        position: Grows with each transaction in commit order, and is the same in a replay. It is 0
            in the first snapshot.
        count: The number of the change in its transaction.
    """
    return f"{epoch:011x}-{position:016x}-{count:08x}"


def version_parts(text: str) -> tuple[int, int, int]:
    """Return the arguments of `version`, or raise `ValueError`."""
    epoch, position, count = (int(part, 16) for part in text.split("-"))
    return epoch, position, count


def record_key(values: Sequence[object]) -> bytes:
    """Return a record's key for the values of its key columns."""
    key = values[0] if len(values) == 1 else values
    return key.encode() if isinstance(key, str) else key if isinstance(key, bytes) else _encode(key)


def format_names(names: Collection[str]) -> str:
    """Return the value of `OMITTED` or `JSON_NULLS`."""
    return _encode(list(names)).decode()


def parse_names(header: str) -> list[str]:
    """Parse `OMITTED` or `JSON_NULLS`, or raise `ValueError`."""
    return msgspec.json.decode(header, type=list[str])

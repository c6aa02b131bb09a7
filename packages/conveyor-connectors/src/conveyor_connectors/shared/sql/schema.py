"""Tables and columns, in terms that all dialects share."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from typing import NamedTuple

KINDS = (
    *("text", "integer", "float", "decimal", "boolean", "date", "time"),
    *("timestamp", "timestamptz", "binary", "json", "uuid"),
)
"""The types of the header `conveyor-columns`."""
VERSION_COLUMN = "_conveyor_version"
DELETED_COLUMN = "_conveyor_deleted"
_DECIMAL = re.compile(r"decimal\(\s*([1-9][0-9]{0,2})\s*,\s*([0-9]{1,3})\s*\)")
_PART = r'"(?:[^"\0]|"")+"|[^".\0]+'
_NAME = re.compile(rf"(?:({_PART})\.)?({_PART})")


@dataclass(frozen=True, slots=True)
class Column:
    """A column that exists, or that a sink is about to add.

    Attributes:
        name: The name, unquoted.
        kind: One of `KINDS`, or `array` (PostgreSQL), `nested` (DuckDB), `any` (an untyped column
            of SQLite), `other` (a type that the database parses from text) or `verbatim` (the same
            type as in the source, whose text needs no check).
        declared: The type in the database's own words.
        precision: The digits of a decimal, if they are limited.
        scale: The fractional digits of a decimal or a time, if they are limited.
        bits: The width of an integer or a float. A decimal with 53 is stored as a float.
        is_unsigned: Whether an integer has no sign.
        is_nullable: Whether the column allows nulls.
        has_default: Whether the database fills in an omitted value.
        is_sortable: Whether a value that was read compares as `ORDER BY` sorts it.
        default: The SQL expression for the default of a new column.
    """

    name: str
    kind: str
    declared: str = ""
    precision: int | None = None
    scale: int | None = None
    bits: int = 64
    is_unsigned: bool = False
    is_nullable: bool = True
    has_default: bool = False
    is_sortable: bool = True
    default: str = ""

    @property
    def integers(self) -> range:
        """The values of an integer column."""
        half = 1 << self.bits - 1
        return range(2 * half) if self.is_unsigned else range(-half, half)

    @property
    def portable_type(self) -> str:
        """The type for the header `conveyor-columns`."""
        if self.kind == "integer" and self.integers.stop > 1 << 63:
            return "decimal(20,0)" if self.bits == 64 else "decimal"
        if self.kind == "decimal" and self.precision and 0 <= (self.scale or 0) <= self.precision:
            return f"decimal({self.precision},{self.scale or 0})"
        return {"array": "json", "nested": "json", "other": "text"}.get(self.kind, self.kind)


def column_of(name: str, portable_type: str) -> Column | None:
    """Return a new column with a type of the header `conveyor-columns`; None if it is unknown."""
    if (found := _DECIMAL.fullmatch(portable_type)) and int(found[2]) <= int(found[1]):
        return Column(name, "decimal", portable_type, int(found[1]), int(found[2]))
    return Column(name, portable_type, portable_type) if portable_type in KINDS else None


class Index(NamedTuple):
    """An index on all rows of a table. An expression in `columns` is an empty string."""

    columns: tuple[str, ...]
    is_unique: bool
    is_primary: bool


@dataclass(frozen=True, slots=True)
class Table:
    """An existing table.

    Attributes:
        sql: The name, quoted for a statement.
        columns: The columns by name, in the table's order.
        indexes: Its indexes.
        is_transactional: Whether a rollback undoes writes, unlike in MyISAM.
        version: If set, `merge` and `delete` get this column too, and skip the rows whose stored
            value is greater.
    """

    sql: str
    columns: dict[str, Column]
    indexes: Sequence[Index]
    is_transactional: bool = True
    version: str = ""

    @property
    def key(self) -> tuple[str, ...]:
        """The primary key, or else a unique index without nulls, or else nothing."""
        required = {name for name, column in self.columns.items() if not column.is_nullable}
        usable = [
            (not one.is_primary, one.columns)
            for one in self.indexes
            if one.is_primary or (one.is_unique and required.issuperset(one.columns))
        ]
        return min(usable)[1] if usable and all(min(usable)[1]) else ()

    def is_unique(self, names: Collection[str]) -> bool:
        """Return whether a unique index has exactly these columns."""
        return any(one.is_unique and set(one.columns) == set(names) for one in self.indexes)

    def is_satisfied_by(self, names: Collection[str]) -> bool:
        """Return whether a row with only these columns can be inserted."""
        return all(
            one.is_nullable or one.has_default or one.name in names for one in self.columns.values()
        )


def name_parts(name: str, *, lower: bool = False) -> list[str]:
    """Split a table's name as SQL does. With `lower`, unquoted ASCII letters become lower case.

    Raises:
        ValueError: The name is malformed.
    """
    if (found := _NAME.fullmatch(name)) is None:
        raise ValueError('write the name as in SQL: orders, shop.orders or "Daily Orders"')
    plain = (lambda part: part.encode().lower().decode()) if lower else str
    return [
        part[1:-1].replace('""', '"') if part.startswith('"') else plain(part)
        for part in filter(None, found.groups())
    ]


def spelling(name: str, names: Collection[str]) -> str | None:
    """Return the name itself if it is listed, or else the only one that differs from it in case."""
    if name in names:
        return name
    alike = [one for one in names if one.lower() == name.lower()]
    return alike[0] if len(alike) == 1 else None


def shortened(name: str, bytes_max: int | None) -> str:
    """Return a name within a length limit. A digest keeps names with a common start apart."""
    encoded = name.encode()
    if bytes_max is None or len(encoded) <= bytes_max:
        return name
    digest = blake2b(name.lower().encode(), digest_size=4).hexdigest()
    return f"{encoded[: bytes_max - 9].decode(errors='ignore')}_{digest}"

"""The configuration that the change data capture sources share."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import BeforeValidator, Field, field_validator

from conveyor_connectors.connector import Settings
from conveyor_connectors.fields import Mark, listed
from conveyor_connectors.shared.sql.settings import PageRows, TableName


class CaptureSettings(Settings):
    """Which tables a change data capture source reads, and how it starts."""

    tables: Annotated[
        tuple[TableName, ...], Field(min_length=1), BeforeValidator(listed), Mark.ORIGIN
    ]
    """The tables, written as in SQL: `orders`, `shop.orders` or `"Daily Orders"`. Each needs a
    primary key, or a unique index on `NOT NULL` columns.
    """
    snapshot: Literal["initial", "never"] = "initial"
    """`initial` emits the existing rows before the changes. `never` emits only the changes that are
    committed after the stage first starts.
    """
    truncate: Literal["stop", "ignore", "apply"] = "stop"
    """What to do when a table is truncated. `stop` waits until you choose another value, `ignore`
    keeps the rows downstream, and `apply` deletes them, which needs `order: partition`.
    """
    batch_size: Annotated[PageRows, Mark.ADVANCED] = 5000
    """The maximum number of rows per query of the snapshot."""

    @field_validator("tables")
    @classmethod
    def _check_tables(cls, names: tuple[str, ...]) -> tuple[str, ...]:
        if len(set(names)) < len(names):
            raise ValueError("a table is listed twice")
        return names

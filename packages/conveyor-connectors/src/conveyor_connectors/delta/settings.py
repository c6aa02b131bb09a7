"""The settings of the `delta` sink."""

from __future__ import annotations

import re
from typing import Annotated, Literal, Self

from pydantic import BeforeValidator, Field, field_validator, model_validator

from conveyor_connectors.fields import listed
from conveyor_connectors.shared.locations.s3 import is_s3
from conveyor_connectors.shared.locations.settings import Location

_PLACEHOLDER = re.compile(r"\{(schema|table)\}")
_DIRECTORY = re.compile(r"(?!_delta_log$)\w[\w .$-]*(?<! )")


class SinkSettings(Location):
    """The settings of the `delta` sink."""

    mode: Literal["append", "merge", "changes"] = "append"
    """`merge` replaces the row with the same `key`, or inserts one. `changes` applies the records
    of a change data capture source. Both need ordered edges.
    """
    key: Annotated[
        tuple[str, ...], BeforeValidator(listed, json_schema_input_type=str | list[str])
    ] = ()
    """The columns that identify a row. With `changes`, defaults to each source table's key."""
    table: str = "{table}"
    """With `changes`, a table's directory below `path`. It may contain `{schema}` and `{table}`."""
    tables: dict[str, str] = Field(default_factory=dict)
    """With `changes`, directories that replace `table` for some tables, by `SCHEMA.TABLE`."""
    deletes: Literal["hard", "soft"] = "hard"
    """With `changes`, `soft` keeps a deleted row and sets its column `_conveyor_deleted`."""
    partition_by: tuple[str, ...] = ()
    """The partition columns, if the sink creates the table."""

    @field_validator("path")
    @classmethod
    def _check_plain(cls, path: str) -> str:
        # Delta parses the path as a URL, which could name another prefix or server than the one
        # that the policy has checked.
        if is_s3(path) and (re.search(r"[?#%]| $", path) or not path.isprintable()):
            raise ValueError(
                "the URL of a Delta table cannot contain ?, #, % or control characters, or end "
                "with a space"
            )
        return path

    @model_validator(mode="after")
    def _check_mode(self) -> Self:
        if self.mode == "changes":
            for template in (self.table, *self.tables.values()):
                if not all(map(_DIRECTORY.fullmatch, _PLACEHOLDER.sub("x", template).split("/"))):
                    raise ValueError(
                        f"{template!r} is not a directory below path; write it like orders or "
                        "{schema}/{table}"
                    )
        elif given := self.model_fields_set & {"table", "tables", "deletes"}:
            raise ValueError(f"{min(given)} applies only with mode: changes")
        elif (self.mode == "merge") != bool(self.key):
            raise ValueError("key is required with mode: merge, and does not apply to mode: append")
        return self

    def table_path(self, schema: str, table: str) -> str:
        """Return the location of the Delta table for a source table, or raise `ValueError`."""

        def name_for(found: re.Match[str]) -> str:
            name = schema if found[1] == "schema" else table
            if not _DIRECTORY.fullmatch(name):
                raise ValueError(f"{name!r} cannot name a directory; add an entry to `tables`")
            return name

        template = self.tables.get(f"{schema}.{table}", self.table)
        return f"{self.path.rstrip('/')}/{_PLACEHOLDER.sub(name_for, template)}"

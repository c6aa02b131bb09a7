"""The configuration of a reference table."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Self

from pydantic import AfterValidator, Field, field_validator, model_validator
from pydantic.alias_generators import to_camel

from conveyor_connectors.fields import DurationMs, Mark, Secret
from conveyor_connectors.files.row_settings import RowSettings
from conveyor_connectors.mysql.settings import mysql_address
from conveyor_connectors.postgres.settings import postgres_address
from conveyor_connectors.shared.locations.s3 import S3Settings, checked_path, is_s3
from conveyor_connectors.shared.sql.settings import TableName
from conveyor_registry.model.units import Within

MYSQL_SCHEMES = ("mysql:", "mariadb:")
OF_SERVERS = {"url", "password", "ca"}
_OF_DATABASES = {"table", "columns", "types", "refresh_ms"}


class ReferenceTable(RowSettings):
    """Files or a database table, held in memory. A string alone stands for `{path: STRING}`."""

    # These settings of the `files` source concern only streams.
    key: ClassVar[None] = None  # type: ignore[misc]
    event_time: ClassVar[None] = None  # type: ignore[misc]

    path: Annotated[Annotated[str, AfterValidator(checked_path)] | None, Mark.PATH] = None
    """A file, directory or pattern, as in the `files` source. With `table`, a SQLite or DuckDB
    file.
    """
    url: Annotated[str | None, Mark.ADDRESS] = None
    """A PostgreSQL or MySQL database, as in `postgresql://USER@HOST:PORT/DATABASE`."""
    table: TableName | None = None
    """The table or view in the database, written as in SQL."""
    password: Secret | None = None
    """The password of the user in `url`."""
    refresh_ms: Annotated[DurationMs, Within("10ms", "366d")] | None = None
    """The age at which the table is read again. By default it is read when the stage starts."""
    s3: S3Settings = Field(default_factory=S3Settings)
    """The server and credentials for an `s3://` path."""
    ca: Annotated[str | None, Mark.ADVANCED] = None
    """The certificate authority of the database server, in PEM format."""

    @model_validator(mode="before")
    @classmethod
    def _expand(cls, data: Any) -> Any:
        return {"path": data} if isinstance(data, str) else data

    @field_validator("url")
    @classmethod
    def _check_url(cls, url: str | None) -> str | None:
        if url is not None:
            (mysql_address if url.startswith(MYSQL_SCHEMES) else postgres_address)(url)
        return url

    @model_validator(mode="after")
    def _check_source(self) -> Self:
        path, given = self.path or "", self.model_fields_set
        if (self.path is None) == (self.url is None):
            raise ValueError("set either path, or url and table")
        if self.table is None:
            if self.url or path.endswith((".sqlite", ".sqlite3", ".db", ".duckdb")):
                raise ValueError("set table to the name of a table or view in the database")
            unused = given & OF_SERVERS
        elif is_s3(path):
            raise ValueError("table needs a local SQLite or DuckDB file, or url")
        else:
            unused = given - _OF_DATABASES - (OF_SERVERS if self.url else {"path"})
        if unused:
            raise ValueError(f"{to_camel(min(unused))} does not apply to this table; remove it")
        return self

"""Reads a reference table with the connector of its system."""

from __future__ import annotations

from typing import TYPE_CHECKING

from conveyor_connectors.connector import ConnectorType
from conveyor_connectors.duckdb.source import DuckdbSource
from conveyor_connectors.files.access import check_access
from conveyor_connectors.mysql.source import MysqlSource
from conveyor_connectors.postgres.source import PostgresSource
from conveyor_connectors.query.references.settings import MYSQL_SCHEMES, OF_SERVERS, ReferenceTable
from conveyor_connectors.shared.sql.source import SqlSource
from conveyor_connectors.sqlite.source import SqliteSource
from conveyor_connectors.stage import Stage
from conveyor_sdk.errors import DefinitionError

if TYPE_CHECKING:
    import pyarrow as pa

    from conveyor_connectors.shared.sql.dialect import Backend


def check_reference(table: ReferenceTable, stage: Stage) -> None:
    """Raise `Forbidden` or `DefinitionError` if the host may not or cannot read the table."""
    if table.path is None:
        _backend(table, stage)
    else:
        check_access(table.path, stage.policy)


def read_reference(table: ReferenceTable, stage: Stage, bytes_max: int) -> pa.Table:
    """Return all rows, or raise `Busy`. It blocks."""
    from conveyor_connectors.query.references import databases, files  # noqa: PLC0415

    if table.table is None:
        return files.read_files(table, stage.policy, bytes_max)
    return databases.read_table(table, _backend(table, stage), bytes_max)


def _backend(table: ReferenceTable, stage: Stage) -> Backend:
    source: type[SqlSource]
    if table.url is not None:
        source = MysqlSource if table.url.startswith(MYSQL_SCHEMES) else PostgresSource
    else:
        source = DuckdbSource if _is_duckdb(table.path or "", stage) else SqliteSource
    _check_installed(source.connector_type)
    keys = table.model_fields_set & {"path", "table", *OF_SERVERS}
    return source.model_validate({key: getattr(table, key) for key in keys}).backend(stage)


def _is_duckdb(path: str, stage: Stage) -> bool:
    """Both databases use the extension `.db`, so the content decides."""
    real = stage.policy.readable(path)
    if not real.is_file():
        return False
    with real.open("rb") as file:
        return file.read(12).endswith(b"DUCK")


def _check_installed(kind: ConnectorType) -> None:
    if kind.missing_modules():
        raise DefinitionError(
            f"a table in {kind.name} needs the `{kind.extra}` extra of conveyor-connectors"
        )

"""The `sql` transform."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Literal

from pydantic import AfterValidator, Field, field_validator

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.fields import ByteCount, DurationMs, Flag, Mark, TimeZone
from conveyor_connectors.query.references.reading import check_reference, read_reference
from conveyor_connectors.query.references.settings import ReferenceTable
from conveyor_connectors.shared.casts import Cast
from conveyor_connectors.stage import Stage
from conveyor_registry.model.units import Within
from conveyor_sdk import Busy, Transform
from conveyor_sdk.errors import DefinitionError, SdkError
from conveyor_sql.errors import QueryError
from conveyor_sql.references import Reference, check_names

if TYPE_CHECKING:
    import pyarrow as pa


def _column_type(name: str) -> pa.DataType:
    from conveyor_connectors.files.casting import arrow_type  # noqa: PLC0415
    from conveyor_sql.sandbox import Sandbox  # noqa: PLC0415

    with suppress(ValueError):
        return arrow_type(Cast(type=name))
    with closing(Sandbox()) as sandbox:
        try:
            column = sandbox.run(f"SELECT CAST(NULL AS {name}) LIMIT 0")
        except QueryError as error:
            raise ValueError(f"{name!r} is not a type: {error.message}") from None
        if sandbox.exported(column).schema != column.schema:
            raise ValueError(f"an input cannot have the type {name}; cast to it in the query")
        return column.field(0).type


def _schema(types: Mapping[str, Any]) -> pa.Schema:
    import pyarrow as pa  # noqa: PLC0415

    from conveyor_sql.running.inputs import UNORDERED  # noqa: PLC0415

    return pa.schema({name: _column_type(kind) for name, kind in types.items()}, UNORDERED)


def _check_types(types: str | dict[str, str]) -> str | dict[str, str]:
    if not Sql.connector_type.missing_modules():
        for name in [types] if isinstance(types, str) else types.values():
            _column_type(name)
    return types


class Sql(Connector):
    """Runs a DuckDB query on the stream: filters, joins, windows and running aggregates.

    Over a bounded input it emits the rows that DuckDB returns. A row that is late or fails a cast
    becomes a dead letter. `conveyor validate` rejects a query that would need unbounded state, and
    `conveyor plan` shows what a query stores and when it emits.

    The query cannot read files or open connections; declare what it joins under `tables`. Records
    wait until every table has been read. If a refresh fails, even on one bad row, the stage logs a
    warning and keeps its copy. The stage stores its outputs, so a refresh never changes the result
    for a redelivered record.
    """

    connector_type = ConnectorType("sql", "transform", ("duckdb", "pyarrow"), extra="sql")
    guarantee = "exactly once"
    example = """\
query: |
  SELECT city, time_bucket(INTERVAL '10 minutes', seen) AS slot, sum(cents) AS cents
  FROM input JOIN shops USING (shop) GROUP BY ALL
tables:
  shops: {path: shops.csv, refresh: 5m}"""

    query: Annotated[str, Field(min_length=1)]
    """One SELECT statement. It reads `input`, or several upstream stages by their IDs."""
    event_time: str | dict[str, str] | None = None
    """The column with the event time, or one for each upstream stage, as in
    `{orders: placed, payments: paid}`. Defaults to that of the input.
    """
    lateness_ms: DurationMs = 0
    """How long windows and joins stay open after the watermark has passed their end."""
    time_zone: TimeZone = "UTC"
    """The zone in which the query interprets times. The machine's zone is never used."""
    types: dict[str, Annotated[str | dict[str, str], AfterValidator(_check_types)]] = Field(
        default_factory=dict
    )
    """The types of input columns, such as JSON fields that may be absent. Use the lower-case names
    of the `files` source, or DuckDB's in upper case, such as `TIMESTAMP` or `"VARCHAR[]"`.
    For a join, list them by upstream stage, as in `{orders: {note: text}}`.
    """
    changes: Literal["stop", "skip", "append"] = "stop"
    """What to do with updates, deletes and tombstones in the input: `stop` waits at the first one,
    and `skip` ignores them. `append` reads updates and upserts as new rows, and ignores deletes.
    """
    tables: dict[str, ReferenceTable] = Field(default_factory=dict)
    """Reference tables from files or databases, by their names in the query."""
    close_when_idle: Annotated[Flag, Mark.ADVANCED] = True
    """Whether windows also close while the sources are live but silent."""
    max_memory: Annotated[ByteCount, Within("16MiB", "1024GiB"), Mark.ADVANCED] = 1 << 30
    """Limits DuckDB's memory, including the reference tables, and the size of each result."""
    timeout_ms: Annotated[DurationMs, Within("10ms", "10m"), Mark.ADVANCED] = 20_000
    """Limits the time that the query runs on one batch or window. Keep it below the stage's own
    `timeout`.
    """
    max_window_bytes: Annotated[ByteCount, Field(ge=1), Mark.ADVANCED] = 256 << 20
    """Limits what one window stores."""

    @field_validator("tables")
    @classmethod
    def _check_names(cls, tables: dict[str, ReferenceTable]) -> dict[str, ReferenceTable]:
        check_names(tuple(tables))
        return tables

    @field_validator("types")
    @classmethod
    def _check_nesting(cls, types: dict[str, Any]) -> dict[str, Any]:
        if len({isinstance(one, str) for one in types.values()}) > 1:
            raise ValueError("list either columns, or upstream stages with their columns")
        return types

    def input_schema(self) -> pa.Schema | dict[str, pa.Schema] | None:
        """Return `types` as a schema, or as one for each upstream stage."""
        streams = {name: _schema(one) for name, one in self.types.items() if isinstance(one, dict)}
        return streams or (_schema(self.types) if self.types else None)

    def build(self, stage: Stage) -> Transform:
        """Return the transform."""
        from conveyor_sdk.handlers.transactional import default_database as state  # noqa: PLC0415
        from conveyor_sql.declaration import sql  # noqa: PLC0415

        for table in self.tables.values():
            check_reference(table, stage)
        database = state.default_database(stage.storage, {state.VARIABLE: stage.state})
        stage.resources.callback(database.close)
        return sql(
            stage.service,
            self.query,
            tables=self._references(stage),
            event_time=self.event_time,
            lateness=timedelta(milliseconds=self.lateness_ms),
            close_when_idle=self.close_when_idle,
            time_zone=self.time_zone,
            schema=self.input_schema(),
            changes=self.changes,
            max_memory=self.max_memory,
            timeout=timedelta(milliseconds=self.timeout_ms),
            max_window_bytes=self.max_window_bytes,
            database=database,
        )

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Plan the query, and read each reference table."""
        from conveyor_sql.declaration import sql  # noqa: PLC0415
        from conveyor_sql.sandbox import Sandbox  # noqa: PLC0415

        tables, time = self._references(stage), self.event_time
        try:
            sql(
                stage.service,
                self.query,
                tables=tables,
                event_time=time,
                time_zone=self.time_zone,
                schema=self.input_schema(),
            )
            findings = [Finding("query", "ok", "it can run on a stream")]
        except DefinitionError as error:
            findings = [Finding("query", "error", str(error))]
        with closing(Sandbox(memory_bytes=self.max_memory)) as sandbox:
            for name, table in tables.items():
                try:
                    sandbox.load(name, rows := table.read())
                    columns = ", ".join(map(" ".join, sandbox.describe(f'FROM "{name}"')))
                    message = f"rows: {len(rows):,}; columns: {columns:.500}"
                    findings.append(Finding(f"table {name}", "ok", message))
                except (Busy, SdkError, OSError) as error:
                    findings.append(Finding(f"table {name}", "error", str(error)))
        return findings

    def _references(self, stage: Stage) -> dict[str, Reference]:
        return {
            name: Reference(
                partial(read_reference, table, stage, self.max_memory),
                timedelta(milliseconds=table.refresh_ms) if table.refresh_ms else None,
            )
            for name, table in self.tables.items()
        }

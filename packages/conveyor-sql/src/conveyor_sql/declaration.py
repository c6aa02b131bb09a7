"""`sql`: checks the declaration of a SQL stage, and returns its service."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from datetime import timedelta
from typing import get_args

import pyarrow as pa

from conveyor_sdk.destinations.database import Database
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.state.window_kinds import microseconds
from conveyor_sdk.tables.operators.declarations import Duration, declaring
from conveyor_sql.references import References
from conveyor_sql.running.reader import Changes
from conveyor_sql.running.service import MAX_WINDOW_BYTES, query_service
from conveyor_sql.sandbox import MEMORY_BYTES, TIMEOUT_S, Sandbox

_MEMORY_BYTES_MIN = 16 << 20


def sql(
    name: str,
    query: str,
    /,
    *,
    tables: Mapping[str, object] | None = None,
    event_time: str | Mapping[str, str] | None = None,
    lateness: Duration | None = None,
    close_when_idle: bool = True,
    time_zone: str = "UTC",
    schema: pa.Schema | Mapping[str, pa.Schema] | None = None,
    changes: Changes = "stop",
    max_memory: int = MEMORY_BYTES,
    timeout: Duration = timedelta(seconds=TIMEOUT_S),
    max_window_bytes: int = MAX_WINDOW_BYTES,
    database: Database | None = None,
) -> Transform:
    """Declare a transform that runs a DuckDB query on its input.

    ```python
    sums = sql(
        "sums",
        "SELECT shop, time_bucket(INTERVAL '10 minutes', seen) AS slot, sum(cents) AS cents "
        "FROM input GROUP BY ALL",
    )
    ```

    Over a bounded input it emits the rows that DuckDB returns. A row that is late or fails a cast
    becomes a dead letter.

    Args:
        name: The service name that manifests refer to.
        query: One SELECT statement. It reads `input`, or several upstream stages by their IDs.
        tables: Reference tables by name. Each is an Arrow table, a Polars or pandas frame, a
            function that returns one, or `Reference(function, refresh="5m")`.
        event_time: The column with the event times, or one for each upstream stage by its ID.
            Defaults to that of the input.
        lateness: How long windows and joins stay open after the watermark has passed their end.
        close_when_idle: Whether windows also close while the sources are live but silent.
        time_zone: The zone in which the query interprets times.
        schema: The types of input columns, or a schema for each upstream stage by its ID. The
            types of other JSON fields are inferred.
        changes: What to do with updates, deletes and tombstones in the input, whose earlier results
            a query cannot retract. `stop` waits at the first one, and `skip` ignores them. `append`
            reads updates and upserts as new rows, and ignores deletes.
        max_memory: Limits DuckDB's memory, including the reference tables, in bytes.
        timeout: Limits the time that the query runs on one batch or window.
        max_window_bytes: Limits what one window stores.
        database: Stores the state; see `transform`.

    Raises:
        DefinitionError: An argument is invalid, or the query cannot run on a stream.
    """
    with declaring("sql", name):
        if not isinstance(query, str):
            raise TypeError("the query must be a string")
        schemas = schema.values() if isinstance(schema, Mapping) else [schema]
        if schema is not None and not all(isinstance(one, pa.Schema) for one in schemas):
            raise TypeError('write the schema like pyarrow.schema({"cents": pyarrow.int64()})')
        if changes not in get_args(Changes):
            raise ValueError(f"changes={changes!r}: expected one of {', '.join(get_args(Changes))}")
        _check_bytes("max_memory", max_memory, _MEMORY_BYTES_MIN)
        _check_bytes("max_window_bytes", max_window_bytes, 1)
        late = 0 if lateness is None else microseconds(lateness, may_be_zero=True)
        references, timeout_s = References(tables, query), microseconds(timeout) / 1e6
        sandbox = Sandbox(time_zone=time_zone, memory_bytes=max_memory, timeout_s=timeout_s)
        if time_zone != "UTC":
            with closing(sandbox):
                sandbox.describe("SELECT 1")  # Rejects a zone that DuckDB does not know.
    return query_service(
        name,
        query,
        sandbox=sandbox,
        references=references,
        time=event_time,
        lateness=late,
        schema=schema,
        changes=changes,
        database=database,
        close_when_idle=close_when_idle,
        max_window_bytes=max_window_bytes,
    )


def _check_bytes(argument: str, count: object, least: int) -> None:
    if not isinstance(count, int) or count < least:
        raise ValueError(f"{argument}={count!r}: expected a number of bytes, at least {least:,}")

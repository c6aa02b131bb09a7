"""The `@transform` and `@sink` decorators.

Each one chooses between a plain and a transactional service. The code for transactions and
for tables is imported on demand, because most services do not need it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, overload

from conveyor_sdk.errors import DefinitionError, both_names
from conveyor_sdk.handlers.calls.called_service import Limits
from conveyor_sdk.handlers.definition import Options, asks_for_state, asks_for_table
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.tables.frames import MISSING_EXTRA, has_extra

if TYPE_CHECKING:
    import pyarrow as pa

    from conveyor_sdk.destinations.database import Database


@overload
def transform(function: Callable[..., Any], /) -> Transform: ...
@overload
def transform(
    *,
    name: str | None = None,
    version: str = "",
    labels: Mapping[str, str] | None = None,
    timeout: float | None = None,
    batch: int = 0,
    batch_bytes: int = 0,
    concurrency: int = 1,
    database: Database | None = None,
    schema: pa.Schema | None = None,
    key: str | None = None,
    event_time: str | None = None,
    row_for_row: bool = False,
) -> Callable[[Callable[..., Any]], Transform]: ...
def transform(
    function: Callable[..., Any] | None = None,
    /,
    *,
    name: str | None = None,
    version: str = "",
    labels: Mapping[str, str] | None = None,
    timeout: float | None = None,
    batch: int = 0,
    batch_bytes: int = 0,
    concurrency: int = 1,
    database: Database | None = None,
    schema: pa.Schema | None = None,
    key: str | None = None,
    event_time: str | None = None,
    row_for_row: bool = False,
) -> Transform | Callable[[Callable[..., Any]], Transform]:
    """Declare a transform, which turns each input record into zero or more outputs.

    ```python
    @transform
    def priced(order: dict) -> dict | None:
        if order["qty"] == 0:
            return None  # Filter the record.
        return {**order, "total": order["qty"] * order["price"]}
    ```

    The handler's signature selects how it is called:

    - A plain or async function returns one output, or None to filter the record.
    - A plain or async generator yields any number of outputs.
    - A function whose parameter is annotated `list[...]` receives a batch. It returns one entry per
      input, in order: an output, None, or an exception for that input.
    - A function whose parameter is annotated `pyarrow.Table`, `pyarrow.RecordBatch`,
      `polars.DataFrame` or `pandas.DataFrame` receives a table, and returns or yields tables.

    The handler may also take `ctx` (a `Context`), and `state` (a `conveyor_sdk.state.State`) or
    `db` (a connection inside a transaction). A parameter named `config`, annotated with a dataclass
    or a pydantic model, receives the stage's configuration; records wait while that is invalid.

    Plain functions and generators run in a worker thread. Async handlers run on the event loop and
    must not block. If an input fails, none of its outputs is emitted.

    Args:
        function: The handler, when the decorator is used without parentheses.
        name: The service name that manifests refer to. Defaults to the function's name with `_`
            replaced by `-`.
        version: The version that stages select. Defaults to `CONVEYOR_SERVICE_VERSION`.
        labels: Labels for matching and display.
        timeout: The time limit for one call, in seconds. If None, the stage's setting applies.
        batch: The maximum number of records per call. If 0, the sidecar decides.
        batch_bytes: The maximum number of bytes per call. If 0, the sidecar decides.
        concurrency: The maximum number of concurrent calls to the handler.
        database: The `SqliteDatabase` or `PostgresDatabase` behind `state` and `db`. Each record
            changes it exactly once. If None, `state` is stored at the location in `CONVEYOR_STATE`,
            by default in the working directory.
        schema: The `pyarrow.Schema` to which a table handler's input is converted.
        key: The column of output tables with each row's key. By default that of the input.
        event_time: The column of output tables with each row's event time. By default that of the
            input.
        row_for_row: Declares that a stateless table handler returns one row per input row, in
            order, and that no row depends on another. It then receives many records as one table.

    Raises:
        DefinitionError: The function cannot be used as a transform.
    """
    options = Options(name, version, labels or {}, timeout)
    limits = Limits(batch, batch_bytes, concurrency)
    tables = TableOptions(schema, key, event_time, row_for_row)

    def declare(handler: Callable[..., Any]) -> Transform:
        return _transform(handler, options, limits, database, tables)

    return declare if function is None else declare(function)


def _transform(
    handler: Callable[..., Any],
    options: Options,
    limits: Limits,
    database: Database | None,
    tables: TableOptions,
) -> Transform:
    is_transactional = database is not None or asks_for_state(handler)
    if _takes_tables("transform", handler, tables):
        if is_transactional:
            from conveyor_sdk.handlers.tabular import database_transforms as stored  # noqa: PLC0415

            return stored.DatabaseTableTransform(handler, options, limits, database, tables)
        from conveyor_sdk.handlers.tabular import transforms  # noqa: PLC0415

        return transforms.TableTransform(handler, options, limits, tables)
    if is_transactional:
        from conveyor_sdk.handlers.transactional import database_transforms  # noqa: PLC0415

        service: Transform = database_transforms.DatabaseTransform(
            handler, options, limits, database
        )
    else:
        service = Transform(handler, options, limits)
    if tables.key is not None or tables.event_time is not None:
        service.emit_tables(tables)
    return service


def _takes_tables(word: str, handler: Callable[..., Any], tables: TableOptions) -> bool:
    """Return whether a handler takes tables, and check that it can have these options."""
    name = f"@{word} {getattr(handler, '__name__', handler)}"
    if asks_for_table(handler):
        if not has_extra():
            raise DefinitionError(f"{name}: {MISSING_EXTRA}")
        return True
    if tables.schema is not None or tables.row_for_row:
        raise DefinitionError(
            f"{name}: schema= and row_for_row= need a handler that takes a table; annotate its "
            "parameter, for example as pyarrow.Table"
        )
    return False


@overload
def sink(function: Callable[..., Any], /) -> Sink: ...
@overload
def sink(
    *,
    name: str | None = None,
    version: str = "",
    labels: Mapping[str, str] | None = None,
    timeout: float | None = None,
    batch: int = 0,
    batch_bytes: int = 0,
    concurrency: int = 1,
    idempotent: bool = False,
    destination: Database | None = None,
    database: Database | None = None,
    schema: pa.Schema | None = None,
) -> Callable[[Callable[..., Any]], Sink]: ...
def sink(
    function: Callable[..., Any] | None = None,
    /,
    *,
    name: str | None = None,
    version: str = "",
    labels: Mapping[str, str] | None = None,
    timeout: float | None = None,
    batch: int = 0,
    batch_bytes: int = 0,
    concurrency: int = 1,
    idempotent: bool = False,
    destination: Database | None = None,
    database: Database | None = None,
    schema: pa.Schema | None = None,
) -> Sink | Callable[[Callable[..., Any]], Sink]:
    """Declare a sink, which writes records to an external system.

    ```python
    @sink(destination=SqliteDatabase("shop.db"))
    def save(order: dict, db) -> None:
        db.execute("INSERT INTO orders VALUES (?, ?)", (order["id"], order["total"]))
    ```

    The handler is a plain or async function. It takes one value, or a batch if its parameter is
    annotated `list[...]`, and optionally `ctx`. When it returns, its records are acknowledged, so
    they must be durably written by then. A parameter that is annotated `pyarrow.Table`,
    `pyarrow.RecordBatch`, `polars.DataFrame` or `pandas.DataFrame` receives a table. Like a
    transform, a sink may take `config`.

    Without a `destination`, delivery is at least once. A redelivered record has the same
    `ctx.record_id`, which a sink can use as an idempotency key.

    A batch handler raises `Partial` if only some records failed. Any other exception fails the
    whole batch. After an unexpected exception the batch is redelivered in smaller parts until the
    failing record is isolated.

    `Sink.at_end` registers a function that runs when all bounded input has been written.

    After an edge with `order: key` or `order: partition`, a record that must be retried holds back
    later records with the same key or partition. A batch handler must enforce this itself or write
    the batch atomically; records that it wrote too early are redelivered.

    Args:
        function: The handler, when the decorator is used without parentheses.
        name: The service name that manifests refer to. Defaults to the function's name with `_`
            replaced by `-`.
        version: The version that stages select. Defaults to `CONVEYOR_SERVICE_VERSION`.
        labels: Labels for matching and display.
        timeout: The time limit for one call, in seconds. If None, the stage's setting applies.
        batch: The maximum number of records per call. If 0, the sidecar decides.
        batch_bytes: The maximum number of bytes per call. If 0, the sidecar decides.
        concurrency: The maximum number of concurrent calls to the handler.
        idempotent: Declares that writing a record twice has the same effect as writing it once.
            Implied by `destination`.
        destination: A destination from `conveyor_sdk.destinations`. The handler writes to it
            through a `db` parameter, inside a transaction, and each record takes effect exactly
            once.
        database: The former name of `destination`.
        schema: The `pyarrow.Schema` to which a table handler's input is converted.

    Raises:
        DefinitionError: The function cannot be used as a sink, or both `destination` and `database`
            were passed.
    """
    if destination is None:
        destination = database
    elif database is not None:
        raise DefinitionError(both_names("@sink", "destination", "database"))
    options = Options(name, version, labels or {}, timeout)
    limits = Limits(batch, batch_bytes, concurrency)
    tables = TableOptions(schema)

    def declare(handler: Callable[..., Any]) -> Sink:
        if _takes_tables("sink", handler, tables):
            from conveyor_sdk.handlers.tabular import sinks  # noqa: PLC0415

            if destination is not None:
                return sinks.DatabaseTableSink(handler, options, limits, destination, tables)
            return sinks.TableSink(handler, options, limits, tables, idempotent=idempotent)
        if destination is not None:
            from conveyor_sdk.handlers.transactional import database_sinks  # noqa: PLC0415

            return database_sinks.DatabaseSink(handler, options, limits, destination)
        return Sink(handler, options, limits, idempotent=idempotent)

    return declare if function is None else declare(function)

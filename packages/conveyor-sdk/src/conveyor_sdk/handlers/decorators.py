"""The `@transform` and `@sink` decorators.

Each one chooses between a plain and a transactional service. The transactional code is
imported on demand, because most services do not need it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, overload

from conveyor_sdk.errors import DefinitionError, both_names
from conveyor_sdk.handlers.calls.called_service import Limits
from conveyor_sdk.handlers.definition import Options, asks_for_state
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.handlers.transforms import Transform

if TYPE_CHECKING:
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
) -> Transform | Callable[[Callable[..., Any]], Transform]:
    """Declare a transform; see the module for what the function may be.

    Args:
        function: The handler, when the decorator is used without parentheses.
        name: What manifests refer to; by default the function's name with `-` for `_`.
        version: For display.
        labels: For matching and display.
        timeout: Seconds that one call may take; None leaves it to the stage.
        batch: Records in one call at most; 0 leaves it to the sidecar.
        batch_bytes: Bytes in one call at most; 0 leaves it to the sidecar.
        concurrency: Calls of the handler at the same time.
        database: Where the handler keeps what it remembers, with a second parameter `state`
            (`conveyor_sdk.state`) or `db`: a connection within a transaction
            (`conveyor_sdk.databases`). Each record changes it once. Without one a `state` is kept
            where the variable `CONVEYOR_STATE` says, by default in the working directory.

    Raises:
        DefinitionError: The function cannot be a transform.
    """
    options = Options(name, version, labels or {}, timeout)
    limits = Limits(batch, batch_bytes, concurrency)

    def declare(handler: Callable[..., Any]) -> Transform:
        if database is not None or asks_for_state(handler):
            from conveyor_sdk.handlers.transactional import database_transforms  # noqa: PLC0415

            return database_transforms.DatabaseTransform(handler, options, limits, database)
        return Transform(handler, options, limits)

    return declare if function is None else declare(function)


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
) -> Sink | Callable[[Callable[..., Any]], Sink]:
    """Declare a sink; see the module for what the function may be.

    Args:
        function: The handler, when the decorator is used without parentheses.
        name: What manifests refer to; by default the function's name with `-` for `_`.
        version: For display.
        labels: For matching and display.
        timeout: Seconds that one call may take; None leaves it to the stage.
        batch: Records in one call at most; 0 leaves it to the sidecar.
        batch_bytes: Bytes in one call at most; 0 leaves it to the sidecar.
        concurrency: Calls of the handler at the same time.
        idempotent: A record written twice with the same lineage has one effect.
        database: The former name of `destination`.
        destination: Where the handler writes, with a second parameter `db`: a connection within a
            transaction (`conveyor_sdk.databases`). Each record has its effect once, whatever the
            handler does, so `idempotent` need not be said.

    Raises:
        DefinitionError: The function cannot be a sink.
    """
    if destination is None:
        destination = database
    elif database is not None:
        raise DefinitionError(both_names("@sink", "destination", "database"))
    options = Options(name, version, labels or {}, timeout)
    limits = Limits(batch, batch_bytes, concurrency)

    def declare(handler: Callable[..., Any]) -> Sink:
        if destination is not None:
            from conveyor_sdk.handlers.transactional import database_sinks  # noqa: PLC0415

            return database_sinks.DatabaseSink(handler, options, limits, destination)
        return Sink(handler, options, limits, idempotent=idempotent)

    return declare if function is None else declare(function)

"""The options of handlers that take or return tables. This module does not import Arrow."""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from conveyor_sdk.handlers.definition import Shape, shape_of
from conveyor_sdk.record import Record
from conveyor_sdk.tables.frames import Keyed, holds_table, is_table

if TYPE_CHECKING:
    import pyarrow as pa


@dataclass(frozen=True, slots=True)
class TableOptions:
    """The table options of `@transform` and `@sink`.

    Attributes:
        schema: The schema of the handler's input.
        key: The output column with each row's key. None inherits the input's; "" means none.
        event_time: The same for the event time.
        row_for_row: The handler returns one row for each input row, in the same order.
    """

    schema: pa.Schema | None = None
    key: str | None = None
    event_time: str | None = None
    row_for_row: bool = False

    def keyed(self, result: object) -> object:
        """Give a table the declared key and event-time columns. Other results are unchanged."""
        if type(result) is list and any(map(holds_table, result)):  # The results of a batch.
            return list(map(self.keyed, result))
        if isinstance(result, Record) and is_table(result.value):
            return replace(result, value=self.keyed(result.value))
        return Keyed(result, self.key or "", self.event_time or "") if is_table(result) else result

    def applied_to(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a function of any shape so that its results pass through `keyed`."""

        def plain(*args: object, **given: object) -> object:
            return self.keyed(function(*args, **given))

        async def awaited(*args: object, **given: object) -> object:
            return self.keyed(await function(*args, **given))

        def iterated(*args: object, **given: object) -> Iterator[object]:
            for result in function(*args, **given):
                yield self.keyed(result)

        async def streamed(*args: object, **given: object) -> AsyncIterator[object]:
            async with aclosing(function(*args, **given)) as results:
                async for result in results:
                    yield self.keyed(result)

        wrappers: dict[Shape, Callable[..., Any]] = {
            Shape.PLAIN: plain,
            Shape.COROUTINE: awaited,
            Shape.GENERATOR: iterated,
            Shape.ASYNC_GENERATOR: streamed,
        }
        return functools.wraps(function)(wrappers[shape_of(function)])

"""The service that `@sink` declares: calls the handler and reports the failed records."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from conveyor_sdk.errors import Busy, Partial, Reject
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import (
    Arguments,
    CalledService,
    Limits,
    Values,
    read_values,
)
from conveyor_sdk.handlers.calls.failures import failures, handler_errors, meant
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.definition import Options, Shape
from conveyor_sdk.wire import info_pb2, sink_pb2

Write = Callable[[Any, Sequence[int]], Coroutine[Any, Any, None]]
"""Writes a value, or a list of values, given their indexes in the call."""


class Sink(CalledService):
    """A sink service, as returned by `@sink`."""

    kind = info_pb2.KIND_SINK

    def __init__(
        self,
        function: Callable[..., Any],
        options: Options,
        limits: Limits,
        *,
        idempotent: bool,
    ) -> None:
        super().__init__(function, options, limits)
        if self.shape in (Shape.GENERATOR, Shape.ASYNC_GENERATOR):
            raise self.refused("a sink must not yield; return when the records are written")
        self.idempotent = idempotent

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return the service's entry in the `Describe` response."""
        description = await super().describe()
        description.idempotent = self.idempotent
        return description

    async def answer(
        self, request: SinkRequest, traceparent: str = "", time: CallTime = NO_LIMIT
    ) -> bytes:
        """Handle a request and return the serialized response."""
        time.start()
        values = read_values(self.input, request)
        arguments = Arguments(self.input.wants_context, request.call, request.lineage, traceparent)

        def write(value: object, places: Sequence[int]) -> Coroutine[Any, Any, None]:
            return self.write(value, arguments, places)

        await self.handle(values, write, request.turns, time)
        return answer_of(request, values)

    async def handle(
        self, values: Values, write: Write, turns: Sequence[int], time: CallTime
    ) -> None:
        """Write the values, singly or as a batch, and record failures in `values.errors`."""
        if self.input.batched:
            await self._batch(values, write)
        else:
            await self._singles(values, write, turns, time)

    async def _singles(
        self, values: Values, write: Write, turns: Sequence[int], time: CallTime
    ) -> None:
        held: set[int] = set()
        for index, value in zip(values.indexes, values.values, strict=True):
            if time.over:
                values.errors[index] = time.given_back()
                continue
            if held and turns[index] in held:
                values.errors[index] = Busy(
                    "an earlier record with the same key must be retried first", after=0
                )
                continue
            try:
                await write(value, (index,))
            except handler_errors() as error:
                values.errors[index] = error
                if turns and not isinstance(meant(error), Reject):
                    held.add(turns[index])

    async def _batch(self, values: Values, write: Write) -> None:
        if not values.values:
            return
        try:
            await write(values.values, values.indexes)
        except handler_errors() as raised:
            error = meant(raised)
            if isinstance(error, Partial):
                strangers = [i for i in error.failures if not 0 <= i < len(values.values)]
                if not strangers:
                    for place, failed in error.failures.items():
                        values.errors[values.indexes[place]] = failed
                    return
                error = IndexError(
                    f"Partial has indexes {strangers}, which are out of range for a batch of "
                    f"{len(values.values)}"
                )
            values.errors.update(dict.fromkeys(values.indexes, error))

    async def write(self, value: object, arguments: Arguments, indexes: Sequence[int]) -> None:
        """Call the handler with one value or a list of values."""
        written = self.handler(value, **arguments.of(indexes))
        if self.shape is Shape.COROUTINE:
            await written
        elif inspect.isawaitable(written) or inspect.isgenerator(written):
            raise TypeError(
                f"{self.name} returned a {type(written).__name__} that is never run, so nothing "
                "was written; declare the handler with async def"
            )


def answer_of(request: SinkRequest, values: Values) -> bytes:
    """Serialize the response. It lists only failures; all other records count as written."""
    answer = sink_pb2.SinkResponse(batch_id=request.batch_id, failures=failures(values.errors))
    return answer.SerializeToString()

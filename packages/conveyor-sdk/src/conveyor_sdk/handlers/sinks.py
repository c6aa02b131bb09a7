"""The service that `@sink` declares: calls the handler and reports the failed records."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, TypeVar

from conveyor_sdk.errors import Busy, Partial, Reject
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import (
    Arguments,
    CalledService,
    Limits,
    Values,
    read_values,
)
from conveyor_sdk.handlers.calls.failures import begin_pause, failures, handler_errors, meant
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.definition import Options, Shape, shape_of
from conveyor_sdk.handlers.sink_end import Call, SinkEnd
from conveyor_sdk.wire import info_pb2, sink_pb2

F = TypeVar("F", bound=Callable[..., Any])
Write = Callable[[Any, Sequence[int]], Coroutine[Any, Any, None]]
"""Writes a value, or a list of values, given their indexes in the call."""


class Sink(CalledService):
    """A sink service, as returned by `@sink`."""

    kind = info_pb2.KIND_SINK
    end_parameters: Sequence[str] = ("ctx",)
    """The parameters that the `at_end` function may have."""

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
        self._hears_of_end = False

    def at_end(self, function: F) -> F:
        """Register a function that runs when all bounded input has been written.

        ```python
        @save.at_end
        def publish(db) -> None:
            db.execute("UPDATE loads SET is_complete = 1")
        ```

        The function may take `ctx`, and `db` if the sink has a destination. It may be async if the
        handler is. It runs in each instance of the stage, within the stage's timeout, and is
        retried until it succeeds; the pipeline completes only then. After a crash it can run again,
        but its writes to `db` take effect once. It may take `config` if the handler does.

        Raises:
            DefinitionError: The function's signature is not supported, or one is already
                registered.
        """
        if self._hears_of_end:
            raise self.refused("it already has an at_end function")
        if shape_of(function) not in (Shape.PLAIN, self.shape):
            raise self.refused(
                f"its at_end function is {shape_of(function).value}; use a plain function, or an "
                "async function if the handler is async"
            )
        offered = {*self.end_parameters, *self.config_parameter(function)}
        if unknown := inspect.signature(function).parameters.keys() - offered:
            raise self.refused(
                f"its at_end function takes {', '.join(sorted(unknown))}, but can only take "
                f"{' and '.join(self.end_parameters)}"
            )
        self._hears_of_end = True
        end = SinkEnd(function, self, self.finish)
        # This covers every subclass, and costs sinks without `at_end` nothing.
        self.answer = end.answer  # type: ignore[method-assign]
        return function

    async def finish(self, request: SinkRequest, call: Call, time: CallTime) -> None:
        """Call the `at_end` function for a request that has only end-of-input records."""
        await call()

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return the service's entry in the `Describe` response."""
        description = await super().describe()
        description.idempotent = self.idempotent
        description.hears_of_end = self._hears_of_end
        return description

    async def answer(
        self, request: SinkRequest, traceparent: str = "", time: CallTime = NO_LIMIT
    ) -> bytes:
        """Handle a request and return the serialized response."""
        time.start()
        values = read_values(self.input, request)
        arguments = Arguments(self, request.call, request.lineage, traceparent)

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
                begin_pause(error)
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

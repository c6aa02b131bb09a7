"""Calls a sink's `at_end` function when the end-of-input record arrives."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from conveyor_sdk.carrier.end_of_input import without_end_of_input
from conveyor_sdk.context import context_of
from conveyor_sdk.errors import Busy
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.calls.failures import failures, handler_errors
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.wire import sink_pb2

Call = Callable[..., Coroutine[Any, Any, None]]
"""Calls the `at_end` function. It takes `db` by keyword if the sink has a destination."""
Finish = Callable[[SinkRequest, Call, CallTime], Coroutine[Any, Any, None]]


class SinkEnd:
    """Separates end-of-input records from the records that a sink writes.

    Args:
        function: The `at_end` function.
        sink: Handles the requests with ordinary records.
        finish: Handles a request with end-of-input records by calling the function.
    """

    def __init__(self, function: Callable[..., Any], sink: CalledService, finish: Finish) -> None:
        self._function = function
        self._asked = tuple(inspect.signature(function).parameters)
        self._sink = sink
        self._write = sink.answer
        self._finish = finish

    async def answer(
        self, request: SinkRequest, traceparent: str = "", time: CallTime = NO_LIMIT
    ) -> bytes:
        """Handle a request and return the serialized response."""
        ends = _ends(request)
        if not ends:
            return await self._write(request, traceparent, time)
        if len(ends) < len(request.payloads):
            return await self._without_ends(request, ends, traceparent, time)

        async def call(**given: object) -> None:
            given["ctx"] = context_of(request.call, (), traceparent)
            given |= self._sink.config_argument(request.call.config)
            await self._call({name: given[name] for name in self._asked})

        time.start()
        errors: dict[int, BaseException] = {}
        try:
            await self._finish(request, call, time)
        except handler_errors() as error:
            errors = dict.fromkeys(ends, error)
        response = sink_pb2.SinkResponse(batch_id=request.batch_id, failures=failures(errors))
        return response.SerializeToString()

    async def _call(self, arguments: dict[str, object]) -> None:
        if inspect.iscoroutinefunction(self._function):
            await self._function(**arguments)
        elif self._sink.on_loop:
            await asyncio.to_thread(self._function, **arguments)
        else:
            self._function(**arguments)

    async def _without_ends(
        self, request: SinkRequest, ends: Sequence[int], traceparent: str, time: CallTime
    ) -> bytes:
        """Write the other records, such as redriven ones, and have the end redelivered."""
        places = [place for place in range(len(request.payloads)) if place not in ends]
        written = await self._write(request.select(places), traceparent, time)
        response = sink_pb2.SinkResponse.FromString(written)
        for failure in response.failures:
            failure.index = places[failure.index]
        later = Busy("other records must be written before the end of input", after=0)
        response.failures.extend(failures(dict.fromkeys(ends, later)))
        response.failures.sort(key=lambda failure: failure.index)
        return response.SerializeToString()


def _ends(request: SinkRequest) -> list[int]:
    """Return the indexes of the end-of-input records."""
    if not request.others or all(request.payloads):
        return []
    return [
        place
        for place, fields in enumerate(request.others)
        if not request.payloads[place] and without_end_of_input(fields) is not None
    ]

"""One call over the stream transport, served by a handler of the gRPC server.

The call object imitates the few parts of gRPC's context that handlers use. A service therefore
behaves identically on both transports, and a new method is available on both.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Iterable
from typing import Any, NoReturn, Protocol

import grpc

from conveyor_sdk.carrier.errors import ERROR_CODE, MalformedFrame
from conveyor_sdk.carrier.exchange import exchange_parts, indexed_answer, lineage_of
from conveyor_sdk.handlers.calls.failures import handler_errors, kind_of
from conveyor_sdk.wire.carrier_pb2 import Exchange

REQUESTS_MAX = 16_384
"""The maximum number of unread requests of one call."""

_log = logging.getLogger("conveyor_sdk.stream_calls")


class Caller(Protocol):
    """The session that a call belongs to (`call_sessions.CallSession`)."""

    def say(self, call: int, message: tuple[bytes, ...], *, last: bool = False) -> None:
        """Send a message of a call. `last` ends the call."""
        ...

    async def writable(self) -> None:
        """Wait until the caller has read most of what was sent, or has disconnected."""
        ...


class CallEnded(Exception):  # noqa: N818 - internal signal
    """Ends the call with a gRPC status."""

    def __init__(self, code: grpc.StatusCode, details: str, error_code: str = "") -> None:
        super().__init__(details)
        self.code = code
        self.details = details
        self.error_code = error_code


class StreamedCall:
    """One call, which also serves as its handler's context and request iterator."""

    def __init__(self, caller: Caller, head: Exchange, handler: Any) -> None:
        self._caller = caller
        self._number = head.call
        self._method = head.method
        self._traceparent = head.traceparent
        self._index = head.index
        self._handler = handler
        self._requests: deque[Any] = deque()
        self._came: asyncio.Future[None] | None = None

    @property
    def answered_once(self) -> bool:
        """Whether the call is unary rather than streaming."""
        return self._handler.unary_unary is not None

    # For handlers

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        """Return the metadata of the call."""
        return (("traceparent", self._traceparent),) if self._traceparent else ()

    def lineage(self) -> bytes:
        """Compute the IDs of the request's records."""
        return lineage_of(self._index)

    async def write(self, answer: Any) -> None:
        """Send a response on a streaming call, waiting if the sidecar is not reading."""
        serializer = self._handler.response_serializer
        self._send(answer if serializer is None else serializer(answer))
        await self._caller.writable()

    async def abort(
        self, code: grpc.StatusCode, details: str = "", trailers: Iterable[tuple[str, str]] = ()
    ) -> NoReturn:
        """End the call with a status. The error code is the only trailer that is sent."""
        raise CallEnded(code, details, dict(trailers).get(ERROR_CODE, ""))

    def __aiter__(self) -> StreamedCall:
        return self

    async def __anext__(self) -> Any:
        while not self._requests:
            self._came = asyncio.get_running_loop().create_future()
            await self._came
        request = self._requests.popleft()
        if request is None:
            raise StopAsyncIteration
        return request

    # For the session

    def take(self, payload: memoryview) -> None:
        """Queue a request for the handler.

        Raises:
            DecodeError: The request cannot be parsed.
            asyncio.QueueFull: The handler is not reading its requests.
        """
        self._put(self._handler.request_deserializer(payload))

    def no_more(self) -> None:
        """Signal that the sidecar has sent its last request.

        Raises:
            asyncio.QueueFull: The handler is not reading its requests.
        """
        self._put(None)

    async def serve(self) -> None:
        """Run the handler and end the call."""
        end = Exchange(call=self._number, end=True)
        try:
            if self._handler.unary_unary is not None:
                answer = await self._handler.unary_unary(await anext(self), self)
                serializer = self._handler.response_serializer
                self._send(answer if serializer is None else serializer(answer), end=True)
                return
            await self._handler.stream_stream(self, self)
        except CallEnded as ended:
            end.status, end.details = ended.code.value[0], ended.details
            end.error_code = ended.error_code
        except MalformedFrame as error:
            end.status, end.details = grpc.StatusCode.INVALID_ARGUMENT.value[0], str(error)
        except handler_errors() as error:
            _log.exception("a call of %s failed", self._method)
            end.status = grpc.StatusCode.UNKNOWN.value[0]
            end.details = kind_of(error)[1]
        self._caller.say(self._number, exchange_parts(end), last=True)

    def _put(self, request: Any) -> None:
        if len(self._requests) >= REQUESTS_MAX:
            raise asyncio.QueueFull
        self._requests.append(request)
        if self._came is not None and not self._came.done():
            self._came.set_result(None)

    def _send(self, data: bytes, *, end: bool = False) -> None:
        head, payload = indexed_answer(self._method, data)
        head.call, head.end = self._number, end
        self._caller.say(self._number, exchange_parts(head, payload), last=end)

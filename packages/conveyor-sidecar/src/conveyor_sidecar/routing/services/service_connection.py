"""The calls to one SDK service process over the stream transport.

A unary call survives a broken connection. The process keeps each response until the sidecar
confirms it, and on the next connection `resume` lists the calls that are still pending
(`conveyor_sdk._runtime.streams.call_sessions` is the other end). A broken connection therefore
never makes a handler run twice. Source streams end with their connection.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable

import grpc
import grpc.aio

from conveyor_sdk.carrier import MessageStream, new_ticket
from conveyor_sdk.carrier.errors import ERROR_CODE
from conveyor_sdk.carrier.exchange import (
    READ_METHOD,
    exchange_parts,
    split_exchange,
    too_large,
)
from conveyor_sdk.carrier.framing import Received
from conveyor_sdk.wire import frame_pb2
from conveyor_sdk.wire.carrier_pb2 import Exchange, Resumption

_HEARD_S = 1.0
"""A response is confirmed with the next call, or after this time."""


class ConnectionLost(grpc.aio.AioRpcError):
    """A call failed because the other side closed its connection."""


Answered = Callable[[Exchange, memoryview], None]
"""Receives each response of a call; the last one has `end` set in its head."""


class ServiceConnection:
    """The calls to one process, across successive connections.

    Attributes:
        session: The ID by which the process recognizes these calls after a reconnect.
        unused: Set while no call is pending.
        answers: The number of calls that have received their final response.
    """

    def __init__(self) -> None:
        self.session = new_ticket()
        self.unused = asyncio.Event()
        self.unused.set()
        self.answers = 0
        self._stream: MessageStream | None = None
        self._asked: dict[int, tuple[bytes, ...]] = {}
        self._heard: list[int] = []
        self._confirming: asyncio.TimerHandle | None = None
        self._calls: dict[int, Answered] = {}
        self._numbers = itertools.count(1)
        self._lost: Exchange | None = None
        self._given_up = False

    def attach(self, stream: MessageStream) -> None:
        """Start using an established connection."""
        self._stream = stream

    def interrupt(self, reason: str) -> None:
        """Handle a broken connection: streams end, and unary calls wait for `resume`."""
        self._stream = None
        lost = Exchange(end=True, status=grpc.StatusCode.CANCELLED.value[0], details=reason)
        for number in [number for number in self._calls if number not in self._asked]:
            self._forget(number)(lost, memoryview(b""))

    def resume(self, stream: MessageStream) -> None:
        """Continue on a new connection to the same process."""
        self._stream = stream
        self._heard.clear()  # Any call not listed as pending counts as confirmed.
        stream.send(*exchange_parts(Exchange(resumption=Resumption(calls=self._asked))))

    def call(
        self,
        method: str,
        *request: bytes,
        answered: Answered,
        index: frame_pb2.Data | None = None,
        traceparent: str = "",
    ) -> int:
        """Start a call with its first request, given in parts, and return its number."""
        number = next(self._numbers)
        if self._lost is not None:  # The connection ended before this call started.
            asyncio.get_running_loop().call_soon(answered, self._lost, memoryview(b""))
            return number
        self._calls[number] = answered
        self.unused.clear()
        head = Exchange(call=number, method=method, traceparent=traceparent, index=index)
        if self._heard:
            head.heard.extend(self._heard)
            self._heard.clear()
        message = exchange_parts(head, *request)
        refused = self._stream and too_large(number, message, self._stream.takes_bytes_max)
        if refused:
            self._heard.extend(head.heard)
            asyncio.get_running_loop().call_soon(self.receive, b"".join(exchange_parts(refused)))
            return number
        if method != READ_METHOD:
            self._asked[number] = message
        self._send(message)
        return number

    def say(self, number: int, request: bytes) -> None:
        """Send another request on a streaming call."""
        if number in self._calls:
            self._send(exchange_parts(Exchange(call=number), request))

    def give_up(self, number: int) -> None:
        """Cancel a call; its callback is not invoked again."""
        if number in self._calls:
            self._forget(number)
            cancelled = grpc.StatusCode.CANCELLED.value[0]
            self._send(exchange_parts(Exchange(call=number, end=True, status=cancelled)))

    async def ask(
        self, method: str, request: bytes, timeout_s: float, traceparent: str = ""
    ) -> bytes:
        """Make a unary call and return its response.

        Raises:
            grpc.aio.AioRpcError: The call failed, as it would over gRPC.
        """
        answer: asyncio.Future[tuple[Exchange, memoryview]] = (
            asyncio.get_running_loop().create_future()
        )

        def answered(head: Exchange, payload: memoryview) -> None:
            if not answer.done():
                answer.set_result((head, payload))

        number = self.call(method, request, answered=answered, traceparent=traceparent)
        try:
            async with asyncio.timeout(timeout_s):
                head, payload = await answer
        except TimeoutError:
            late = grpc.StatusCode.DEADLINE_EXCEEDED.value[0]
            raise status_error(Exchange(status=late)) from None
        finally:
            self.give_up(number)
        if head.status:
            raise self.error_of(head)
        return bytes(payload)

    def error_of(self, head: Exchange) -> grpc.aio.AioRpcError:
        """Return the error that gRPC would raise for a call's status."""
        return status_error(head, lost=head is self._lost and not self._given_up)

    def receive(self, message: Received) -> None:
        """Dispatch a response to its call."""
        head, payload = split_exchange(message)
        for number in head.resumption.calls:  # Resend requests that the process never received.
            if number in self._asked:
                self._send(self._asked[number])
        answered = self._calls.get(head.call)
        if answered is None:
            return
        if head.end:
            if head.call in self._asked:
                self._confirm(head.call)
            self._forget(head.call)
            self.answers += 1
        answered(head, payload)

    def over(self, reason: str, *, given_up: bool) -> None:
        """Fail all calls because the connection is permanently closed.

        `given_up` means that this side closed it, so the process is alive and no record crashed it.
        """
        self._stream = None
        if self._confirming is not None:
            self._confirming.cancel()
        self._given_up = given_up
        code = grpc.StatusCode.UNKNOWN if given_up else grpc.StatusCode.CANCELLED
        self._lost = lost = Exchange(end=True, status=code.value[0], details=reason)
        for number in list(self._calls):
            self._forget(number)(lost, memoryview(b""))

    def _forget(self, number: int) -> Answered:
        """Remove a finished call and return its callback."""
        self._asked.pop(number, None)
        answered = self._calls.pop(number)
        if not self._calls:
            self.unused.set()
        return answered

    def _confirm(self, number: int) -> None:
        self._heard.append(number)
        if self._confirming is None:
            loop = asyncio.get_running_loop()
            self._confirming = loop.call_later(_HEARD_S, self._confirm_all)

    def _confirm_all(self) -> None:
        self._confirming = None
        if self._heard:
            self._send(exchange_parts(Exchange(heard=self._heard)))
            self._heard.clear()

    def _send(self, message: tuple[bytes, ...]) -> None:
        # A send on a closed connection needs no error, because closing notifies every call.
        if self._stream is not None:
            self._stream.send(*message)


def status_error(head: Exchange, *, lost: bool = False) -> grpc.aio.AioRpcError:
    """Convert a status to a gRPC error. `lost` marks one caused by a closed connection."""
    code = next((c for c in grpc.StatusCode if c.value[0] == head.status), grpc.StatusCode.UNKNOWN)
    trailers = grpc.aio.Metadata(*([(ERROR_CODE, head.error_code)] if head.error_code else []))
    kind = ConnectionLost if lost else grpc.aio.AioRpcError
    return kind(code, grpc.aio.Metadata(), trailers, details=head.details)

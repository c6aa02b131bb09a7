"""The calls of one sidecar, on one connection after another.

A connection can break while both of its ends live. What the service had begun is not to be done
twice for that, nor what it had answered when the answer was lost. So a call with one request and
one answer belongs to a session, which the sidecar names when it connects, and not to the
connection: its handler runs on, its answer is kept until the sidecar has said that it came, and a
sidecar that connects again says which calls it still waits for. Of these the service answers what
it has answered before, goes on with what it has begun, and asks for what never came.

Streams of sources end with their connection: they are read on from a position.

A sidecar that lets go says so, and its calls are cancelled at once. One that does not come back
within `KEPT_S` has ended in some other way.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

import grpc
from google.protobuf.message import DecodeError

from conveyor_sdk._runtime.streams.stream_calls import CallEnded, StreamedCall
from conveyor_sdk.carrier.exchange import exchange_parts, split_exchange, too_large
from conveyor_sdk.carrier.framing import Received
from conveyor_sdk.carrier.stream import MessageStream
from conveyor_sdk.process.cancellation import give_up, start_call
from conveyor_sdk.wire.carrier_pb2 import Exchange, Resumption

CALLS_MAX = 1024
"""Calls of one sidecar at the same time."""
KEPT_S = 5.0
"""How long a session waits for its sidecar after its connection has broken."""

Begin = Callable[[str], Any]
"""Returns the handler of a method, or None; `CallEnded` where no call may begin."""


class CallSession:
    """What one sidecar has asked for and was not answered, as far as it has said.

    Args:
        begin: Finds handlers.
        began: Told of the task of each call.
        over: Called when the session has ended, once.
        lasting: The sidecar has named it, and may come back to it.
    """

    def __init__(
        self,
        begin: Begin,
        began: Callable[[asyncio.Task[None]], None],
        over: Callable[[], object],
        *,
        lasting: bool,
    ) -> None:
        self._owner = asyncio.create_task(asyncio.Event().wait(), name="session of a sidecar")
        self._find = begin
        self._began = began
        self._ended = over
        self._lasting = lasting
        self._stream: MessageStream | None = None
        self._bytes_max = 0
        self._calls: dict[int, tuple[StreamedCall, asyncio.Task[None]]] = {}
        self._answers: dict[int, tuple[bytes, ...]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def connect(self, stream: MessageStream) -> None:
        """The sidecar is there, on this connection and on no other."""
        former, self._stream = self._stream, stream
        self._bytes_max = stream.takes_bytes_max
        if former is not None:
            former.abort("the sidecar has connected anew")
            self._end_streams()
        if self._timer is not None:
            self._timer.cancel()
        stream.when_closed(lambda _: self._closed(stream))

    def receive(self, message: Received) -> None:
        """Begin a call, or go on with one."""
        head, payload = split_exchange(message)
        for number in head.heard:
            self._answers.pop(number, None)
        if not head.call:
            if head.HasField("resumption"):
                self._resume(head.resumption.calls)
            return
        call, task = self._calls.get(head.call, (None, None))
        if task is not None and head.status:
            give_up(task)  # the sidecar has given it up
            return
        try:
            if head.method:
                call = self._begin(head)
            if call is None:
                return  # it is over; the sidecar will have heard of it
            if payload or head.method:
                call.take(payload)
            if head.end:
                call.no_more()
        except CallEnded as refused:
            self._refuse(head.call, refused.code, refused.details)
        except DecodeError:
            self._refuse(head.call, grpc.StatusCode.INTERNAL, "the request cannot be parsed")
        except asyncio.QueueFull:
            self._refuse(head.call, grpc.StatusCode.RESOURCE_EXHAUSTED, "too many requests wait")

    def say(self, call: int, message: tuple[bytes, ...], *, last: bool = False) -> None:
        """See `stream_calls.Caller`."""
        if last:
            refused = too_large(call, message, self._bytes_max)
            message = exchange_parts(refused) if refused else message
            known, _ = self._calls.get(call, (None, None))
            if self._lasting and known is not None and known.answered_once:
                self._answers[call] = message
        self._send(message)

    async def writable(self) -> None:
        """See `stream_calls.Caller`."""
        if self._stream is not None:
            await self._stream.writable()

    def end(self) -> None:
        """Nobody waits for these calls any more: cancel them."""
        self._stream = None
        if self._timer is not None:
            self._timer.cancel()
        for _, task in self._calls.values():
            give_up(task)
        self._owner.cancel()
        self._answers.clear()
        self._ended()

    def _send(self, message: tuple[bytes, ...]) -> None:
        if self._stream is not None:
            self._stream.send(*message)

    def _closed(self, stream: MessageStream) -> None:
        if stream is not self._stream:
            return
        if stream.dismissed or not self._lasting:
            self.end()
            return
        self._stream = None
        self._end_streams()
        self._timer = asyncio.get_running_loop().call_later(KEPT_S, self.end)

    def _end_streams(self) -> None:
        for call, task in self._calls.values():
            if not call.answered_once:
                give_up(task)

    def _resume(self, wanted: Iterable[int]) -> None:
        """Go on with the calls that the sidecar still waits for, and with no others."""
        missing = set(wanted)
        for number, (_, task) in self._calls.items():
            if number not in missing:
                give_up(task)
        self._answers = {n: said for n, said in self._answers.items() if n in missing}
        for message in self._answers.values():
            self._send(message)
        missing -= self._answers.keys() | self._calls.keys()
        if missing:
            self._send(exchange_parts(Exchange(resumption=Resumption(calls=sorted(missing)))))

    def _begin(self, head: Exchange) -> StreamedCall:
        if len(self._calls) >= CALLS_MAX:
            raise CallEnded(grpc.StatusCode.RESOURCE_EXHAUSTED, f"{CALLS_MAX} calls are open")
        handler = self._find(head.method)
        if handler is None:
            raise CallEnded(grpc.StatusCode.UNIMPLEMENTED, f"there is no {head.method} here")
        call = StreamedCall(self, head, handler)
        task = start_call(call.serve(), f"call {head.method}", self._owner)
        self._calls[head.call] = (call, task)
        self._began(task)
        task.add_done_callback(lambda _: self._calls.pop(head.call, None))
        return call

    def _refuse(self, number: int, code: grpc.StatusCode, details: str) -> None:
        _, task = self._calls.pop(number, (None, None))
        if task is not None:
            give_up(task)
        head = Exchange(call=number, end=True, status=code.value[0], details=details)
        self._send(exchange_parts(head))

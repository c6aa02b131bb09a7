"""The calls of one sidecar, kept across reconnects.

A connection can break while both processes are alive, and a call must not run twice because of
that. A unary call therefore belongs to a session, which the sidecar names when it connects, rather
than to the connection. Its handler keeps running, and its response is retained until the sidecar
confirms it.

A reconnecting sidecar lists the calls that it still waits for. The service resends finished
responses, continues running calls, and asks for the requests that never arrived. Source streams end
with their connection, because they can resume from a position.

When a sidecar disconnects deliberately, its calls are cancelled immediately. A sidecar that does
not reconnect within `KEPT_S` is considered gone.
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
"""The maximum number of concurrent calls from one sidecar."""
KEPT_S = 5.0
"""How long a session waits for its sidecar to reconnect."""

Begin = Callable[[str], Any]
"""Returns a method's handler or None. Raises `CallEnded` if no call may start."""


class CallSession:
    """One sidecar's running calls and unconfirmed responses.

    Args:
        begin: Finds the handler of a method.
        began: Called with the task of each new call.
        over: Called once, when the session ends.
        lasting: Whether the sidecar has named the session and may resume it.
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
        """Attach a new connection, replacing any previous one."""
        former, self._stream = self._stream, stream
        self._bytes_max = stream.takes_bytes_max
        if former is not None:
            former.abort("the sidecar has reconnected")
            self._end_streams()
        if self._timer is not None:
            self._timer.cancel()
        stream.when_closed(lambda _: self._closed(stream))

    def receive(self, message: Received) -> None:
        """Handle a message, which starts or continues a call."""
        head, payload = split_exchange(message)
        for number in head.heard:
            self._answers.pop(number, None)
        if not head.call:
            if head.HasField("resumption"):
                self._resume(head.resumption.calls)
            return
        call, task = self._calls.get(head.call, (None, None))
        if task is not None and head.status:
            give_up(task)  # The sidecar has cancelled the call.
            return
        try:
            if head.method:
                call = self._begin(head)
            if call is None:
                return  # The call has ended, and the sidecar has been notified.
            if payload or head.method:
                call.take(payload)
            if head.end:
                call.no_more()
        except CallEnded as refused:
            self._refuse(head.call, refused.code, refused.details)
        except DecodeError:
            self._refuse(head.call, grpc.StatusCode.INTERNAL, "the request cannot be parsed")
        except asyncio.QueueFull:
            self._refuse(
                head.call, grpc.StatusCode.RESOURCE_EXHAUSTED, "too many requests are queued"
            )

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
        """End the session and cancel its calls."""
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
        """Continue the calls that the sidecar still waits for, and cancel all others."""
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
            raise CallEnded(
                grpc.StatusCode.RESOURCE_EXHAUSTED, f"{CALLS_MAX} calls are already in flight"
            )
        handler = self._find(head.method)
        if handler is None:
            raise CallEnded(
                grpc.StatusCode.UNIMPLEMENTED, f"this process does not implement {head.method}"
            )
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

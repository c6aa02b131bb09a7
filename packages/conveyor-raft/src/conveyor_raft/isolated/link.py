"""An ordered request-response channel between the two processes of a node.

Every request gets one response, or fails when the link closes. Canceling a request also cancels it
on the other side. Both ends are the same program under the same user, so messages are pickled.

Each end belongs to one event loop and never blocks.
"""

from __future__ import annotations

import asyncio
import pickle
import struct
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from conveyor_raft.errors import RaftError, ShuttingDown, UnknownOutcome
from conveyor_raft.requests.waiters import ResultFuture, fail
from conveyor_raft.support.forks import disown_descriptor, own_descriptor

_LENGTH = struct.Struct("<Q")
_CANCEL = ""
_STOPPING = "this node is stopping; try another one"

Handler = Callable[..., Any]
"""Handles a message and returns the response, which may be awaitable."""


class Link(asyncio.Protocol):
    """One end of the link. `handlers` is keyed by message name; `lost` is called on close."""

    def __init__(self, handlers: Mapping[str, Handler], lost: Callable[[], None]) -> None:
        self._handlers = handlers
        self._lost = lost
        self._transport: asyncio.WriteTransport | None = None
        self._buffer = bytearray()
        self._last = 0
        self._asked: dict[int, ResultFuture] = {}
        self._changing: set[ResultFuture] = set()
        self._descriptor = -1
        self._serving: dict[int, asyncio.Future[Any]] = {}

    @property
    def backlog_bytes(self) -> int:
        """The number of bytes that are buffered for sending."""
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def tell(self, name: str, *args: object) -> None:
        """Send a one-way message. It is lost if the link closes."""
        self._send((0, name, args))

    def ask(self, name: str, *args: object, changes: bool = False) -> ResultFuture:
        """Send a request and return a future for its response.

        The future fails with the other end's exception, or with `ShuttingDown` if the link closes.
        With `changes`, the request may take effect without a response, so a closed link gives
        `UnknownOutcome` instead.
        """
        future: ResultFuture = asyncio.get_running_loop().create_future()
        if self._transport is None or self._transport.is_closing():
            future.set_exception(ShuttingDown(_STOPPING))
            return future
        self._last += 1
        number = self._last
        self._send((number, name, args))  # First, because pickling can fail.
        self._asked[number] = future
        if changes:
            self._changing.add(future)
            future.add_done_callback(self._changing.discard)
        future.add_done_callback(lambda done: self._settle(number, done))
        return future

    def close(self) -> None:
        """Flush the buffer and close the link."""
        if self._transport is not None:
            self._transport.close()

    # ------------------------------------------------------------------ asyncio callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport and hide its socket from forks."""
        assert isinstance(transport, asyncio.WriteTransport)
        self._transport = transport
        self._descriptor = transport.get_extra_info("socket").fileno()
        own_descriptor(self._descriptor)

    def data_received(self, data: bytes) -> None:
        """Dispatch all complete messages."""
        buffer = self._buffer
        buffer += data
        start = 0
        while len(buffer) - start >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer, start)
            end = start + _LENGTH.size + length
            if end > len(buffer):
                break
            with memoryview(buffer) as view, view[start + _LENGTH.size : end] as message:
                received = pickle.loads(message)  # noqa: S301 - of this program's own process
            self._receive(*received)
            start = end
        del buffer[:start]

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail all pending requests and cancel those being served."""
        disown_descriptor(self._descriptor)
        fail(tuple(self._changing), UnknownOutcome("the node stopped before it responded"))
        fail(tuple(self._asked.values()), ShuttingDown(_STOPPING))
        for served in tuple(self._serving.values()):
            served.cancel()
        self._lost()

    # ------------------------------------------------------------------ internals

    def _send(self, message: tuple[int, str | bool, object]) -> None:
        if self._transport is not None and not self._transport.is_closing():
            data = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
            self._transport.writelines((_LENGTH.pack(len(data)), data))

    def _receive(self, number: int, name: str | bool, content: Any) -> None:
        if number < 0:
            self._take_answer(-number, name is True, content)
        elif name == _CANCEL:
            if number in self._serving:
                self._serving[number].cancel()
        elif not number:
            self._handlers[str(name)](*content)
        else:
            self._serve(number, self._handlers[str(name)], content)

    def _take_answer(self, number: int, well: bool, content: Any) -> None:
        future = self._asked.pop(number, None)
        if future is not None and not future.done():
            if well:
                future.set_result(content)
            else:
                future.set_exception(content)

    def _settle(self, number: int, future: ResultFuture) -> None:
        if self._asked.pop(number, None) is not None and future.cancelled():
            self._send((number, _CANCEL, ()))

    def _serve(self, number: int, handler: Handler, args: tuple[Any, ...]) -> None:
        try:
            result = handler(*args)
        except Exception as error:
            self._send((-number, False, _portable(error)))
            return
        if not isinstance(result, Awaitable):
            self._send((-number, True, result))
            return
        future = self._serving[number] = asyncio.ensure_future(result)
        future.add_done_callback(lambda done: self._answer(number, done))

    def _answer(self, number: int, future: asyncio.Future[Any]) -> None:
        del self._serving[number]
        if future.cancelled():
            self._send((-number, False, ShuttingDown(_STOPPING)))
        elif (error := future.exception()) is not None:
            self._send((-number, False, _portable(error)))
        else:
            self._send((-number, True, future.result()))


def _portable(error: BaseException) -> BaseException:
    """Return the error, or a `RaftError` with its text if it cannot be pickled."""
    try:
        pickle.loads(pickle.dumps(error))  # noqa: S301 - made here
    except Exception:
        return RaftError(f"{type(error).__name__}: {error}")
    return error

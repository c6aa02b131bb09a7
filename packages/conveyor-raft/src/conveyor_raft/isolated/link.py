"""The link between the two processes of a node: messages in order, with answers, over a socket.

Rules kept: messages arrive in the order in which they were sent; every question gets one answer, or
fails with the link; a question that nobody waits for any more is cancelled on the other side. Both
ends are this program under the same user, so messages are pickled.

For one event loop at each end; nothing here blocks.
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
"""Takes a message. What it returns is the answer, if one was asked for; it may be awaitable."""


class Link(asyncio.Protocol):
    """One end; `handlers` by the names of messages, `lost` is called when the other end is gone."""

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
        """What was sent and the other end has not taken yet."""
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def tell(self, name: str, *args: object) -> None:
        """Send a message; it is lost with the link."""
        self._send((0, name, args))

    def ask(self, name: str, *args: object, changes: bool = False) -> ResultFuture:
        """Send a message, and return the future of its answer.

        Its exception is the one that the other end raised, or `ShuttingDown` if the link is lost.
        `changes`: it may take effect without an answer, and is then an `UnknownOutcome`.
        """
        future: ResultFuture = asyncio.get_running_loop().create_future()
        if self._transport is None or self._transport.is_closing():
            future.set_exception(ShuttingDown(_STOPPING))
            return future
        self._last += 1
        number = self._last
        self._send((number, name, args))  # First, for what cannot be pickled is never answered.
        self._asked[number] = future
        if changes:
            self._changing.add(future)
            future.add_done_callback(self._changing.discard)
        future.add_done_callback(lambda done: self._settle(number, done))
        return future

    def close(self) -> None:
        """Send what waits, and end."""
        if self._transport is not None:
            self._transport.close()

    # ------------------------------------------------------------------ of asyncio

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin."""
        assert isinstance(transport, asyncio.WriteTransport)
        self._transport = transport
        self._descriptor = transport.get_extra_info("socket").fileno()
        own_descriptor(self._descriptor)

    def data_received(self, data: bytes) -> None:
        """Take all messages that are whole."""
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
        """The other end is gone: nobody will answer, and nobody waits for answers."""
        disown_descriptor(self._descriptor)
        fail(tuple(self._changing), UnknownOutcome("the node has ended without an answer"))
        fail(tuple(self._asked.values()), ShuttingDown(_STOPPING))
        for served in tuple(self._serving.values()):
            served.cancel()
        self._lost()

    # ------------------------------------------------------------------ inside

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
    """Return the error, or its words if it cannot travel."""
    try:
        pickle.loads(pickle.dumps(error))  # noqa: S301 - made here
    except Exception:
        return RaftError(f"{type(error).__name__}: {error}")
    return error

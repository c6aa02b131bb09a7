"""Multiplexes calls over `ProcessStream` and `WriteStream`, if a service has them.

A call on an open stream is a single message, which is cheaper for both sides than a unary call.
Responses arrive in any order and are matched by `batch_id`. Duplicate responses and responses to
cancelled calls are dropped.

When a stream fails, its status does not show which call caused it. Streams therefore carry only
first deliveries, and if the service ends a stream with any status, its calls are repeated as unary
calls so that each gets its own result. They are not repeated here if the connection is gone.

On an established stream to a service on this host, a call starts and completes without a task
(`CallStream.begin`). All other calls wait in `CallStreams.call`. Cancelling a call retires its
stream: the other calls finish, and then the stream is cancelled so that the service notices. When a
service stops accepting work, its stream is closed after the last response, because a server that
shuts down gracefully waits for that.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress

import grpc
import grpc.aio

from conveyor_sdk.carrier import MalformedMessage
from conveyor_sdk.carrier.requests import batch_id_of
from conveyor_sidecar.errors import ProtocolError
from conveyor_sidecar.http2.client import Http2Call
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.services.call_failures import Status, may_be_lost
from conveyor_sidecar.routing.stream_clients import StreamCall, chosen, read_all

STREAM_OF = {
    "/conveyor.service.v1.Transform/Process": "/conveyor.service.v1.Transform/ProcessStream",
    "/conveyor.service.v1.Sink/Write": "/conveyor.service.v1.Sink/WriteStream",
}

logger = logging.getLogger(__name__)

Key = tuple[str, str]
Ended = Callable[[bytes | Exception], None]
"""Receives a call's response, or the error that ended its stream."""


class CallStreams:
    """One stream for each service and method."""

    def __init__(self, pool: ClientPool) -> None:
        self._pool = pool
        self._streams: dict[Key, CallStream] = {}
        self._all: set[CallStream] = set()
        self._without: set[Key] = set()

    def standing(self, endpoint: str, method: str) -> CallStream | None:
        """Return the stream on which a call can start immediately, if there is one."""
        stream = self._streams.get((endpoint, method))
        return stream if stream is not None and stream.stands else None

    async def call(
        self, endpoint: str, method: str, batch_id: int, request: bytes, timeout_s: float
    ) -> bytes | None:
        """Return the response to a request, or None if it must be sent as a unary call.

        Raises:
            grpc.aio.AioRpcError: The service is gone, or the call timed out.
        """
        key = (endpoint, method)
        if key in self._without:
            return None
        stream = self._streams.get(key)
        if stream is None or stream.retired:
            path = STREAM_OF[method]
            stream = CallStream(self._pool.stream(endpoint, path), path)
            self._streams[key] = stream
            self._all.add(stream)
            stream.reading.add_done_callback(lambda _: self._all.discard(stream))
        try:
            async with asyncio.timeout(timeout_s):
                return await stream.ask(batch_id, request)
        except TimeoutError:
            raise _error(
                grpc.StatusCode.DEADLINE_EXCEEDED, "timed out waiting for a response"
            ) from None
        except (grpc.aio.AioRpcError, ProtocolError) as error:
            await self.note_end(endpoint, method, error, answered=stream.answered)
        return None

    async def note_end(
        self, endpoint: str, method: str, error: Exception, *, answered: bool = True
    ) -> None:
        """Interpret the end of a stream. If this returns, repeat the call as a unary call.

        Args:
            endpoint: The service's address.
            method: The method that was called.
            error: The error that ended the stream.
            answered: Whether the stream had delivered any response.

        Raises:
            grpc.aio.AioRpcError: `error`, if the service is gone.
        """
        key = (endpoint, method)
        if isinstance(error, grpc.aio.AioRpcError):
            doubtful = may_be_lost(Status.of(error))
            if not await self._pool.survived(endpoint, doubtful=doubtful):
                raise error
            if error.code() is grpc.StatusCode.UNIMPLEMENTED and not answered:
                self._without.add(key)
        else:
            logger.info("not using %s at %s: %s", STREAM_OF[method], endpoint, error)
            self._without.add(key)

    def finish(self, endpoint: str) -> None:
        """Close the streams to a process once their calls have completed."""
        for (at, _), stream in self._streams.items():
            if at == endpoint:
                stream.finish()

    async def close(self) -> None:
        """Cancel all streams."""
        streams = [stream.reading for stream in self._all]
        for reading in streams:
            reading.cancel()
        if streams:
            await asyncio.wait(streams)


class CallStream:
    """One stream and the calls on it."""

    def __init__(self, call: StreamCall, path: str) -> None:
        self._call = call
        self._turn = asyncio.Lock()
        self._waiting: dict[int, Ended] = {}
        self.retired = False
        self.answered = False
        self._given_up = False
        self._closing: asyncio.Task[None] | None = None
        self.reading = asyncio.create_task(self._read_all(), name=f"responses of {path}")

    @property
    def stands(self) -> bool:
        """Whether `begin` can be used."""
        call = self._call
        return isinstance(call, Http2Call) and call.writable and not self.retired

    def begin(self, batch_id: int, request: Sequence[bytes], ended: Ended) -> None:
        """Send a request immediately. Requires `stands`.

        Args:
            batch_id: The call's ID.
            request: The serialized request, in parts.
            ended: Called with the response or the error.
        """
        assert isinstance(self._call, Http2Call)
        self._waiting[batch_id] = ended
        self._call.send(*request)

    def give_up(self, batch_id: int) -> None:
        """Cancel a call that was started with `begin`."""
        del self._waiting[batch_id]
        self.retired = self._given_up = True
        self._end_if_unused()

    async def ask(self, batch_id: int, request: bytes) -> bytes:
        """Send a request and return its response."""
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        def ended(result: bytes | Exception) -> None:
            if answer.done():
                return
            if isinstance(result, Exception):
                answer.set_exception(result)
            else:
                answer.set_result(result)

        self._waiting[batch_id] = ended
        try:
            async with self._turn:
                if not answer.done():
                    await self._write(request)
            return await answer
        finally:
            self._waiting.pop(batch_id, None)
            if not answer.done() or answer.cancelled():
                self.retired = self._given_up = True
            self._end_if_unused()

    def finish(self) -> None:
        """Accept no further calls, and close the stream after the last response."""
        self.retired = True
        self._end_if_unused()

    def _end_if_unused(self) -> None:
        if not self.retired or self._waiting:
            return
        if self._given_up:
            self.reading.cancel()
        elif self._closing is None:
            self._closing = asyncio.create_task(self._say_last())

    async def _say_last(self) -> None:
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            await self._call.done_writing()

    async def _write(self, request: bytes) -> None:
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):  # The reader reports it.
            await self._call.write(request)

    async def _read_all(self) -> None:
        error: Exception = _error(grpc.StatusCode.CANCELLED, "the stream has ended")
        try:
            self._call = await chosen(self._call)
            await read_all(self._call, self._answered)
        except (grpc.aio.AioRpcError, ProtocolError) as caught:
            error = caught
        finally:
            self.retired = True
            self._call.cancel()
            waiting, self._waiting = self._waiting, {}
            for ended in waiting.values():
                ended(error)

    def _answered(self, data: bytes) -> None:
        try:
            batch_id = batch_id_of(data)
        except MalformedMessage as error:
            raise ProtocolError(str(error)) from error
        if not batch_id:
            raise ProtocolError("a response on the stream has no batch_id")
        self.answered = True
        ended = self._waiting.pop(batch_id, None)
        if ended is not None:
            ended(data)
            self._end_if_unused()


def _error(code: grpc.StatusCode, details: str) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details)

"""Chooses the built-in HTTP/2 client or `grpc.aio` for long-lived local streams.

For large messages the gRPC library takes more CPU time than the rest of the sidecar together, so
`conveyor_sidecar.http2` carries them where possible. The `grpc.aio` channel stays open alongside
it. It shows whether the process is alive, carries all other calls, and takes the streams that the
built-in client does not support: those to another host, or to a server that uses an unexpected
handshake, compresses, or allows no more streams.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, Protocol

import grpc
import grpc.aio

from conveyor_sdk.process.local_token import Metadata
from conveyor_sidecar.http2.client import Http2Call, Http2Client, NotUsableError

logger = logging.getLogger(__name__)


class StreamCall(Protocol):
    """The part of `grpc.aio.StreamStreamCall` that the sidecar uses."""

    async def write(self, request: bytes, /) -> None:
        """Send a message."""

    async def read(self) -> object:
        """Return the next message, or `grpc.aio.EOF`."""

    async def done_writing(self) -> None:
        """Half-close the call."""

    def cancel(self) -> bool:
        """Cancel the call."""


class StreamClients:
    """The built-in client's connections, by endpoint.

    Args:
        message_bytes_max: The maximum size of a received message.
        keepalive_s: See `Http2Client.connect`.
    """

    def __init__(self, message_bytes_max: int, keepalive_s: float | None = None) -> None:
        self._message_bytes_max = message_bytes_max
        self._keepalive_s = keepalive_s
        self._clients: dict[str, list[Http2Client]] = {}
        self._connecting: dict[str, asyncio.Lock] = {}
        self._left_to_grpc: set[str] = set()
        self._goaways: dict[str, asyncio.Event] = {}

    def call(
        self, endpoint: str, channel: grpc.aio.Channel, path: str, metadata: Metadata = ()
    ) -> StreamCall:
        """Start a call. Its client is chosen once the process is reachable.

        Args:
            endpoint: The process's address.
            channel: The gRPC channel to it.
            path: The method's path.
            metadata: The metadata that the channel adds to each of its calls.
        """
        client = self._client(endpoint)
        if client is not None:
            return client.call(path, metadata)
        if endpoint in self._left_to_grpc:
            return grpc_call(channel, path)
        return _PendingCall(self._choose(endpoint, channel, path, metadata))

    def in_use(self, endpoint: str) -> bool:
        """Return whether an endpoint has open streams and has not sent GOAWAY."""
        return any(
            client.calls and not client.leaving for client in self._clients.get(endpoint, ())
        )

    async def goaway(self, endpoint: str) -> None:
        """Wait for the endpoint's next GOAWAY that asks open streams to end."""
        await self._goaways.setdefault(endpoint, asyncio.Event()).wait()

    def close(self, endpoint: str) -> None:
        """Close the connections to an endpoint, cancelling their calls."""
        self._left_to_grpc.discard(endpoint)
        self._connecting.pop(endpoint, None)
        self._goaways.pop(endpoint, None)
        for client in self._clients.pop(endpoint, ()):
            client.close()

    def _client(self, endpoint: str) -> Http2Client | None:
        """Return a connection that accepts another call, discarding closed ones."""
        clients = self._clients.get(endpoint, [])
        if any(client.odd for client in clients):
            logger.info(
                "using grpc.aio for streams to %s: the built-in client does not support this "
                "server",
                endpoint,
            )
            self._left_to_grpc.add(endpoint)
        clients[:] = [client for client in clients if not client.closed]
        usable = clients and clients[-1].takes_call and endpoint not in self._left_to_grpc
        return clients[-1] if usable else None

    async def _choose(
        self, endpoint: str, channel: grpc.aio.Channel, path: str, metadata: Metadata
    ) -> StreamCall:
        if await _is_reached(channel):
            async with self._connecting.setdefault(endpoint, asyncio.Lock()):
                client = self._client(endpoint) or await self._connect(endpoint)
            if client is not None and client.takes_call:
                return client.call(path, metadata)
        return grpc_call(channel, path)

    async def _connect(self, endpoint: str) -> Http2Client | None:
        clients = self._clients.setdefault(endpoint, [])
        if endpoint in self._left_to_grpc or any(not client.leaving for client in clients):
            return None  # The existing connection is full, and a second would not help.
        try:
            client = await Http2Client.connect(
                endpoint,
                message_bytes_max=self._message_bytes_max,
                keepalive_s=self._keepalive_s,
            )
        except NotUsableError as error:
            logger.info("using grpc.aio for streams to %s: %s", endpoint, error)
            self._left_to_grpc.add(endpoint)
            return None
        except OSError:  # The gRPC channel reports the details.
            return None
        if self._clients.get(endpoint) is not clients:  # Closed in the meantime.
            client.close()
            raise asyncio.CancelledError
        client.on_goaway = partial(self._heard_goaway, endpoint)
        clients.append(client)
        return client

    def _heard_goaway(self, endpoint: str) -> None:
        heard = self._goaways.pop(endpoint, None)
        if heard is not None:
            heard.set()


async def chosen(call: StreamCall) -> StreamCall:
    """Return the underlying call once its client has been chosen."""
    return await call.chosen() if isinstance(call, _PendingCall) else call


async def read_all(call: StreamCall, take: Callable[[bytes], None]) -> None:
    """Call `take` with each message of a call until the call ends.

    With the built-in client, `take` runs in the event loop iteration in which the message arrives.

    Raises:
        Exception: The call's error, or an exception raised by `take`.
    """
    call = await chosen(call)
    if isinstance(call, Http2Call):
        await call.read_all(take)
    else:
        await each_message(call.read, take)


async def each_message(
    read: Callable[[], Awaitable[object]], take: Callable[[bytes], None]
) -> None:
    """Call `take` with each message that `read` returns, until the stream ends."""
    while isinstance(data := await read(), bytes):
        take(data)


class _PendingCall:
    """A call whose connection is still being chosen."""

    def __init__(self, choice: Coroutine[Any, Any, StreamCall]) -> None:
        self._choice = asyncio.create_task(choice)

    async def write(self, request: bytes, /) -> None:
        await (await self.chosen()).write(request)

    async def read(self) -> object:
        return await (await self.chosen()).read()

    async def done_writing(self) -> None:
        await (await self.chosen()).done_writing()

    def cancel(self) -> bool:
        if self._choice.cancel():
            return True
        if self._choice.cancelled() or self._choice.exception() is not None:
            return False
        return self._choice.result().cancel()

    async def chosen(self) -> StreamCall:
        """Return the underlying call once it has started."""
        if self._choice.done():
            return self._choice.result()
        return await asyncio.shield(self._choice)


def grpc_call(channel: grpc.aio.Channel, path: str) -> StreamCall:
    """Start a call with the gRPC library."""
    method: grpc.aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(path)
    return method()


async def _is_reached(channel: grpc.aio.Channel) -> bool:
    """Wait until a channel is connected. Return False if the attempt fails.

    Raises:
        asyncio.CancelledError: The channel was closed.
    """
    while True:
        state = channel.get_state(try_to_connect=True)
        if state is grpc.ChannelConnectivity.READY:
            return True
        if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            return False
        if state is grpc.ChannelConnectivity.SHUTDOWN:
            raise asyncio.CancelledError
        await channel.wait_for_state_change(state)

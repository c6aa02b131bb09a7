"""Long streams to services and sidecars on this host: over HTTP/2 directly, or by `grpc.aio`.

For large messages the gRPC library costs a sidecar more processor time than everything else that it
does with them, so `conveyor_sidecar.http2` carries them where it can. The channel of `grpc.aio`
stays beside it: it says whether the process lives, carries all other calls, and takes the streams
as well of whatever the small client is not made for: another host, a server that greets otherwise,
compresses, or allows no further stream.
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
    """What is used of a `grpc.aio.StreamStreamCall`."""

    async def write(self, request: bytes, /) -> None:
        """Send a message."""

    async def read(self) -> object:
        """Return the next message, or `grpc.aio.EOF`."""

    async def done_writing(self) -> None:
        """Say that no message follows."""

    def cancel(self) -> bool:
        """End the call at once."""


class StreamClients:
    """The connections for streams, by endpoint.

    Args:
        message_bytes_max: The longest message that is accepted.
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
        """Begin a call; what it travels over is chosen once the process can be reached.

        Args:
            endpoint: Where the process is.
            channel: To it.
            path: Of the method.
            metadata: What the channel sends with each of its calls.
        """
        client = self._client(endpoint)
        if client is not None:
            return client.call(path, metadata)
        if endpoint in self._left_to_grpc:
            return grpc_call(channel, path)
        return _PendingCall(self._choose(endpoint, channel, path, metadata))

    def in_use(self, endpoint: str) -> bool:
        """Whether streams to an endpoint go on, and its server does not want them to end."""
        return any(
            client.calls and not client.leaving for client in self._clients.get(endpoint, ())
        )

    async def goaway(self, endpoint: str) -> None:
        """Return when the endpoint's server next wants streams that are under way to end."""
        await self._goaways.setdefault(endpoint, asyncio.Event()).wait()

    def close(self, endpoint: str) -> None:
        """Close the connections to an endpoint; calls on them end as cancelled."""
        self._left_to_grpc.discard(endpoint)
        self._connecting.pop(endpoint, None)
        self._goaways.pop(endpoint, None)
        for client in self._clients.pop(endpoint, ()):
            client.close()

    def _client(self, endpoint: str) -> Http2Client | None:
        """The connection that takes another call; forgets those that are closed."""
        clients = self._clients.get(endpoint, [])
        if any(client.odd for client in clients):
            logger.info("streams to %s go over grpc.aio: its server needs it", endpoint)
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
            return None  # what there is takes no more: a second one would not be better
        try:
            client = await Http2Client.connect(
                endpoint,
                message_bytes_max=self._message_bytes_max,
                keepalive_s=self._keepalive_s,
            )
        except NotUsableError as error:
            logger.info("streams to %s go over grpc.aio: %s", endpoint, error)
            self._left_to_grpc.add(endpoint)
            return None
        except OSError:  # the channel hears more of it
            return None
        if self._clients.get(endpoint) is not clients:  # closed meanwhile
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
    """Return a call as what it travels over, as soon as that is known."""
    return await call.chosen() if isinstance(call, _PendingCall) else call


async def read_all(call: StreamCall, take: Callable[[bytes], None]) -> None:
    """Have `take` called with every message of a call, until that has ended well.

    Where the call allows it, that is in the very turn of the loop in which a message arrives.

    Raises:
        Exception: What `take` has raised, or why the call has failed.
    """
    call = await chosen(call)
    if isinstance(call, Http2Call):
        await call.read_all(take)
    else:
        await each_message(call.read, take)


async def each_message(
    read: Callable[[], Awaitable[object]], take: Callable[[bytes], None]
) -> None:
    """Have `take` called with everything that `read` returns, until that is no message."""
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
        """Return the call as soon as it has begun."""
        if self._choice.done():
            return self._choice.result()
        return await asyncio.shield(self._choice)


def grpc_call(channel: grpc.aio.Channel, path: str) -> StreamCall:
    """Begin a call over the gRPC library."""
    method: grpc.aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(path)
    return method()


async def _is_reached(channel: grpc.aio.Channel) -> bool:
    """Wait until a channel is connected; False if its first attempt fails.

    Raises:
        asyncio.CancelledError: It was closed.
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

"""gRPC calls over one HTTP/2 connection, with the interface of `grpc.aio`.

The socket is used without an asyncio transport, so that data is received directly into its final
buffer and sent from its existing buffers. Use a connection only from the event loop that created
it.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice

import grpc
import grpc.aio

from conveyor_sidecar.http2 import stream_status
from conveyor_sidecar.http2.connection import Buffer, Connection, Event, MessageReceived
from conveyor_sidecar.http2.stream_status import StreamStatus

GREETING_S = 2.0
"""The timeout for connecting and receiving the server's preface."""
ANSWER_S = 10.0
"""The timeout for the response to a keepalive ping."""
_PIECES_MAX = 512
"""The buffers per system call; the kernel's limit is 1,024."""
_IN_A_ROW_MAX = 64
"""How many messages are read before yielding to the event loop."""

_CODES = {code.value[0]: code for code in grpc.StatusCode}


class NotUsableError(Exception):
    """This client does not support the server; `grpc.aio` may."""


class Http2Client:
    """One connection, created by `connect`. It closes after GOAWAY once it has no calls.

    Attributes:
        on_goaway: Called once if the server sends GOAWAY while calls are in flight.
    """

    def __init__(
        self, connected: socket.socket, connection: Connection, keepalive_s: float | None
    ) -> None:
        self._socket = connected
        self._connection = connection
        self._loop = asyncio.get_running_loop()
        self._calls: dict[int, Http2Call] = {}
        self._pieces: deque[Buffer] = deque()
        self._blocked = False
        self._mute = False
        self._greeted: asyncio.Future[None] = self._loop.create_future()
        self.closed = False
        self.on_goaway: Callable[[], None] | None = None
        self._keepalive_s = keepalive_s
        self._heard = self._asked = False
        self._timer: asyncio.TimerHandle | None = None
        self._loop.add_reader(self._socket, self._readable)
        self.flush()
        self._look_later(keepalive_s)

    @classmethod
    async def connect(
        cls, endpoint: str, *, message_bytes_max: int, keepalive_s: float | None = None
    ) -> Http2Client:
        """Connect to a server on this host.

        Args:
            endpoint: `unix:PATH`, or a loopback address and a port.
            message_bytes_max: The maximum size of a received message.
            keepalive_s: How long the server may be silent before it is pinged; None disables pings.

        Raises:
            NotUsableError: The server is on another host, or its preface is not valid HTTP/2.
            OSError: The connection was refused or timed out.
        """
        family, address, authority = _place(endpoint)
        connected = socket.socket(family, socket.SOCK_STREAM)
        client = None
        try:
            connected.setblocking(False)
            if family != socket.AF_UNIX:
                connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            async with asyncio.timeout(GREETING_S):
                await asyncio.get_running_loop().sock_connect(connected, address)
                connection = Connection(authority, message_bytes_max=message_bytes_max)
                client = cls(connected, connection, keepalive_s)
                await client._greeted
        except BaseException:
            if client is None:
                connected.close()
            else:
                client.close()
            raise
        return client

    @property
    def takes_call(self) -> bool:
        """Whether another call can start on this connection now."""
        return not self.closed and self._connection.takes_stream

    @property
    def calls(self) -> int:
        """The number of calls in flight."""
        return len(self._calls)

    @property
    def leaving(self) -> bool:
        """Whether new calls must use another connection."""
        return self.closed or self._connection.leaving

    @property
    def odd(self) -> bool:
        """Whether the server has used a feature that this client does not support."""
        return self._connection.odd

    def call(self, path: str, metadata: Sequence[tuple[str, str]] = ()) -> Http2Call:
        """Start a bidirectional streaming call."""
        number = self._connection.open(path, metadata)
        call = self._calls[number] = Http2Call(self, self._connection, number)
        self.flush()
        return call

    def end(self, number: int) -> None:
        """Cancel a call."""
        if self._calls.pop(number, None) is not None:
            self._connection.cancel(number)
            self.flush()
            self._close_if_unused()

    def close(self) -> None:
        """Close the connection, cancelling its calls."""
        if self.closed:
            return
        self.closed = True
        self._loop.remove_reader(self._socket)
        self._loop.remove_writer(self._socket)
        self._socket.close()
        if self._timer is not None:
            self._timer.cancel()
        if not self._greeted.done():
            self._greeted.cancel()
        calls = list(self._calls.values())
        self._calls.clear()
        for call in calls:
            call.cancel()

    def send(self, number: int, *message: bytes) -> None:
        """Send a message of a call, given in parts."""
        if not (self._blocked or self._mute or self.closed or self._pieces):
            frame = self._connection.frame_now(number, *message)
            if frame is not None:
                self._pieces.append(frame)
                self._send()
                return
        self._connection.send(number, *message)
        self.flush()

    def flush(self) -> None:
        """Send the pending output, as far as the socket accepts it."""
        if self._connection.has_output and not (self._blocked or self._mute or self.closed):
            self._send()

    def _send(self) -> None:
        pieces = self._pieces
        try:
            while True:
                if not pieces:
                    pieces.extend(self._connection.output())
                if not pieces:
                    break
                sent = self._socket.sendmsg(islice(pieces, _PIECES_MAX))
                while pieces and sent >= len(pieces[0]):
                    sent -= len(pieces.popleft())
                if sent:
                    pieces[0] = memoryview(pieces[0])[sent:]
        except BlockingIOError:
            if not self._blocked:
                self._blocked = True
                self._loop.add_writer(self._socket, self._writable)
            return
        except OSError:  # The reader reports the error after the server's remaining data.
            self._mute = True
        if self._blocked:
            self._blocked = False
            self._loop.remove_writer(self._socket)

    def _writable(self) -> None:
        self._send()
        self._wake_writers()

    def _wake_writers(self) -> None:
        for call in self._calls.values():
            call.wake_writers()

    def _look_later(self, wait_s: float | None) -> None:
        if wait_s is not None:
            self._timer = self._loop.call_later(wait_s, self._look)

    def _look(self) -> None:
        """Run the keepalive check, since a hung server keeps its connections open."""
        if self._heard:
            self._heard = self._asked = False
            self._look_later(self._keepalive_s)
        elif not self._asked:
            self._asked = True
            self._connection.ping()
            self.flush()
            self._look_later(ANSWER_S)
        else:
            self._dispatch(self._connection.lost("ping timeout"))
            self._wake_writers()
            self.close()

    def _readable(self) -> None:
        self._heard = True
        connection = self._connection
        try:
            count = self._socket.recv_into(connection.room())
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self._dispatch(connection.lost(f"recvmsg: {error.strerror}"))
        else:
            self._dispatch(
                connection.received(count) if count else connection.lost("Socket closed")
            )
        self.flush()
        self._wake_writers()
        if not self._greeted.done():
            if connection.failure:
                self._greeted.set_exception(NotUsableError(connection.failure))
            elif connection.greeted:
                self._greeted.set_result(None)
        self._close_if_unused()
        if connection.leaving and not self.closed and self.on_goaway is not None:
            tell, self.on_goaway = self.on_goaway, None
            tell()

    def _dispatch(self, events: list[Event]) -> None:
        for place, event in enumerate(events):
            call = self._calls.get(event.stream)
            if call is None:
                continue  # An earlier event ended the call.
            if isinstance(event, MessageReceived):
                call.received(event.data, at_once=place < _IN_A_ROW_MAX)
            else:
                del self._calls[event.stream]
                call.ended(event.ending)

    def _close_if_unused(self) -> None:
        connection = self._connection
        if connection.failure or (connection.leaving and not connection.streams):
            self.close()


class Http2Call:
    """One call, with the methods of `grpc.aio.StreamStreamCall` on serialized messages."""

    def __init__(self, client: Http2Client, connection: Connection, number: int) -> None:
        self._client = client
        self._connection = connection
        self._number = number
        self._messages: deque[bytes] = deque()
        self._in_a_row = 0
        self._ending: StreamStatus | None = None
        self._cancelled = False
        self._finished = False
        self._reading: asyncio.Future[None] | None = None
        self._take: Callable[[bytes], None] | None = None
        self._writing: list[asyncio.Future[None]] = []

    async def write(self, message: bytes) -> None:
        """Send a message, and return once flow control has admitted all of it.

        Raises:
            grpc.aio.AioRpcError: The call has failed.
            asyncio.InvalidStateError: The call has completed, or `done_writing` was called.
            asyncio.CancelledError: The call was cancelled, or this write was, which cancels the
                call.
        """
        self._check_writable()
        self.send(message)
        await self._sent()

    @property
    def writable(self) -> bool:
        """Whether a message can still be sent.

        This also asks the connection, because a message callback can run before the call is
        notified of an end of stream that arrived in the same read.
        """
        over = self._finished or self._cancelled or self._ending is not None
        return not over and self._connection.is_open(self._number)

    @property
    def drained(self) -> bool:
        """Whether flow control has admitted everything that was sent."""
        return self._connection.is_sent(self._number)

    def send(self, *message: bytes) -> None:
        """Send a message, given in parts, on a `writable` call.

        Data that flow control does not admit yet is queued.
        """
        self._client.send(self._number, *message)

    async def done_writing(self) -> None:
        """Half-close the call."""
        if self.writable:
            self._finished = True
            self._connection.finish(self._number)
            self._client.flush()

    async def read(self) -> object:
        """Return the next message, or `grpc.aio.EOF` if the call completed successfully.

        Raises:
            grpc.aio.AioRpcError: The call has failed.
            asyncio.CancelledError: The call was cancelled.
        """
        if self._in_a_row >= _IN_A_ROW_MAX:
            self._in_a_row = 0
            await asyncio.sleep(0)
        while not self._messages:
            if self._cancelled:
                raise asyncio.CancelledError("the call was cancelled")
            if self._ending is not None:
                self._raise_failure(self._ending)
                return grpc.aio.EOF
            self._in_a_row = 0
            self._reading = asyncio.get_running_loop().create_future()
            await self._reading
        self._in_a_row += 1
        message = self._messages.popleft()
        if self._connection.taken(self._number, len(message)):
            self._client.flush()
        return message

    async def read_all(self, take: Callable[[bytes], None]) -> None:
        """Call `take` with each message as it arrives, until the call completes.

        Raises:
            Exception: An exception from `take`, which stops the reading.
            grpc.aio.AioRpcError: The call has failed.
            asyncio.CancelledError: The call was cancelled.
        """
        self._take = take
        try:
            while isinstance(data := await self.read(), bytes):
                take(data)
        finally:
            self._take = None

    def cancel(self) -> bool:
        """Cancel the call. Return False if it had already ended."""
        if self._cancelled or self._ending is not None:
            return False
        self._cancelled = True
        self._messages.clear()
        self._client.end(self._number)
        self._wake()
        return True

    # Callbacks from the client.

    def received(self, message: bytes, at_once: bool) -> None:
        """Handle the next message.

        Args:
            message: The serialized message.
            at_once: Whether a waiting `read_all` may get it in this event loop iteration.
        """
        reading = self._reading
        if not at_once or self._take is None or reading is None or reading.done():
            self._messages.append(message)
            self._wake_reader()
            return
        try:
            self._take(message)
        except Exception as error:
            self._take = None
            if not reading.done():
                reading.set_exception(error)
        self._connection.taken(self._number, len(message))

    def ended(self, ending: StreamStatus) -> None:
        """Handle the end of the stream."""
        self._ending = ending
        self._wake()

    def wake_writers(self) -> None:
        """Wake the writers if all queued messages have been sent."""
        if self._writing and self._connection.is_sent(self._number):
            writing, self._writing = self._writing, []
            for one in writing:
                if not one.done():
                    one.set_result(None)

    async def _sent(self) -> None:
        if self._connection.is_sent(self._number):
            return
        sent = asyncio.get_running_loop().create_future()
        self._writing.append(sent)
        try:
            await sent
        except asyncio.CancelledError:
            self.cancel()  # A partly sent message cannot be withdrawn.
            raise
        if self._cancelled or self._ending:
            self._check_writable()

    def _check_writable(self) -> None:
        if self._cancelled:
            raise asyncio.CancelledError("the call was cancelled")
        if self._ending is not None:
            self._raise_failure(self._ending)
            raise asyncio.InvalidStateError("the call has ended")
        if self._finished:
            raise asyncio.InvalidStateError("done_writing was called")

    def _raise_failure(self, ending: StreamStatus) -> None:
        if ending.code != stream_status.OK:
            trailers = grpc.aio.Metadata(*ending.trailers)
            code = _CODES[ending.code]
            raise grpc.aio.AioRpcError(code, grpc.aio.Metadata(), trailers, ending.details)

    def _wake(self) -> None:
        self._wake_reader()
        self.wake_writers()

    def _wake_reader(self) -> None:
        reading, self._reading = self._reading, None
        if reading is not None and not reading.done():
            reading.set_result(None)


def _place(endpoint: str) -> tuple[socket.AddressFamily, str | tuple[str, int], str]:
    """Return an endpoint's address family, socket address and `:authority`."""
    if endpoint.startswith("unix:"):
        path = endpoint.removeprefix("unix:")
        return socket.AF_UNIX, path.removeprefix("//") if path[:3] == "///" else path, "localhost"
    host, _, port = endpoint.rpartition(":")
    try:
        address = ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        raise NotUsableError(f"{endpoint} is a host name, not an IP address") from None
    if not address.is_loopback or not port.isdecimal():
        raise NotUsableError(f"{endpoint} is not on this host")
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    return family, (str(address), int(port)), endpoint

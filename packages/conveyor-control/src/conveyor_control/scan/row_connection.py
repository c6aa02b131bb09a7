"""A dedicated TCP connection that carries the Arrow IPC bytes of one scan.

gRPC for Python copies each message three times before the reader gets it. On this connection, the
kernel reads directly from the sender's column buffers and writes directly into the memory that
Arrow reads.

Invariants:

- Blocking I/O and TLS run in the connection's own thread, so a slow peer delays nothing else in the
  process.
- Cancelling a pending operation closes the connection, because a partial message is useless.
- Memory is allocated as bytes arrive, not according to the announced size.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TypeVar, TypeVarTuple

import pyarrow as pa

from conveyor_control.scan.arrow_pieces import Part

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

MESSAGE_BYTES_MAX = 1024 * 1024 * 1024
"""The maximum size of a message, which a batch with a single row may reach."""

_LENGTH = struct.Struct(">Q")
_JOINED_BYTES_MAX = 16 * 1024
"""Smaller parts are joined before sending, because a copy is cheaper than a system call."""
_UNSEEN_BYTES_MAX = 16 * 1024 * 1024
"""The most memory allocated for a message before any of its bytes have arrived."""


class RowConnection:
    """One end of a data connection. Only one task may use it at a time."""

    def __init__(self, connected: socket.socket, idle_seconds: float) -> None:
        """Take ownership of a connected socket.

        A call raises `TimeoutError` if the peer makes no progress for `idle_seconds`.
        """
        connected.settimeout(idle_seconds)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = connected
        self._thread = ThreadPoolExecutor(1, "scan")

    def set_idle_seconds(self, seconds: float) -> None:
        """Change the idle timeout."""
        self._socket.settimeout(seconds)

    async def secure(self, context: ssl.SSLContext, server_name: str | None = None) -> bytes:
        """Upgrade to TLS, as the client if `server_name` is given, otherwise as the server.

        Returns:
            The peer's certificate, in DER form.

        Raises:
            OSError: The handshake failed.
        """
        secured = context.wrap_socket(
            self._socket,
            server_side=server_name is None,
            server_hostname=server_name,
            do_handshake_on_connect=False,
        )
        self._socket = secured
        await self._in_thread(secured.do_handshake)
        return secured.getpeercert(binary_form=True) or b""

    async def send(self, parts: Iterable[Part]) -> None:
        """Send one message, given in parts. Return once the kernel has accepted it.

        Raises:
            OSError: The connection is closed or broken.
        """
        await self._in_thread(self._send, list(parts))

    async def send_ticket(self, ticket: bytes) -> None:
        """Send the ticket that opens the connection. Raises the same errors as `send`."""
        await self._in_thread(self._socket.sendall, ticket)

    async def receive(self) -> memoryview | None:
        """Return the next message, or None if the connection ends before it is complete.

        Raises:
            TimeoutError: The peer sent nothing within the idle timeout.
            ValueError: The announced size exceeds `MESSAGE_BYTES_MAX`.
        """
        return await self._in_thread(self._receive)

    async def receive_ticket(self, size: int) -> bytes:
        """Return the first `size` bytes from the peer, or fewer if the connection ends."""
        ticket = bytearray(size)
        return bytes(ticket[: await self._in_thread(self._fill, memoryview(ticket))])

    def close(self) -> None:
        """Close the connection. Data that was already sent is still delivered."""
        self._shut()  # Wake a thread that would otherwise block until its timeout.
        self._socket.close()
        self._thread.shutdown(wait=False)

    async def _in_thread(self, work: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        doing = asyncio.get_running_loop().run_in_executor(self._thread, work, *arguments)
        try:
            return await asyncio.shield(doing)
        except asyncio.CancelledError:
            self._shut()
            await asyncio.gather(doing, return_exceptions=True)
            raise

    def _shut(self) -> None:
        with suppress(OSError):  # The connection is already closed.
            # Bypass `SSLSocket.shutdown`, which drops the TLS state while the thread uses it.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    # Blocking I/O, run in the thread

    def _send(self, parts: list[Part]) -> None:
        size = sum(map(len, parts))
        for run in _runs([_LENGTH.pack(size), *parts]):
            left = memoryview(run)
            while left:  # `sendall` would apply the timeout to the whole message.
                left = left[self._socket.send(left) :]

    def _receive(self) -> memoryview | None:
        head = bytearray(_LENGTH.size)
        if self._fill(memoryview(head)) < len(head):
            return None
        (size,) = _LENGTH.unpack(head)
        if size > MESSAGE_BYTES_MAX:
            raise ValueError(
                f"the announced message size of {size} bytes exceeds the limit of "
                f"{MESSAGE_BYTES_MAX}"
            )
        message = memoryview(pa.allocate_buffer(min(size, _UNSEEN_BYTES_MAX)))
        filled = self._fill(message)
        while filled == len(message) < size:
            begun, message = message, memoryview(pa.allocate_buffer(min(size, 2 * filled)))
            message[:filled] = begun
            filled += self._fill(message[filled:])
        return message if filled == size else None

    def _fill(self, room: memoryview) -> int:
        """Receive until the buffer is full or the connection ends. Return the byte count."""
        filled = 0
        while filled < len(room):
            try:
                count = self._socket.recv_into(room[filled:])
            except TimeoutError:
                raise
            except OSError:  # The gRPC call reports a better error.
                break
            if not count:
                break
            filled += count
        return filled


def _runs(parts: Iterable[Part]) -> Iterator[Part]:
    """Yield large parts unchanged, and join adjacent small ones."""
    short: list[Part] = []
    for part in parts:
        if len(part) < _JOINED_BYTES_MAX:
            short.append(part)
            continue
        if short:
            yield b"".join(short)
            short = []
        yield part
    if short:
        yield b"".join(short)

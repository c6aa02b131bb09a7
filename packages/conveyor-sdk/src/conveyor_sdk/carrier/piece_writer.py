"""Sends the pieces of messages without copying them.

An asyncio transport joins and copies what it is given, which for a large message takes as long as
the kernel's own work. Without TLS, pieces are therefore written directly to the socket. When the
socket is full, the transport gets the next few bytes and signals when it has sent them, and the
rest then follows.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections import deque
from collections.abc import Sequence
from typing import Any

_PIECES_MAX = 512
"""The maximum number of pieces per system call. Linux allows 1,024."""
_SHORT_BYTES = 4 * 1024
"""Up to this size, copying is cheaper than tracking pieces."""
_HANDED_BYTES = 4 * 1024
"""How many bytes the transport gets, so that it waits for the socket."""
_UNIX_BUFFER_BYTES = 512 * 1024
"""The send buffer to request for a Unix socket. TCP sockets tune theirs automatically."""


class PieceWriter:
    """Writes to a transport in order. Nothing else may write to that transport.

    Args:
        transport: The transport of an established connection. Its protocol must call `resume`.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._socket: Any = None
        self._pieces: deque[memoryview] = deque()
        self._bytes = 0
        connected = transport.get_extra_info("socket")
        encrypted = transport.get_extra_info("sslcontext") is not None
        if connected is not None and not encrypted and hasattr(os, "writev"):
            self._socket = connected
            # The transport then signals when its buffer is empty.
            transport.set_write_buffer_limits(high=0)
            if connected.family == getattr(socket, "AF_UNIX", None):
                connected.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _UNIX_BUFFER_BYTES)

    @property
    def unsent(self) -> int:
        """The number of bytes that the socket has not accepted yet."""
        return self._bytes + self._transport.get_write_buffer_size()

    def write(self, *pieces: bytes) -> bool:
        """Send the pieces, or queue them after earlier ones.

        Returns:
            True if everything is known to have been sent.
        """
        if self._socket is None:
            self._transport.writelines(pieces)
            return False
        if not (self._pieces or self._transport.get_write_buffer_size()):
            size = sum(map(len, pieces))
            # A short message with nothing queued before it is sent directly.
            if size <= _SHORT_BYTES:
                sent = self._write_now(pieces)
                if sent == size:
                    return True
                pieces = (b"".join(pieces)[sent:],)
        for piece in pieces:
            if piece:
                # `bytes` copies only mutable buffers.
                self._pieces.append(memoryview(bytes(piece)))
                self._bytes += len(piece)
        self._send()
        return False

    def resume(self) -> None:
        """Continue sending after the transport has drained its buffer."""
        if self._pieces:
            self._send()

    def _send(self) -> None:
        pieces, transport = self._pieces, self._transport
        while pieces and not (transport.is_closing() or transport.get_write_buffer_size()):
            some = pieces if len(pieces) <= _PIECES_MAX else [pieces[i] for i in range(_PIECES_MAX)]
            if not self._take(self._write_now(some)):
                # The socket is full or broken. The transport waits for it or detects the error.
                first = pieces[0][:_HANDED_BYTES]
                self._take(len(first))
                transport.write(first)

    def _write_now(self, pieces: Sequence[bytes | memoryview]) -> int:
        """Write to the socket, and return the number of bytes that it accepted."""
        try:
            return os.writev(self._socket.fileno(), pieces)
        except OSError:
            return 0

    def _take(self, count: int) -> int:
        """Drop the first `count` bytes, which were sent, and return `count`."""
        pieces = self._pieces
        self._bytes -= count
        left = count
        while left and left >= len(pieces[0]):
            left -= len(pieces.popleft())
        if left:
            pieces[0] = pieces[0][left:]
        return count

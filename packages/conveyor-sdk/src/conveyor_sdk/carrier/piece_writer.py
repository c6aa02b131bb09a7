"""Pieces of messages, sent from where they are.

What is written to a transport of asyncio is joined and copied, which takes as long as the kernel
needs for a large message. So where the socket takes bytes as they are, it gets them directly. Of
what it does not take at once the transport has the first bytes, and says when they have gone; the
others follow then.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections import deque
from collections.abc import Sequence
from typing import Any

_PIECES_MAX = 512
"""Of one system call; Linux takes 1,024."""
_SHORT_BYTES = 4 * 1024
"""To copy so much costs less than to keep pieces."""
_HANDED_BYTES = 4 * 1024
"""So much the transport gets to wait with."""
_UNIX_BUFFER_BYTES = 512 * 1024
"""A unix socket takes so much at once, as far as the kernel allows; one of TCP finds out itself."""


class PieceWriter:
    """Writes to a transport, in order; nothing else may.

    Args:
        transport: Of a connection that stands. Its protocol has to call `resume`.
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
            transport.set_write_buffer_limits(high=0)  # it tells when everything has gone
            if connected.family == getattr(socket, "AF_UNIX", None):
                connected.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _UNIX_BUFFER_BYTES)

    @property
    def unsent(self) -> int:
        """Bytes that the socket has not taken yet."""
        return self._bytes + self._transport.get_write_buffer_size()

    def write(self, *pieces: bytes) -> bool:
        """Send these pieces, or have them wait behind all others.

        Returns:
            True if it is known that nothing is `unsent`.
        """
        if self._socket is None:
            self._transport.writelines(pieces)
            return False
        if not (self._pieces or self._transport.get_write_buffer_size()):
            size = sum(map(len, pieces))
            if size <= _SHORT_BYTES:  # such a one comes alone, and has nobody to wait for
                sent = self._write_now(pieces)
                if sent == size:
                    return True
                pieces = (b"".join(pieces)[sent:],)
        for piece in pieces:
            if piece:
                self._pieces.append(memoryview(bytes(piece)))  # which copies only what may change
                self._bytes += len(piece)
        self._send()
        return False

    def resume(self) -> None:
        """The transport has sent what it was given."""
        if self._pieces:
            self._send()

    def _send(self) -> None:
        pieces, transport = self._pieces, self._transport
        while pieces and not (transport.is_closing() or transport.get_write_buffer_size()):
            some = pieces if len(pieces) <= _PIECES_MAX else [pieces[i] for i in range(_PIECES_MAX)]
            if not self._take(self._write_now(some)):
                # The socket is full, or broken: the transport waits for it, or finds out.
                first = pieces[0][:_HANDED_BYTES]
                self._take(len(first))
                transport.write(first)

    def _write_now(self, pieces: Sequence[bytes | memoryview]) -> int:
        """Return how many bytes the socket has taken."""
        try:
            return os.writev(self._socket.fileno(), pieces)
        except OSError:
            return 0

    def _take(self, count: int) -> int:
        """Forget the first `count` bytes, which have gone; return how many they are."""
        pieces = self._pieces
        self._bytes -= count
        left = count
        while left and left >= len(pieces[0]):
            left -= len(pieces.popleft())
        if left:
            pieces[0] = pieces[0][left:]
        return count

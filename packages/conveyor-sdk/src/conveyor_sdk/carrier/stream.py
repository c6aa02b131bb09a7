"""The stream transport: whole messages over TCP, TLS or a Unix socket.

A length-prefixed message costs Python about a tenth of the CPU time of a gRPC message. Two
processes that both support this transport therefore use it. They negotiate it over gRPC, where one
sends an `Offer` and the other connects to it. It needs no configuration, and gRPC remains as the
fallback.

Each side first sends a magic number, a version and an `Introduction` with the connection's purpose,
the offer's ticket and the cluster. The accepting side checks that before it reads anything else,
and responds with its own introduction or a reason for closing. Ordered messages then flow in both
directions (`framing.py`).

Invariants:

- A connection ends with one reason (`MessageStream.closed`), which is sent to the peer if possible.
- Memory is bounded: messages have a size limit, and the connection is aborted if too many bytes
  wait for a peer that does not read.
- An idle side sends a keepalive every `alive_s`. The connection is aborted after `silence_s`
  without any data.
- There is no checksum, because TCP has one and TLS authenticates every byte.

This is a `BufferedProtocol` because that receives large messages faster than a `Protocol` that
joins chunks or a `StreamReader`.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, cast

from google.protobuf.message import DecodeError

from conveyor_sdk.carrier.errors import MalformedStream, StreamRefused
from conveyor_sdk.carrier.framing import (
    ALIVE,
    MessageReader,
    Received,
    last_words,
    message_head,
)
from conveyor_sdk.carrier.piece_writer import PieceWriter
from conveyor_sdk.wire.carrier_pb2 import Introduction

MAGIC = b"\xc3CONVEY\n"
VERSION = 1
_GREETING = MAGIC + bytes([VERSION])
_INTRODUCTION_BYTES_MAX = 4 * 1024
_MUCH_BYTES = 64 * 1024
"""Above this many unsent bytes a stream is not `writable`, until only `_LITTLE_BYTES` are left."""
_LITTLE_BYTES = 16 * 1024

LET_GO = "closed by the other side"
"""The reason that a side sends when it closes a connection normally."""


@dataclass(frozen=True, slots=True)
class StreamLimits:
    """The limits of a connection.

    Attributes:
        message_bytes_max: The maximum size of a received message.
        unsent_bytes_max: The maximum number of bytes waiting for the peer to read them.
        alive_s: The keepalive interval of an idle side, in seconds.
        silence_s: The seconds without data from the peer after which it is considered dead.
        patience_s: The timeout in seconds for the peer to introduce itself, and to close a
            connection that this side has ended.
    """

    message_bytes_max: int = 16 * 1024 * 1024
    unsent_bytes_max: int = 64 * 1024 * 1024
    alive_s: float = 10.0
    silence_s: float = 30.0
    patience_s: float = 5.0


Receive = Callable[[Received], None]
"""Handles one message. The next is not read until it returns. Raising `MalformedStream` ends the
connection, with its text as the reason.
"""

Meet = Callable[[Introduction, "MessageStream"], Receive]
"""Checks the peer's introduction and returns the receiver of its messages, or raises
`StreamRefused`.
"""


class MessageStream(asyncio.BufferedProtocol):
    """One end of a connection, created by `connect` or by a `StreamListener`.

    Args:
        mine: This side's introduction.
        meet: Checks the peer's introduction.
        limits: The limits of the connection.
        accepting: Whether this is the accepting side, which sends nothing before the peer's
            introduction.

    Attributes:
        given_up: Whether this side aborted the connection while the peer was still connected.
        dismissed: Whether the peer closed the connection and sent a reason.
        session: The session name under which the peer resumes after a broken connection, or empty.
        takes_bytes_max: The peer's maximum message size, once it has announced it.
    """

    def __init__(
        self, mine: Introduction, meet: Meet, limits: StreamLimits, *, accepting: bool
    ) -> None:
        self._mine = mine
        self._meet = meet
        self._limits = limits
        self._accepting = accepting
        self._reader = MessageReader(_INTRODUCTION_BYTES_MAX)
        self._receive: Receive | None = None
        self._transport: asyncio.Transport | None = None
        self._writer: PieceWriter | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._backlog = False
        self._spoke = False
        self._heard = False
        self._silences = 0
        self._finishing = False
        self._garbled = False
        self._reason = ""
        self.given_up = False
        self.dismissed = False
        self.session = ""
        self.takes_bytes_max = limits.message_bytes_max
        self._writable = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._met: asyncio.Future[None] = self._loop.create_future()
        self._closed: asyncio.Future[str] = self._loop.create_future()

    def send(self, *parts: bytes) -> bool:
        """Send one message, given in parts. Return False if the connection is or gets closed.

        This never blocks. Unsent data is buffered up to `unsent_bytes_max`.
        """
        transport, writer = self._transport, self._writer
        if transport is None or writer is None or self._finishing or transport.is_closing():
            return False
        if self._backlog and writer.unsent > self._limits.unsent_bytes_max:
            self.abort("the peer has stopped reading")
            return False
        gone = writer.write(message_head(sum(map(len, parts))), *parts)
        if self._backlog or not gone:
            self._look_at_unsent(writer)
        self._spoke = True
        return True

    def give_back(self, data: Received) -> None:
        """See `MessageReader.give_back`."""
        self._reader.give_back(data)

    async def writable(self) -> None:
        """Wait until the peer has read most of what was sent, or the connection is closed."""
        await self._writable.wait()

    async def met(self) -> None:
        """Wait until the peer has introduced itself.

        Raises:
            StreamRefused: The connection was closed first.
        """
        either: tuple[asyncio.Future[Any], ...] = (self._met, self._closed)
        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        if not self._met.done():
            raise StreamRefused(self._closed.result())

    @property
    def peer_chain(self) -> list[bytes]:
        """The peer's certificate chain as DER, leaf first. Empty without TLS.

        The peer has proved possession only of the leaf's key.
        """
        secured = self._transport and self._transport.get_extra_info("ssl_object")
        if not secured:
            return []
        shown = getattr(secured, "get_unverified_chain", None)
        if shown is not None:
            return list(shown())
        # This method is public only from Python 3.13 on.
        der = 2
        return [one.public_bytes(der) for one in secured._sslobj.get_unverified_chain() or ()]

    def when_closed(self, callback: Callable[[str], None]) -> None:
        """Call `callback` with the reason when the connection closes, after its last message."""
        self._closed.add_done_callback(lambda closed: callback(closed.result()))

    async def closed(self) -> str:
        """Wait until the connection is closed, and return the reason."""
        await asyncio.wait({self._closed})
        return self._closed.result()

    def finish(self, reason: str = LET_GO) -> None:
        """Close the connection gracefully. Further incoming messages are ignored.

        The peer closes the socket, because closing it first could discard data that the peer has
        not read.

        Args:
            reason: The reason to send to the peer.
        """
        if self._transport is None or self._writer is None:
            return
        if self._finishing or self._closed.done():
            return
        self._finishing = True
        self._reason = self._reason or "closed by this side"
        self._writer.write(last_words(reason))
        self._after(self._limits.patience_s, self._transport.abort)

    def abort(self, reason: str) -> None:
        """Close the connection immediately, discarding unsent data."""
        self.given_up = self.given_up or not self._reason
        self._reason = self._reason or reason
        if self._transport is not None:
            self._transport.abort()

    # Callbacks from asyncio

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See `asyncio.Protocol`."""
        self._transport = cast(asyncio.Transport, transport)
        _send_without_delay(transport)
        self._writer = PieceWriter(self._transport)
        self._writable.set()
        self._after(
            self._limits.patience_s, lambda: self.abort("the peer did not introduce itself in time")
        )
        if not self._accepting:
            self._introduce()

    def get_buffer(self, sizehint: int) -> memoryview:
        """See `asyncio.BufferedProtocol`."""
        return self._reader.room()

    def buffer_updated(self, nbytes: int) -> None:
        """See `asyncio.BufferedProtocol`."""
        self._heard = True
        if self._garbled:
            return
        try:
            messages = self._reader.take(nbytes)
        except MalformedStream as error:
            self._garbled = True
            self._refuse(error)
            return
        for data, last in messages:
            if last:
                self._hang_up(data.decode(errors="replace"))
            elif not self._finishing:
                try:
                    (self._receive or self._introduced)(data)
                except (MalformedStream, StreamRefused) as error:
                    self._refuse(error)

    def eof_received(self) -> bool:
        """See `asyncio.Protocol`."""
        missing = self._reader.missing
        self._reason = self._reason or (
            f"the connection ended in the middle of a message: {missing}" if missing else ""
        )
        return False

    def pause_writing(self) -> None:
        """See `asyncio.Protocol`."""
        if self._writer is not None:
            self._look_at_unsent(self._writer)

    def resume_writing(self) -> None:
        """See `asyncio.Protocol`."""
        if self._writer is not None:
            self._writer.resume()
            self._look_at_unsent(self._writer)

    def connection_lost(self, exc: Exception | None) -> None:
        """See `asyncio.Protocol`."""
        if self._timer is not None:
            self._timer.cancel()
        self._writable.set()
        broke = f"the connection broke: {exc}" if exc else "closed by peer"
        self._closed.set_result(self._reason or broke)

    def _look_at_unsent(self, writer: PieceWriter) -> None:
        unsent = writer.unsent
        self._backlog = unsent > 0
        if unsent > _MUCH_BYTES:
            self._writable.clear()
        elif unsent <= _LITTLE_BYTES:
            self._writable.set()

    # Handshake, keepalives and closing

    def _introduce(self) -> None:
        mine = Introduction(message_bytes_max=self._limits.message_bytes_max)
        mine.MergeFrom(self._mine)
        self.send(_GREETING, mine.SerializeToString())

    def _introduced(self, data: Received) -> None:
        if not data.startswith(MAGIC):
            raise MalformedStream("the peer does not support the stream transport")
        if data[len(MAGIC)] != VERSION:
            raise MalformedStream(
                f"the peer uses version {data[len(MAGIC)]} of the stream transport; this process "
                f"uses {VERSION}"
            )
        try:
            introduction = Introduction.FromString(bytes(data[len(_GREETING) :]))
        except DecodeError as error:
            raise MalformedStream("the peer's introduction cannot be parsed") from error
        if introduction.purpose != self._mine.purpose:
            raise StreamRefused(
                f"the connection is for {introduction.purpose!r}, not for {self._mine.purpose!r}"
            )
        if introduction.cluster != self._mine.cluster:
            raise StreamRefused(
                f"the peer belongs to cluster {introduction.cluster!r}, this process to "
                f"{self._mine.cluster!r}"
            )
        self.session = introduction.session
        self.takes_bytes_max = introduction.message_bytes_max or self.takes_bytes_max
        self._receive = self._meet(introduction, self)
        self._reader.bytes_max = self._limits.message_bytes_max
        if self._accepting:
            self._introduce()
        self._met.set_result(None)
        self._after(self._limits.alive_s, self._check)

    def _refuse(self, error: Exception) -> None:
        self.given_up = self.given_up or not self._reason
        self._reason = self._reason or str(error)
        self.finish(str(error))

    def _hang_up(self, words: str) -> None:
        """Close the socket, as the peer expects after it has ended the connection."""
        self.dismissed = not self._reason
        self._reason = self._reason or words
        self._finishing = True
        if self._transport is not None:
            self._transport.close()
            self._after(self._limits.patience_s, self._transport.abort)

    def _after(self, seconds: float, action: Callable[[], None]) -> None:
        """Schedule `action`, replacing the pending timer."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(seconds, action)

    def _check(self) -> None:
        """Send a keepalive if idle, and abort if the peer has been silent for too long."""
        self._silences = 0 if self._heard else self._silences + 1
        if self._silences * self._limits.alive_s >= self._limits.silence_s:
            self.abort(f"nothing was received from the peer for {self._limits.silence_s:g} s")
            return
        if not self._spoke and self._writer is not None:
            self._writer.write(ALIVE)
        self._heard = self._spoke = False
        self._after(self._limits.alive_s, self._check)


def _send_without_delay(transport: asyncio.BaseTransport) -> None:
    """Disable Nagle's algorithm, which can delay a message by up to 40 ms.

    asyncio does this only for sockets that it creates itself, not for `wildcard_socket`.
    """
    connected = transport.get_extra_info("socket")
    if connected is not None and connected.family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):  # The peer has already gone, which the transport will detect.
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

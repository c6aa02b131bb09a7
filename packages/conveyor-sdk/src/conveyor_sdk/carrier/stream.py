"""The stream carrier: whole messages over TCP, TCP with TLS, or a unix socket.

What for. A gRPC message costs Python some 150 µs on each side, whatever its size; the same bytes
behind a length cost a tenth of that. So two processes that both know this carrier use it, and gRPC,
which is always there, is how they find out: one makes an `Offer` in a message of their protocol,
the other connects to it. Nothing has to be configured, and whatever goes wrong here leaves gRPC to
fall back on.

What is said. The first message of each side is magic, version and an `Introduction`: what the
connection is for, the ticket of the offer, the cluster. Whoever accepts looks at it before anything
else is read, and answers with its own or with last words. Then come messages, in both directions,
in their order (`framing.py`).

Rules kept here:

* A connection ends with one reason (`MessageStream.closed`), which the other side hears in last
  words where it still can.
* Nothing grows: messages are bounded, and so are the bytes that wait for a peer that does not read;
  beyond that bound the connection is given up.
* A side that has nothing to say says so every `alive_s`; `silence_s` without a word end the
  connection.
* There is no checksum: TCP has one, and with TLS every byte is authenticated.

Measured, processor time of the receiving end per message (one core of a shared virtual machine,
plain TCP): as a `BufferedProtocol` 11 µs for 200 bytes and 46 µs for 110 KB; as a `Protocol` that
joins chunks 14 and 69 to 103 µs; with `StreamReader` 15 to 18 and 90 to 116 µs.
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
"""With more that is unsent a stream is not `writable`, until `_LITTLE_BYTES` are left."""
_LITTLE_BYTES = 16 * 1024

LET_GO = "closed by the other side"
"""Last words of a side that needs the connection no longer; nothing is wrong."""


@dataclass(frozen=True, slots=True)
class StreamLimits:
    """Bounds of a connection.

    Attributes:
        message_bytes_max: Longest message that is accepted.
        unsent_bytes_max: Bytes that may wait for the peer to read them.
        alive_s: Seconds after which a side that was silent says that it is alive.
        silence_s: Seconds without a word of the other side after which it is taken for dead.
        patience_s: Seconds that the other side has to introduce itself, and to close a connection
            that this side has ended.
    """

    message_bytes_max: int = 16 * 1024 * 1024
    unsent_bytes_max: int = 64 * 1024 * 1024
    alive_s: float = 10.0
    silence_s: float = 30.0
    patience_s: float = 5.0


Receive = Callable[[Received], None]
"""Takes the next message; the following one is not looked at before it returns. `MalformedStream`
ends the connection, with its text as the reason."""

Meet = Callable[[Introduction, "MessageStream"], Receive]
"""Looks at the other side's introduction and returns who takes its messages, or raises
`StreamRefused`."""


class MessageStream(asyncio.BufferedProtocol):
    """One end of a connection; made by `connect` and by a `StreamListener`.

    Args:
        mine: This side's introduction.
        meet: Looks at the other's.
        limits: Bounds.
        accepting: This side answers: it says nothing before it has met the other.

    Attributes:
        given_up: This side ended the connection, though the other one was there.
        dismissed: The other side ended it, and said so.
        session: The name under which the other side goes on after a break; empty: it does not.
        takes_bytes_max: The longest message that the other side takes, once it has said so.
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
        """Send one message, given in parts; False if the connection is over, or given up with this.

        Never waits: what the peer has not read yet waits here, up to the bound.
        """
        transport, writer = self._transport, self._writer
        if transport is None or writer is None or self._finishing or transport.is_closing():
            return False
        if self._backlog and writer.unsent > self._limits.unsent_bytes_max:
            self.abort("the peer no longer reads")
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
        """Wait until the peer has read most of what was sent, or the connection is over."""
        await self._writable.wait()

    async def met(self) -> None:
        """Wait until the other side has introduced itself.

        Raises:
            StreamRefused: It has ended the connection instead.
        """
        either: tuple[asyncio.Future[Any], ...] = (self._met, self._closed)
        await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        if not self._met.done():
            raise StreamRefused(self._closed.result())

    @property
    def peer_chain(self) -> list[bytes]:
        """The certificates that the other side has shown, as DER, its own first; none without TLS.

        Its own is the one that it has proved to have.
        """
        secured = self._transport and self._transport.get_extra_info("ssl_object")
        if not secured:
            return []
        shown = getattr(secured, "get_unverified_chain", None)
        if shown is not None:
            return list(shown())
        # Python says it in public since 3.13.
        der = 2
        return [one.public_bytes(der) for one in secured._sslobj.get_unverified_chain() or ()]

    def when_closed(self, callback: Callable[[str], None]) -> None:
        """Have `callback` told why the connection is over, after its last message."""
        self._closed.add_done_callback(lambda closed: callback(closed.result()))

    async def closed(self) -> str:
        """Wait until the connection is over; return why."""
        await asyncio.wait({self._closed})
        return self._closed.result()

    def finish(self, reason: str = LET_GO) -> None:
        """Let what was sent arrive, then end the connection; what still comes is not heard.

        It is the peer that closes: closing first could take back what it has not read yet.

        Args:
            reason: For the peer.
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
        """End the connection now, whatever is on its way."""
        self.given_up = self.given_up or not self._reason
        self._reason = self._reason or reason
        if self._transport is not None:
            self._transport.abort()

    # What asyncio calls

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See `asyncio.Protocol`."""
        self._transport = cast(asyncio.Transport, transport)
        _send_without_delay(transport)
        self._writer = PieceWriter(self._transport)
        self._writable.set()
        self._after(
            self._limits.patience_s, lambda: self.abort("the other side did not introduce itself")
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

    # The opening, the end, and the time between

    def _introduce(self) -> None:
        mine = Introduction(message_bytes_max=self._limits.message_bytes_max)
        mine.MergeFrom(self._mine)
        self.send(_GREETING, mine.SerializeToString())

    def _introduced(self, data: Received) -> None:
        if not data.startswith(MAGIC):
            raise MalformedStream("the other side does not speak the stream carrier")
        if data[len(MAGIC)] != VERSION:
            raise MalformedStream(
                f"the other side speaks version {data[len(MAGIC)]} of the stream carrier; "
                f"this one speaks {VERSION}"
            )
        try:
            introduction = Introduction.FromString(bytes(data[len(_GREETING) :]))
        except DecodeError as error:
            raise MalformedStream("the other side's introduction cannot be parsed") from error
        if introduction.purpose != self._mine.purpose:
            raise StreamRefused(
                f"the connection is for {introduction.purpose!r}, not for {self._mine.purpose!r}"
            )
        if introduction.cluster != self._mine.cluster:
            raise StreamRefused(
                f"the other side belongs to cluster {introduction.cluster!r}, "
                f"this one to {self._mine.cluster!r}"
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
        """The other side has ended the connection, and waits for this one to close it."""
        self.dismissed = not self._reason
        self._reason = self._reason or words
        self._finishing = True
        if self._transport is not None:
            self._transport.close()
            self._after(self._limits.patience_s, self._transport.abort)

    def _after(self, seconds: float, action: Callable[[], None]) -> None:
        """Do this next, in place of what was to be done."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(seconds, action)

    def _check(self) -> None:
        """Say that this side is alive, and see whether the other one is."""
        self._silences = 0 if self._heard else self._silences + 1
        if self._silences * self._limits.alive_s >= self._limits.silence_s:
            self.abort(f"nothing was heard of the peer for {self._limits.silence_s:g} s")
            return
        if not self._spoke and self._writer is not None:
            self._writer.write(ALIVE)
        self._heard = self._spoke = False
        self._after(self._limits.alive_s, self._check)


def _send_without_delay(transport: asyncio.BaseTransport) -> None:
    """Switch Nagle's algorithm off, by which a message waits up to 40 ms behind another one.

    asyncio does it only for sockets that were made as it makes them, not for `wildcard_socket`.
    """
    connected = transport.get_extra_info("socket")
    if connected is not None and connected.family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):  # The peer has gone already; the transport will hear of it.
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

"""An HTTP/2 client that starts calls and never finishes them, while obeying flow control."""

from __future__ import annotations

import asyncio
import ssl
from collections import defaultdict
from contextlib import suppress

from hpack import Decoder, Encoder

from conveyor_grpc.identity.credentials import Credentials
from conveyor_sidecar.http2.frames import (
    HEAD,
    HEAD_BYTES,
    PREFACE,
    PREFIX,
    SETTING,
    U32,
    ErrorCode,
    Flag,
    Kind,
    Setting,
    frame,
    reset,
    settings,
)

FRAME_BYTES = 16_384


class Unfinished:
    """One connection with many incomplete requests."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._window = 65_535
        self._first_window = 65_535
        self._more: defaultdict[int, int] = defaultdict(int)
        self._decoder = Decoder()
        self._pinged = False
        self.refused: dict[int, str] = {}
        """Streams that the server has ended, with gRPC's status."""
        self.sent = 0
        """Bytes of all messages so far."""

    @classmethod
    async def connect(cls, address: str, credentials: Credentials) -> Unfinished:
        """Connect to a secured router with the given credentials."""
        context = credentials.socket_context(ssl.Purpose.SERVER_AUTH)
        context.set_alpn_protocols(["h2"])
        host, _, port = address.rpartition(":")
        name = f"router.{credentials.trust_domain}"
        sender = cls(
            *await asyncio.open_connection(host, int(port), ssl=context, server_hostname=name)
        )
        sender._writer.write(PREFACE + settings({}))
        return sender

    async def send_halves(self, method: str, streams: int, size: int) -> None:
        """Start a call on each stream, and send half of a message as flow control allows.

        Runs until cancelled, because the server may accept more later.
        """
        encoder = Encoder()
        left = {}
        for number in range(1, 2 * streams, 2):
            block = encoder.encode(_request(method))
            self._writer.write(frame(Kind.HEADERS, Flag.END_HEADERS, number, block))
            left[number] = bytearray(PREFIX.pack(0, size)) + bytearray(size // 2)
        while True:
            for number, body in left.items():
                while body and number not in self.refused:
                    room = min(self._window, self._first_window + self._more[number], FRAME_BYTES)
                    if room <= 0:
                        break
                    part = bytes(body[:room])
                    del body[:room]
                    self._window -= len(part)
                    self._more[number] -= len(part)
                    self.sent += len(part)
                    self._writer.write(frame(Kind.DATA, 0, number, part))
            await self._writer.drain()
            await self._take_frame()

    async def send(self, frames: bytes) -> None:
        """Send frames; return when the server has read them all, or has hung up."""
        self._writer.write(frames + frame(Kind.PING, 0, 0, bytes(8)))
        self._pinged = True
        with suppress(ConnectionError, asyncio.IncompleteReadError):
            while self._pinged:
                await self._take_frame()

    async def _take_frame(self) -> None:
        upper, lower, kind, flags, stream = HEAD.unpack(await self._reader.readexactly(HEAD_BYTES))
        payload = await self._reader.readexactly((upper << 8) + lower)
        if kind == Kind.WINDOW_UPDATE:
            (more,) = U32.unpack(payload)
            if stream:
                self._more[stream] += more
            else:
                self._window += more
        elif kind == Kind.SETTINGS and not flags & Flag.ACK:
            for place in range(0, len(payload), SETTING.size):
                name, value = SETTING.unpack_from(payload, place)
                if name == Setting.INITIAL_WINDOW_SIZE:
                    self._first_window = value
            self._writer.write(frame(Kind.SETTINGS, Flag.ACK, 0))
        elif kind == Kind.PING and not flags & Flag.ACK:
            self._writer.write(frame(Kind.PING, Flag.ACK, 0, payload))
        elif kind == Kind.PING:
            self._pinged = False
        elif kind == Kind.HEADERS:
            said = dict(self._decoder.decode(payload))
            if "grpc-status" in said:
                self.refused[stream] = str(said["grpc-status"])

    def close(self) -> None:
        """Abort the connection."""
        self._writer.transport.abort()


def reset_at_once(method: str, streams: int) -> bytes:
    """Return frames that start calls and immediately cancel each one."""
    encoder, frames = Encoder(), []
    for number in range(1, 2 * streams, 2):
        block = encoder.encode(_request(method))
        frames += (
            frame(Kind.HEADERS, Flag.END_HEADERS, number, block),
            reset(number, ErrorCode.CANCEL),
        )
    return b"".join(frames)


def _request(method: str) -> dict[str, str]:
    return {
        ":method": "POST",
        ":scheme": "https",
        ":path": method,
        ":authority": "router",
        "content-type": "application/grpc",
        "te": "trailers",
    }

"""The sidecar's HTTP/2 client, against arbitrary frames between arbitrary calls.

The events must not depend on how TCP splits the bytes, every stream must end exactly once, and the
client must send well-formed frames.
"""

from __future__ import annotations

import re

import hpack

from conveyor_sidecar.http2 import frames
from conveyor_sidecar.http2.connection import Connection, Event, MessageReceived
from conveyor_sidecar.http2.frames import Flag, Kind
from harness.fuzzing.script import Script

MESSAGE_BYTES_MAX = 200_000
STEPS_MAX = 200
READS_MAX = 64
"""A large frame is split into at most this many reads, to keep inputs fast."""
_ADDRESS = re.compile(r"<memory at \w+>")  # in some messages of hpack
# Steps below RAW are a frame of that kind; HTTP/2 does not define the last of those kinds.
RAW, LARGE_MESSAGE, OPEN, SEND, FINISH, CANCEL, TAKE, FLUSH, STEP_COUNT = range(11, 20)


class _Client:
    """Drives a connection as the socket code does, with reads of at most `read_size` bytes."""

    def __init__(self, read_size: int) -> None:
        self.connection = Connection("service", message_bytes_max=MESSAGE_BYTES_MAX)
        self.events: list[object] = []
        self._read_size = read_size
        self._sent = bytearray()
        self._open: set[int] = set()
        self._finished: set[int] = set()
        self._unread: list[MessageReceived] = []

    def run(self, script: Script) -> list[object]:
        for _ in range(STEPS_MAX):
            if not script:
                break
            self._step(script)
        self._flush()
        self._observe(self.connection.lost("closed"))
        assert not self._open, "a stream never ended"
        _check_frames(self._sent.removeprefix(frames.PREFACE))
        return self.events

    def _step(self, script: Script) -> None:
        connection = self.connection
        step, stream = script.number() % STEP_COUNT, script.number() % 8
        if step < RAW:
            self._receive(frames.frame(step, script.number(), stream, script.chunk()))
        elif step == RAW:
            self._receive(script.chunk())
        elif step == LARGE_MESSAGE:
            size = 1024 * script.number()
            self._receive(frames.frame(Kind.DATA, 0, stream, _message(b"m" * size)))
        elif step == OPEN and connection.takes_stream:
            self._open.add(connection.open("/service/Method"))
        elif step == SEND and connection.is_open(stream) and stream not in self._finished:
            connection.send(stream, bytes(script.number() ** 2))
        elif step == FINISH:
            self._finished.add(stream)
            connection.finish(stream)
        elif step == CANCEL:
            self._open.discard(stream)
            connection.cancel(stream)
        elif step == TAKE and self._unread:
            message = self._unread.pop(0)
            connection.taken(message.stream, len(message.data))
        elif step == FLUSH:
            self._flush()

    def _receive(self, data: bytes) -> None:
        at, size = 0, max(self._read_size, len(data) // READS_MAX)
        while at < len(data) and not self.connection.failure:
            room = self.connection.room()
            piece = data[at : at + min(size, len(room))]
            assert piece, "the connection has no room to read into"
            room[: len(piece)] = piece
            at += len(piece)
            self._observe(self.connection.received(len(piece)))

    def _observe(self, events: list[Event]) -> None:
        for event in events:
            assert event.stream in self._open, "an event of a stream that is not open"
            if isinstance(event, MessageReceived):
                assert len(event.data) <= MESSAGE_BYTES_MAX
                self._unread.append(event)
                self.events.append((event.stream, hash(event.data)))
            else:
                self._open.remove(event.stream)
                self.events.append(event)

    def _flush(self) -> None:
        while parts := self.connection.output():
            self._sent += b"".join(parts)


def _check_frames(sent: bytearray) -> None:
    at = 0
    while at < len(sent):
        upper, lower, kind, _, _ = frames.HEAD.unpack_from(sent, at)
        assert kind <= max(Kind)
        at += frames.HEAD_BYTES + (upper << 8 | lower)
    assert at == len(sent), "the last frame is incomplete"


def check(data: bytes) -> None:
    """Run the same steps with whole reads and with short ones."""
    script = Script(data)
    read_size, steps = 1 + script.number(), script.rest()
    whole, split = (repr(_Client(size).run(Script(steps))) for size in (2**20, read_size))
    assert _ADDRESS.sub("", whole) == _ADDRESS.sub("", split)


def _message(body: bytes) -> bytes:
    return frames.PREFIX.pack(0, len(body)) + body


def _frame(kind: int, stream: int, flags: int, payload: bytes) -> bytes:
    return bytes([kind, stream, flags, len(payload)]) + payload


def _headers(flags: int, *headers: tuple[str, str]) -> bytes:
    return _frame(Kind.HEADERS, 1, flags, hpack.Encoder().encode(headers, huffman=False))


_SETTINGS = b"".join(frames.SETTING.pack(name, 20_000) for name in frames.Setting)
_CALL = b"\0" + _frame(Kind.SETTINGS, 0, 0, _SETTINGS) + bytes([OPEN, 0, OPEN, 0, SEND, 1, 200])
_ACCEPTED = _CALL + _headers(Flag.END_HEADERS, (":status", "200"))
_LAST = Flag.END_HEADERS | Flag.END_STREAM
SEEDS = [
    _ACCEPTED + _frame(Kind.DATA, 1, 0, _message(b"a") * 2) + _headers(_LAST, ("grpc-status", "0")),
    _ACCEPTED + bytes([LARGE_MESSAGE, 1, 150, TAKE, 0, FINISH, 1, FLUSH, 0, CANCEL, 3]),
    _ACCEPTED + _frame(Kind.DATA, 1, Flag.PADDED, b"\2" + _message(b"abc") + b"\0\0"),
    _CALL + _headers(_LAST, (":status", "200"), ("grpc-status", "8"), ("grpc-message", "a%20b")),
    _CALL + _headers(0, (":status", "100")) + _frame(Kind.CONTINUATION, 1, Flag.END_HEADERS, b""),
    _CALL + _frame(Kind.WINDOW_UPDATE, 1, 0, b"\0\1\0\0") + _frame(Kind.PING, 0, 0, bytes(8)),
    _CALL + _frame(Kind.RST_STREAM, 3, 0, b"\0\0\0\7") + _frame(Kind.GOAWAY, 0, 0, bytes(10)),
]

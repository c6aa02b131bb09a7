"""The client's side of one HTTP/2 connection with gRPC streams on it: bytes in, events out.

A machine without a socket, a clock or a task: whoever drives it fills the buffer that `room` lends,
tells `received` how much that was, and sends what `output` gives.

It knows what a gRPC stream needs of HTTP/2 and refuses the rest: no server push, no compressed
messages, no priorities. The server may send large frames, because each one costs a turn here; what
this side sends keeps to the server's own bounds.

**Windows.** A stream's window opens again as its reader takes messages, so a slow reader stops its
own stream. What belongs to a message that is not complete counts as taken, for there may be more of
it than the window holds; its bound is that of a message. The connection's window opens again at
once, so that a slow reader stops nobody else.

**Bounds.** Messages, headers, what is read ahead for each stream, and answers that a server
provokes without reading them. A server that goes beyond one has its connection ended.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from enum import IntEnum, auto
from typing import ClassVar, NamedTuple

import hpack

from conveyor_sidecar.http2 import frames, stream_status
from conveyor_sidecar.http2.frames import ErrorCode, Flag, Kind, Setting
from conveyor_sidecar.http2.stream_status import StreamStatus

FRAME_BYTES_MAX = 1024 * 1024
"""The server may send frames of this size."""
HEADER_BYTES_MAX = 1024 * 1024
"""Of one block of headers; an error's reason travels in them."""
WINDOW_BYTES = 8 * 1024 * 1024
"""What a server may send on a stream before anybody has read it."""
CONNECTION_WINDOW_BYTES = 64 * 1024 * 1024
ANSWERS_MAX = 4_096
"""Frames that may wait for a server to read them while it provokes more."""
EMPTY_FRAMES_MAX = 4_096
"""Frames in a row that bring nothing."""

_BUFFER_BYTES = 256 * 1024
_DIRECT_BYTES_MIN = 64 * 1024
"""So much of a message has to come yet before it is received in place."""
_OUTPUT_BYTES = 512 * 1024
_PREFIX_BYTES = 5
_FIRST_WINDOW = 65_535
_TABLE_BYTES_MAX = 4_096

_COPIED_BYTES_MAX = frames.FRAME_BYTES_MIN
"""A message up to this size is copied behind its head rather than sent in pieces."""
_KEPT_BYTES_MAX = 2 * 1024 * 1024
"""The place of a message is used again for the next one, if it is not larger."""
_NOTHING = memoryview(b"")
_DATA, _WINDOW_UPDATE = int(Kind.DATA), int(Kind.WINDOW_UPDATE)

Buffer = bytes | memoryview


class MessageReceived(NamedTuple):
    """The next message of a stream; `Connection.taken` is told when somebody has read it."""

    stream: int
    data: bytes


class StreamEnded(NamedTuple):
    """The last event of a stream, however it came to its end."""

    stream: int
    ending: StreamStatus


Event = MessageReceived | StreamEnded


class _ResponseState(IntEnum):
    """How far the server's half of a stream is."""

    DUE = auto()
    MESSAGES = auto()
    OVER = auto()


class _Part(IntEnum):
    """What can come on a stream."""

    INFORMATION = auto()
    HEADERS = auto()
    DATA = auto()
    LAST_HEADERS = auto()
    LAST_DATA = auto()


_NEXT = {
    (_ResponseState.DUE, _Part.INFORMATION): _ResponseState.DUE,
    (_ResponseState.DUE, _Part.HEADERS): _ResponseState.MESSAGES,
    (_ResponseState.DUE, _Part.LAST_HEADERS): _ResponseState.OVER,
    (_ResponseState.MESSAGES, _Part.DATA): _ResponseState.MESSAGES,
    (_ResponseState.MESSAGES, _Part.LAST_DATA): _ResponseState.OVER,
    (_ResponseState.MESSAGES, _Part.LAST_HEADERS): _ResponseState.OVER,
}
"""What may follow what; anything else breaks the protocol."""


class _BrokenConnectionError(Exception):
    """The server broke the protocol, or went beyond a bound."""

    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code


class _Stream:
    """One call."""

    __slots__ = (
        "answer",
        "closing",
        "filled",
        "id",
        "message",
        "prefix",
        "queue",
        "send_window",
        "size",
        "unread",
        "window",
    )

    def __init__(self, number: int, send_window: int) -> None:
        self.id = number
        self.answer = _ResponseState.DUE
        # What the server sends: the prefix of a message, then the place where the rest of it is
        # gathered, its size (0: none is), and how much has come.
        self.prefix = b""
        self.message = _NOTHING
        self.size = 0
        self.filled = 0
        self.window = WINDOW_BYTES
        self.unread = 0
        # What it is sent: pieces of messages, and whether the last one is among them.
        self.queue: deque[memoryview] = deque()
        self.send_window = send_window
        self.closing = False


class Connection:
    """One connection, from its first byte to its last.

    Args:
        authority: The server's name, as it is told it.
        message_bytes_max: The longest message that is accepted.

    Attributes:
        greeted: The server has said what it takes, as HTTP/2 wants it to; before that it may be
            anything.
        leaving: The server takes no further streams.
        failure: Why the connection cannot be used any more; empty while it can.
        odd: The server does something that this client does not know.
    """

    def __init__(self, authority: str, *, message_bytes_max: int) -> None:
        self._authority = authority
        self._message_bytes_max = message_bytes_max
        self.greeted = False
        self.leaving = False
        self.failure = ""
        self.odd = False
        self._streams: dict[int, _Stream] = {}
        self._next_id = 1
        self._streams_max = frames.WINDOW_MAX
        self._encoder = hpack.Encoder()
        self._decoder = hpack.Decoder(max_header_list_size=HEADER_BYTES_MAX)
        self._events: list[Event] = []
        # Received: the buffer, then the frame that is coming.
        self._buffer = memoryview(bytearray(_BUFFER_BYTES))
        self._filled = 0
        self._kind, self._flags, self._of, self._left = -1, 0, 0, 0
        self._payload = bytearray()
        self._plain: _Stream | None = None
        self._direct = False
        self._block: bytearray | None = None
        self._block_of, self._block_flags = 0, 0
        self._empty = 0
        self._window = CONNECTION_WINDOW_BYTES
        # To be sent.
        self._answers: list[bytes] = []
        self._sending: deque[_Stream] = deque()
        self._frame_bytes_max = frames.FRAME_BYTES_MIN
        self._send_window = self._first_send_window = _FIRST_WINDOW
        mine: dict[int, int] = {
            Setting.ENABLE_PUSH: 0,
            Setting.INITIAL_WINDOW_SIZE: WINDOW_BYTES,
            Setting.MAX_FRAME_SIZE: FRAME_BYTES_MAX,
            Setting.MAX_HEADER_LIST_SIZE: HEADER_BYTES_MAX,
        }
        more = CONNECTION_WINDOW_BYTES - _FIRST_WINDOW
        self._answers += [frames.PREFACE, frames.settings(mine), frames.window_update(0, more)]

    # What the caller wants

    @property
    def takes_stream(self) -> bool:
        """Whether another stream can be opened now."""
        usable = self.greeted and not (self.leaving or self.failure)
        return usable and len(self._streams) < self._streams_max and self._next_id < 2**31

    @property
    def streams(self) -> int:
        """How many streams are open."""
        return len(self._streams)

    def open(self, path: str, metadata: Sequence[tuple[str, str]] = ()) -> int:
        """Begin a call; return the number of its stream."""
        number = self._next_id
        self._next_id += 2
        self._streams[number] = _Stream(number, self._first_send_window)
        block = self._encoder.encode(
            [
                (":method", "POST"),
                (":scheme", "http"),
                (":path", path),
                (":authority", self._authority),
                ("te", "trailers"),  # codespell:ignore te
                ("content-type", "application/grpc"),
                ("user-agent", "grpc-python-conveyor"),
                ("grpc-accept-encoding", "identity"),
                *metadata,
            ]
        )
        self._answers.append(frames.frame(Kind.HEADERS, Flag.END_HEADERS, number, block))
        return number

    def send(self, number: int, *message: bytes) -> None:
        """Queue a message, given in parts, on an open stream; they must not be changed any more."""
        stream = self._streams[number]
        if not stream.queue:
            self._sending.append(stream)
        stream.queue.append(memoryview(frames.PREFIX.pack(0, sum(map(len, message)))))
        stream.queue.extend([memoryview(part) for part in message if part])

    def finish(self, number: int) -> None:
        """Say that no message follows those that were queued."""
        stream = self._streams.get(number)
        if stream is not None and not stream.closing:
            stream.closing = True
            if not stream.queue:
                self._sending.append(stream)

    def cancel(self, number: int) -> None:
        """End a stream; there is no further event of it."""
        stream = self._streams.get(number)
        if stream is not None:
            self._drop(stream, ErrorCode.CANCEL)

    def taken(self, number: int, size: int) -> bool:
        """Somebody has read a message of this size; return whether the server is to be told."""
        stream = self._streams.get(number)
        if stream is None:
            return False
        stream.unread -= _PREFIX_BYTES + size
        return self._open_window(stream)

    def ping(self) -> None:
        """Ask the server for a sign of life."""
        self._answers.append(frames.frame(Kind.PING, 0, 0, bytes(8)))

    def is_open(self, number: int) -> bool:
        """Whether a stream goes on; what ended it may be among events not yet looked at."""
        return number in self._streams

    def is_sent(self, number: int) -> bool:
        """Whether `output` has given everything that was queued on a stream."""
        stream = self._streams.get(number)
        return stream is None or not stream.queue

    def frame_now(self, number: int, *message: bytes) -> bytes | None:
        """Return the frame with a whole message, if nothing is before it and it may leave now."""
        stream = self._streams[number]
        length = sum(map(len, message))
        size = _PREFIX_BYTES + length
        if (
            self._answers
            or self._sending
            or size > _COPIED_BYTES_MAX
            or size > stream.send_window
            or size > self._send_window
        ):
            return None
        stream.send_window -= size
        self._send_window -= size
        prefix = frames.PREFIX.pack(0, length)
        return b"".join((frames.head(size, _DATA, 0, number), prefix, *message))

    @property
    def has_output(self) -> bool:
        """Whether `output` may have something to give."""
        return bool(self._answers or self._sending)

    def output(self) -> list[Buffer]:
        """Return what is to be sent next, in pieces; nothing if there is nothing now."""
        parts: list[Buffer] = list(self._answers)
        self._answers.clear()
        room, blocked = _OUTPUT_BYTES, 0
        while room > 0 and blocked < len(self._sending):
            stream = self._sending.popleft()
            size = self._next_frame(stream, parts)
            room -= size
            if stream.queue:
                self._sending.append(stream)
                blocked = 0 if size else blocked + 1
            elif stream.closing:
                parts.append(frames.frame(Kind.DATA, Flag.END_STREAM, stream.id))
        return parts

    def _next_frame(self, stream: _Stream, parts: list[Buffer]) -> int:
        """Add a frame with as much of a stream's messages as may be sent; return how much."""
        queue = stream.queue
        windows = min(self._send_window, stream.send_window)
        most = min(windows, self._frame_bytes_max, _OUTPUT_BYTES)
        if most <= 0 or not queue:
            return 0
        place, size = len(parts), 0
        parts.append(b"")
        while queue and size < most:
            piece = queue[0]
            if len(piece) <= most - size:
                queue.popleft()
            else:
                queue[0] = piece[most - size :]
                piece = piece[: most - size]
            parts.append(piece)
            size += len(piece)
        parts[place] = frames.head(size, Kind.DATA, 0, stream.id)
        self._send_window -= size
        stream.send_window -= size
        return size

    # What comes

    def room(self) -> memoryview:
        """Lend the place where the next bytes belong."""
        stream = self._plain
        if stream is not None and stream.size and not self._filled:
            missing = min(self._left, stream.size - stream.filled)
            if missing >= _DIRECT_BYTES_MIN:
                self._direct = True
                return stream.message[stream.filled : stream.filled + missing]
        self._direct = False
        return self._buffer[self._filled :]

    def received(self, count: int) -> list[Event]:
        """Look at `count` bytes that stand in what `room` has lent."""
        events = self._events = []
        if self.failure:
            return events
        try:
            if self._direct:
                self._received_in_place(count)
            else:
                self._cut(self._filled + count)
        except _BrokenConnectionError as error:
            self._answers.append(
                frames.frame(Kind.GOAWAY, 0, 0, frames.U32.pack(0) + frames.U32.pack(error.code))
            )
            self.odd = True
            self._end(f"connection error: {error}")
        return events

    def lost(self, reason: str) -> list[Event]:
        """The connection has ended."""
        events = self._events = []
        if not self.failure:
            self._end(reason)
        return events

    def _end(self, reason: str) -> None:
        self.failure = reason
        self._sending.clear()
        for number in list(self._streams):
            del self._streams[number]
            self._events.append(
                StreamEnded(number, StreamStatus(stream_status.UNAVAILABLE, reason))
            )

    def _cut(self, end: int) -> None:
        """Look at everything up to `end`; what is left of it is the start of a frame's head."""
        at = 0
        while at < end:
            if self._left:
                stop = min(end, at + self._left)
                self._left -= stop - at
                if self._kind != Kind.DATA or self._flags & Flag.PADDED:
                    self._payload += self._buffer[at:stop]
                elif self._plain is not None:
                    self._read(self._plain, self._buffer[at:stop])
                at = stop
            elif end - at < frames.HEAD_BYTES:
                break
            elif stop := self._whole_frame(at, end):
                at = stop
                continue
            else:
                upper, lower, kind, flags, stream = frames.HEAD.unpack_from(self._buffer, at)
                at += frames.HEAD_BYTES
                self._begin(upper << 8 | lower, kind, flags, stream & frames.WINDOW_MAX)
            if not self._left:
                self._complete()
        self._filled = end - at
        if self._filled and at:
            self._buffer[: self._filled] = bytes(self._buffer[at:end])

    def _whole_frame(self, at: int, end: int) -> int:
        """Take the frame that begins at `at`, if it is one of those that nearly all are.

        These are a message in one piece and a wider window: each step less on their way counts for
        a message that comes alone.

        Returns:
            Where the frame ends; 0 if it has to be looked at closely, and nothing was taken.
        """
        upper, lower, kind, flags, number = frames.HEAD.unpack_from(self._buffer, at)
        start = at + frames.HEAD_BYTES
        length = upper << 8 | lower
        stop: int = start + length
        if flags or stop > end or self._block is not None or not self.greeted:
            return 0
        if kind == _WINDOW_UPDATE and length == frames.U32.size:
            self._of = number & frames.WINDOW_MAX
            self._on_window_update(self._buffer[start:stop])
        elif kind == _DATA and length >= _PREFIX_BYTES:
            stream = self._streams.get(number)
            compressed, size = frames.PREFIX.unpack_from(self._buffer, start)
            if (
                stream is None
                or stream.answer is not _ResponseState.MESSAGES
                or stream.prefix
                or stream.size
                or compressed
                or size != length - _PREFIX_BYTES
                or size > self._message_bytes_max
                or length > stream.window
                or self._window - length < CONNECTION_WINDOW_BYTES // 2
            ):
                return 0
            self._window -= length
            stream.window -= length
            self._message(stream, bytes(self._buffer[start + _PREFIX_BYTES : stop]))
        else:
            return 0
        self._empty = 0
        return stop

    def _received_in_place(self, count: int) -> None:
        stream = self._plain
        assert stream is not None
        self._left -= count
        stream.filled += count
        self._complete_message(stream)
        if not self._left:
            self._complete()

    def _begin(self, length: int, kind: int, flags: int, number: int) -> None:
        """A frame's head has come."""
        if not self.greeted and (kind != Kind.SETTINGS or flags & Flag.ACK):
            raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, "this is no HTTP/2 server")
        if length > FRAME_BYTES_MAX:
            raise _BrokenConnectionError(ErrorCode.FRAME_SIZE_ERROR, f"a frame of {length} bytes")
        if (self._block is None) == (kind == Kind.CONTINUATION) or (
            self._block is not None and number != self._block_of
        ):
            raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, "headers are interrupted")
        self._empty = 0 if length else self._empty + 1
        if self._empty > EMPTY_FRAMES_MAX:
            raise _BrokenConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "too many empty frames")
        self._kind, self._flags, self._of, self._left = kind, flags, number, length
        if kind == Kind.DATA:
            self._begin_data(length, number)

    def _begin_data(self, length: int, number: int) -> None:
        stream = self._stream_of(number)
        self._window -= length
        if self._window < 0:
            raise _BrokenConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "more than the window")
        if self._window < CONNECTION_WINDOW_BYTES // 2:
            more = CONNECTION_WINDOW_BYTES - self._window
            self._answers.append(frames.window_update(0, more))
            self._window = CONNECTION_WINDOW_BYTES
        if stream is not None:
            self._advance(stream, _Part.DATA)
            stream.window -= length
            if stream.window < 0:
                raise _BrokenConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "more than the window")
        self._plain = None if self._flags & Flag.PADDED else stream

    def _complete(self) -> None:
        """All of a frame has come."""
        payload = bytes(self._payload)
        self._payload.clear()
        self._plain = None
        performs = self._PERFORM.get(self._kind)
        if performs is not None:  # HTTP/2 has frames of unknown kinds ignored
            performs(self, payload)
        if len(self._answers) > ANSWERS_MAX:
            raise _BrokenConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "answers are not read")

    def _stream_of(self, number: int) -> _Stream | None:
        """The stream that a frame is for; None if it has ended, which the server may not know."""
        if not number % 2 or number >= self._next_id:
            raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, f"no stream {number} was opened")
        return self._streams.get(number)

    def _advance(self, stream: _Stream, part: _Part) -> None:
        answer = _NEXT.get((stream.answer, part))
        if answer is None:
            text = f"{part.name} while {stream.answer.name}"
            raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, text)
        stream.answer = answer

    def _on_data(self, payload: bytes) -> None:
        stream = self._streams.get(self._of)
        if stream is None:
            return
        if self._flags & Flag.PADDED:
            if not payload or payload[0] >= len(payload):
                raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, "more padding than frame")
            self._read(stream, memoryview(payload)[1 : len(payload) - payload[0]])
        if self._of not in self._streams:
            return  # its message was refused
        if self._flags & Flag.END_STREAM:
            self._advance(stream, _Part.LAST_DATA)
            self._over(stream, stream_status.of_http_status(b""))
        else:
            self._open_window(stream)

    def _read(self, stream: _Stream, data: memoryview) -> None:
        """Take a piece of a stream's messages."""
        at, end = 0, len(data)
        while at < end:
            if not stream.size:
                start = at + _PREFIX_BYTES - len(stream.prefix)
                stream.prefix += bytes(data[at:start])
                if len(stream.prefix) < _PREFIX_BYTES:
                    return
                (size,) = frames.U32.unpack_from(stream.prefix, 1)
                if not self._accepts(stream, size):
                    return
                at = start + size
                if at <= end:  # all of it is here
                    stream.prefix = b""
                    self._message(stream, bytes(data[start:at]))
                    continue
                at = start
                stream.size, stream.filled = size, 0
                if len(stream.message) < size:
                    stream.message = memoryview(bytearray(size))
            count = min(end - at, stream.size - stream.filled)
            stream.message[stream.filled : stream.filled + count] = data[at : at + count]
            stream.filled += count
            at += count
            self._complete_message(stream)

    def _accepts(self, stream: _Stream, size: int) -> bool:
        """Whether a message may come; if not, its stream ends here."""
        if stream.prefix[0]:
            self.odd = True
            text = "a message is compressed, which was not offered"
            self._refuse(stream, StreamStatus(stream_status.INTERNAL, text))
            return False
        if size > self._message_bytes_max:
            text = f"Received message larger than max ({size} vs. {self._message_bytes_max})"
            self._refuse(stream, StreamStatus(stream_status.RESOURCE_EXHAUSTED, f"CLIENT: {text}"))
            return False
        return True

    def _complete_message(self, stream: _Stream) -> None:
        if stream.filled == stream.size:
            data = bytes(stream.message[: stream.size])
            stream.size, stream.prefix = 0, b""
            if len(stream.message) > _KEPT_BYTES_MAX:
                stream.message = _NOTHING
            self._message(stream, data)

    def _message(self, stream: _Stream, data: bytes) -> None:
        stream.unread += _PREFIX_BYTES + len(data)  # so that empty messages fill the window too
        self._events.append(MessageReceived(stream.id, data))

    def _open_window(self, stream: _Stream) -> bool:
        more = WINDOW_BYTES - stream.unread - stream.window
        if more < WINDOW_BYTES // 4:
            return False
        stream.window += more
        self._answers.append(frames.window_update(stream.id, more))
        return True

    def _on_headers(self, payload: bytes) -> None:
        at, end = 0, len(payload)
        if self._flags & Flag.PADDED:
            at, end = 1, end - (payload[0] if payload else 1)
        if self._flags & Flag.PRIORITY:
            at += 5
        if at > end:
            raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, "more padding than frame")
        self._block, self._block_of, self._block_flags = bytearray(), self._of, self._flags
        self._on_continuation(payload[at:end])

    def _on_continuation(self, payload: bytes) -> None:
        block = self._block
        assert block is not None
        block += payload
        if len(block) > HEADER_BYTES_MAX:
            raise _BrokenConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "the headers are too long")
        if not self._flags & Flag.END_HEADERS:
            return
        self._block = None
        stream = self._stream_of(self._block_of)
        try:
            headers = [
                (bytes(name), bytes(value))
                for name, value in self._decoder.decode(bytes(block), raw=True)
            ]
        except hpack.HPACKError as error:
            text = f"the headers cannot be read: {error}"
            raise _BrokenConnectionError(ErrorCode.COMPRESSION_ERROR, text) from error
        if stream is not None:
            self._take_headers(stream, headers, last=bool(self._block_flags & Flag.END_STREAM))

    def _take_headers(
        self, stream: _Stream, headers: list[stream_status.Header], *, last: bool
    ) -> None:
        named = dict(headers)
        status = named.get(b":status", b"")
        if last:
            self._advance(stream, _Part.LAST_HEADERS)
            if stream.prefix:
                text = "the stream ended in the middle of a message"
                self._over(stream, StreamStatus(stream_status.INTERNAL, text))
            else:
                self._over(stream, stream_status.of_trailers(headers))
        elif status.startswith(b"1"):
            self._advance(stream, _Part.INFORMATION)
        else:
            self._advance(stream, _Part.HEADERS)
            if status != b"200":
                self._refuse(stream, stream_status.of_http_status(status))
            elif named.get(b"grpc-encoding", b"identity") != b"identity":
                self.odd = True
                text = "the answer is compressed, which was not offered"
                self._refuse(stream, StreamStatus(stream_status.INTERNAL, text))

    def _on_reset(self, payload: bytes) -> None:
        (code,) = self._numbers(payload, 4)
        stream = self._stream_of(self._of)
        if stream is not None:
            self._forget(stream)
            self._events.append(StreamEnded(stream.id, stream_status.of_error_code(code)))

    def _on_settings(self, payload: bytes) -> None:
        if self._flags & Flag.ACK:
            return
        if len(payload) % frames.SETTING.size or self._of:
            raise _BrokenConnectionError(ErrorCode.FRAME_SIZE_ERROR, "malformed settings")
        for name, value in frames.SETTING.iter_unpack(payload):
            if name == Setting.HEADER_TABLE_SIZE:
                self._encoder.header_table_size = min(value, _TABLE_BYTES_MAX)
            elif name == Setting.MAX_CONCURRENT_STREAMS:
                self._streams_max = value
            elif name == Setting.INITIAL_WINDOW_SIZE:
                if value > frames.WINDOW_MAX:
                    raise _BrokenConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "a window too wide")
                for stream in self._streams.values():
                    stream.send_window += value - self._first_send_window
                self._first_send_window = value
            elif name == Setting.MAX_FRAME_SIZE:
                if not frames.FRAME_BYTES_MIN <= value <= frames.FRAME_BYTES_MAX:
                    raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, "an impossible size")
                self._frame_bytes_max = value
        self.greeted = True
        self._answers.append(frames.frame(Kind.SETTINGS, Flag.ACK, 0))

    def _on_push(self, payload: bytes) -> None:
        raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, "a push, which was not allowed")

    def _on_ping(self, payload: bytes) -> None:
        self._numbers(payload, 8)
        if not self._flags & Flag.ACK:
            self._answers.append(frames.frame(Kind.PING, Flag.ACK, 0, payload))

    def _on_goaway(self, payload: bytes) -> None:
        if len(payload) < 8:
            raise _BrokenConnectionError(ErrorCode.FRAME_SIZE_ERROR, "a malformed GOAWAY")
        last, code = self._numbers(payload[:8], 8)
        last &= frames.WINDOW_MAX
        self.leaving = True
        said = payload[8:1_032].decode("utf-8", "replace")
        text = f"GOAWAY received; Error code: {code}; Debug Text: {said}"
        for stream in [one for number, one in self._streams.items() if number > last]:
            self._forget(stream)
            self._events.append(
                StreamEnded(stream.id, StreamStatus(stream_status.UNAVAILABLE, text))
            )

    def _on_window_update(self, payload: Buffer) -> None:
        if len(payload) != frames.U32.size:
            raise _BrokenConnectionError(ErrorCode.FRAME_SIZE_ERROR, "a frame of the wrong length")
        more = frames.U32.unpack(payload)[0] & frames.WINDOW_MAX
        if not self._of:
            self._send_window += more
            if not more or self._send_window > frames.WINDOW_MAX:
                raise _BrokenConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "an impossible window")
            return
        stream = self._stream_of(self._of)
        if stream is not None:
            stream.send_window += more
            if not more or stream.send_window > frames.WINDOW_MAX:
                text = "the server opened an impossible window"
                self._refuse(stream, StreamStatus(stream_status.INTERNAL, text))

    @staticmethod
    def _numbers(payload: bytes, length: int) -> tuple[int, ...]:
        """Read the 32-bit numbers of a frame that has exactly this length."""
        if len(payload) != length:
            raise _BrokenConnectionError(ErrorCode.FRAME_SIZE_ERROR, "a frame of the wrong length")
        return tuple(number for (number,) in frames.U32.iter_unpack(payload))

    # How streams end

    def _over(self, stream: _Stream, ending: StreamStatus) -> None:
        """The server has said its last; what it was still to be sent it does not want."""
        if stream.closing and not stream.queue and stream not in self._sending:
            self._forget(stream)
        else:
            self._drop(stream, ErrorCode.NO_ERROR)
        self._events.append(StreamEnded(stream.id, ending))

    def _refuse(self, stream: _Stream, ending: StreamStatus) -> None:
        self._drop(stream, ErrorCode.CANCEL)
        self._events.append(StreamEnded(stream.id, ending))

    def _drop(self, stream: _Stream, code: ErrorCode) -> None:
        self._forget(stream)
        self._answers.append(frames.reset(stream.id, code))

    def _forget(self, stream: _Stream) -> None:
        del self._streams[stream.id]
        if stream in self._sending:
            self._sending.remove(stream)
        if self._plain is stream:
            self._plain = None

    _PERFORM: ClassVar[dict[int, Callable[[Connection, bytes], None]]] = {
        Kind.DATA: _on_data,
        Kind.HEADERS: _on_headers,
        Kind.RST_STREAM: _on_reset,
        Kind.SETTINGS: _on_settings,
        Kind.PUSH_PROMISE: _on_push,
        Kind.PING: _on_ping,
        Kind.GOAWAY: _on_goaway,
        Kind.WINDOW_UPDATE: _on_window_update,
        Kind.CONTINUATION: _on_continuation,
    }

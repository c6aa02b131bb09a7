"""A sans-I/O state machine for the client side of an HTTP/2 connection with gRPC streams.

It has no socket, clock or task. The driver fills the buffer returned by `room`, passes the byte
count to `received`, and sends what `output` returns.

Only the parts of HTTP/2 that gRPC streams need are implemented: there is no server push, message
compression or prioritization. The server may send large frames, because each frame has a fixed cost
here. Outgoing frames respect the server's limits.

**Flow control.** A stream's window reopens as its reader consumes messages, so a slow reader blocks
only its own stream. The bytes of an incomplete message count as consumed, because a message may be
larger than the window; the message size limit bounds them. The connection's window reopens
immediately.

**Limits.** Messages, headers, the read-ahead per stream, and control frames that the server
triggers without reading them are all bounded. An oversized message ends its stream, and exceeding
another limit ends the connection.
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
"""The maximum frame size that the server may send."""
HEADER_BYTES_MAX = 1024 * 1024
"""The maximum size of a header block, which also carries error messages."""
WINDOW_BYTES = 8 * 1024 * 1024
"""How much unread data a server may send on one stream."""
CONNECTION_WINDOW_BYTES = 64 * 1024 * 1024
ANSWERS_MAX = 4_096
"""The maximum number of queued control frames, for a server that triggers but never reads them."""
EMPTY_FRAMES_MAX = 4_096
"""The maximum number of consecutive empty frames."""

_BUFFER_BYTES = 256 * 1024
_DIRECT_BYTES_MIN = 64 * 1024
"""A message is received directly into its own buffer if at least this much is outstanding."""
_OUTPUT_BYTES = 512 * 1024
_PREFIX_BYTES = 5
_FIRST_WINDOW = 65_535
_TABLE_BYTES_MAX = 4_096

_COPIED_BYTES_MAX = frames.FRAME_BYTES_MIN
"""A message up to this size is joined to its frame header instead of being sent in pieces."""
_KEPT_BYTES_MAX = 2 * 1024 * 1024
"""A message buffer up to this size is reused for the next message."""
_NOTHING = memoryview(b"")
_DATA, _WINDOW_UPDATE = int(Kind.DATA), int(Kind.WINDOW_UPDATE)

Buffer = bytes | memoryview


class MessageReceived(NamedTuple):
    """A stream's next message. Call `Connection.taken` once it has been consumed."""

    stream: int
    data: bytes


class StreamEnded(NamedTuple):
    """The last event of a stream, whether it succeeded or failed."""

    stream: int
    ending: StreamStatus


Event = MessageReceived | StreamEnded


class _ResponseState(IntEnum):
    """The state of the server's half of a stream."""

    DUE = auto()
    MESSAGES = auto()
    OVER = auto()


class _Part(IntEnum):
    """The parts of a response."""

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
"""The valid transitions; any other is a protocol error."""


class _BrokenConnectionError(Exception):
    """The server violated the protocol or exceeded a limit."""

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
        # Receiving: the current message's prefix, its buffer, its size (0 if no message is
        # incomplete), and the bytes received so far.
        self.prefix = b""
        self.message = _NOTHING
        self.size = 0
        self.filled = 0
        self.window = WINDOW_BYTES
        self.unread = 0
        # Sending: the queued pieces of messages, and whether the last message is among them.
        self.queue: deque[memoryview] = deque()
        self.send_window = send_window
        self.closing = False


class Connection:
    """The state of one connection.

    Args:
        authority: The value of the `:authority` header.
        message_bytes_max: The maximum size of a received message.

    Attributes:
        greeted: Whether the server's initial SETTINGS frame has arrived. Until then it may not be
            an HTTP/2 server.
        leaving: Whether the server accepts no more streams.
        failure: Why the connection is unusable, or an empty string.
        odd: Whether the server has used a feature that this client does not support.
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
        # Receiving: the buffer, and the state of the current frame.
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
        # Sending.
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

    # Requests from the caller.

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
        """Start a call and return its stream ID."""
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
        """Queue a message, given in parts, on an open stream. Do not modify the parts."""
        stream = self._streams[number]
        if not stream.queue:
            self._sending.append(stream)
        stream.queue.append(memoryview(frames.PREFIX.pack(0, sum(map(len, message)))))
        stream.queue.extend([memoryview(part) for part in message if part])

    def finish(self, number: int) -> None:
        """Half-close a stream after its queued messages."""
        stream = self._streams.get(number)
        if stream is not None and not stream.closing:
            stream.closing = True
            if not stream.queue:
                self._sending.append(stream)

    def cancel(self, number: int) -> None:
        """Reset a stream; it produces no further events."""
        stream = self._streams.get(number)
        if stream is not None:
            self._drop(stream, ErrorCode.CANCEL)

    def taken(self, number: int, size: int) -> bool:
        """Note that a message was consumed. Return whether a window update was queued."""
        stream = self._streams.get(number)
        if stream is None:
            return False
        stream.unread -= _PREFIX_BYTES + size
        return self._open_window(stream)

    def ping(self) -> None:
        """Queue a PING."""
        self._answers.append(frames.frame(Kind.PING, 0, 0, bytes(8)))

    def is_open(self, number: int) -> bool:
        """Return whether a stream is open, even before its end event has been dispatched."""
        return number in self._streams

    def is_sent(self, number: int) -> bool:
        """Return whether `output` has returned everything queued on a stream."""
        stream = self._streams.get(number)
        return stream is None or not stream.queue

    def frame_now(self, number: int, *message: bytes) -> bytes | None:
        """Return a frame with the whole message if it can be sent right now, else None."""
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
        """Whether `output` may return data."""
        return bool(self._answers or self._sending)

    def output(self) -> list[Buffer]:
        """Return the next buffers to send, which may be none."""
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
        """Append a DATA frame with as much as flow control allows, and return its size."""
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

    # Input from the server.

    def room(self) -> memoryview:
        """Return the buffer into which the next bytes must be received."""
        stream = self._plain
        if stream is not None and stream.size and not self._filled:
            missing = min(self._left, stream.size - stream.filled)
            if missing >= _DIRECT_BYTES_MIN:
                self._direct = True
                return stream.message[stream.filled : stream.filled + missing]
        self._direct = False
        return self._buffer[self._filled :]

    def received(self, count: int) -> list[Event]:
        """Process `count` bytes that were received into the buffer from `room`."""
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
        """Fail all streams because the connection has closed."""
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
        """Parse the buffer up to `end`, keeping any incomplete frame header."""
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
        """Handle the frame at `at` on a fast path, if it is of one of the two common kinds.

        These are a DATA frame with exactly one message, and a WINDOW_UPDATE. Every step saved
        reduces the latency of a single message.

        Returns:
            The offset of the frame's end, or 0 if it was not consumed and needs the general path.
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
        """Validate a frame header and start receiving the frame."""
        if not self.greeted and (kind != Kind.SETTINGS or flags & Flag.ACK):
            raise _BrokenConnectionError(
                ErrorCode.PROTOCOL_ERROR, "the peer is not an HTTP/2 server"
            )
        if length > FRAME_BYTES_MAX:
            raise _BrokenConnectionError(
                ErrorCode.FRAME_SIZE_ERROR, f"frame too large: {length} bytes"
            )
        if (self._block is None) == (kind == Kind.CONTINUATION) or (
            self._block is not None and number != self._block_of
        ):
            raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, "invalid CONTINUATION sequence")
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
            raise _BrokenConnectionError(
                ErrorCode.FLOW_CONTROL_ERROR, "the connection's window was exceeded"
            )
        if self._window < CONNECTION_WINDOW_BYTES // 2:
            more = CONNECTION_WINDOW_BYTES - self._window
            self._answers.append(frames.window_update(0, more))
            self._window = CONNECTION_WINDOW_BYTES
        if stream is not None:
            self._advance(stream, _Part.DATA)
            stream.window -= length
            if stream.window < 0:
                raise _BrokenConnectionError(
                    ErrorCode.FLOW_CONTROL_ERROR, "the stream's window was exceeded"
                )
        self._plain = None if self._flags & Flag.PADDED else stream

    def _complete(self) -> None:
        """Handle a completely received frame."""
        payload = bytes(self._payload)
        self._payload.clear()
        self._plain = None
        performs = self._PERFORM.get(self._kind)
        if performs is not None:  # HTTP/2 requires unknown frame types to be ignored.
            performs(self, payload)
        if len(self._answers) > ANSWERS_MAX:
            raise _BrokenConnectionError(
                ErrorCode.ENHANCE_YOUR_CALM, "the server does not read control frames"
            )

    def _stream_of(self, number: int) -> _Stream | None:
        """Return a frame's stream, or None if it has already ended on this side."""
        if not number % 2 or number >= self._next_id:
            raise _BrokenConnectionError(
                ErrorCode.PROTOCOL_ERROR, f"stream {number} was never opened"
            )
        return self._streams.get(number)

    def _advance(self, stream: _Stream, part: _Part) -> None:
        answer = _NEXT.get((stream.answer, part))
        if answer is None:
            text = f"unexpected {part.name} in state {stream.answer.name}"
            raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, text)
        stream.answer = answer

    def _on_data(self, payload: bytes) -> None:
        stream = self._streams.get(self._of)
        if stream is None:
            return
        if self._flags & Flag.PADDED:
            if not payload or payload[0] >= len(payload):
                raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, "padding exceeds the frame")
            self._read(stream, memoryview(payload)[1 : len(payload) - payload[0]])
        if self._of not in self._streams:
            return  # Its message was rejected.
        if self._flags & Flag.END_STREAM:
            self._advance(stream, _Part.LAST_DATA)
            self._over(stream, stream_status.of_http_status(b""))
        else:
            self._open_window(stream)

    def _read(self, stream: _Stream, data: memoryview) -> None:
        """Consume a chunk of a stream's data."""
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
                if at <= end:  # The whole message is in this chunk.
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
        """Return whether a message is acceptable; if it is not, end its stream."""
        if stream.prefix[0]:
            self.odd = True
            text = "the server sent a compressed message, which this client does not accept"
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
        stream.unread += _PREFIX_BYTES + len(data)  # The prefix makes empty messages count too.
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
            raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, "padding exceeds the frame")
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
            text = f"cannot decode the headers: {error}"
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
                text = "the server sent a compressed response, which this client does not accept"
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
                    raise _BrokenConnectionError(
                        ErrorCode.FLOW_CONTROL_ERROR, "the initial window is too large"
                    )
                for stream in self._streams.values():
                    stream.send_window += value - self._first_send_window
                self._first_send_window = value
            elif name == Setting.MAX_FRAME_SIZE:
                if not frames.FRAME_BYTES_MIN <= value <= frames.FRAME_BYTES_MAX:
                    raise _BrokenConnectionError(
                        ErrorCode.PROTOCOL_ERROR, "invalid maximum frame size"
                    )
                self._frame_bytes_max = value
        self.greeted = True
        self._answers.append(frames.frame(Kind.SETTINGS, Flag.ACK, 0))

    def _on_push(self, payload: bytes) -> None:
        raise _BrokenConnectionError(ErrorCode.PROTOCOL_ERROR, "server push is disabled")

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
            raise _BrokenConnectionError(ErrorCode.FRAME_SIZE_ERROR, "invalid frame length")
        more = frames.U32.unpack(payload)[0] & frames.WINDOW_MAX
        if not self._of:
            self._send_window += more
            if not more or self._send_window > frames.WINDOW_MAX:
                raise _BrokenConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "invalid window update")
            return
        stream = self._stream_of(self._of)
        if stream is not None:
            stream.send_window += more
            if not more or stream.send_window > frames.WINDOW_MAX:
                text = "the server sent an invalid window update"
                self._refuse(stream, StreamStatus(stream_status.INTERNAL, text))

    @staticmethod
    def _numbers(payload: bytes, length: int) -> tuple[int, ...]:
        """Unpack the 32-bit integers of a frame that must have exactly this length."""
        if len(payload) != length:
            raise _BrokenConnectionError(ErrorCode.FRAME_SIZE_ERROR, "invalid frame length")
        return tuple(number for (number,) in frames.U32.iter_unpack(payload))

    # Ending streams.

    def _over(self, stream: _Stream, ending: StreamStatus) -> None:
        """End a stream that the server has finished, discarding any unsent messages."""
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

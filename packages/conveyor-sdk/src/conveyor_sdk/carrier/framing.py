"""Length-prefixed messages in a byte stream.

The length is a 32-bit big-endian word. A length of 0 is a keepalive. If the highest bit is set, the
message is the sender's *last words*: the reason for closing, after which it sends nothing more.

`MessageReader` is the receiving side, without I/O. It lends out a buffer to fill and returns the
complete messages. Small messages are sliced from a shared buffer. A large one gets its own buffer
once its length is known, and is received in place. A hostile peer that sends single bytes thus
costs no more memory than the message that it announced, and a message above the limit is never
started. The last large buffer is reused if it was given back, because zeroing new memory takes as
long as receiving into it.

All messages of one read are handled before anything else in the process runs, so the read size
shrinks when messages are small and numerous.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

from conveyor_sdk.carrier.errors import MalformedStream

LAST_WORDS_BYTES_MAX = 1024

MESSAGES_AT_A_TIME = 64
"""When one read yields more messages than this, the next read is half as long."""

_ROOM_BYTES_MIN = 1024

_LENGTH = struct.Struct(">I")
_LAST_WORDS = 0x8000_0000

ALIVE = _LENGTH.pack(0)
"""The keepalive message."""


Received = bytes | bytearray
"""A received message. A large one is the buffer that it was received into."""


class Message(NamedTuple):
    """A received message.

    Attributes:
        data: The message, or the sender's last words. The receiver owns it.
        last: Whether these are the sender's last words.
    """

    data: Received
    last: bool = False


def message_head(size: int) -> bytes:
    """Return the length prefix of a message of `size` bytes."""
    return _LENGTH.pack(size)


def last_words(text: str) -> bytes:
    """Return the bytes that end a stream with a reason."""
    data = text.encode(errors="replace")[:LAST_WORDS_BYTES_MAX]
    return _LENGTH.pack(len(data) | _LAST_WORDS) + data


class MessageReader:
    """Splits a byte stream into messages.

    Args:
        bytes_max: The maximum size of a message.
        buffer_bytes: The size of the shared buffer. Larger messages get their own.
    """

    def __init__(self, bytes_max: int, buffer_bytes: int = 64 * 1024) -> None:
        self.bytes_max = bytes_max
        self._buffer = bytearray(buffer_bytes)
        self._view = memoryview(self._buffer)
        self._lent = buffer_bytes
        self._filled = 0
        self._large: bytearray | None = None
        self._large_filled = 0
        self._spare = bytearray()

    def room(self) -> memoryview:
        """Return the buffer to receive into. It is never empty, even after `MalformedStream`."""
        if self._large is not None:
            return memoryview(self._large)[self._large_filled :]
        return self._view[self._filled : self._filled + self._lent]

    def take(self, count: int) -> list[Message]:
        """Consume `count` bytes received into `room`, and return the completed messages.

        Raises:
            MalformedStream: A length exceeds the limit. The rest of the stream is unusable.
        """
        if self._large is not None:
            self._large_filled += count
            if self._large_filled < len(self._large):
                return []
            message = Message(self._large)
            self._large = None
            return [message]
        self._filled += count
        messages = self._cut()
        if len(messages) > MESSAGES_AT_A_TIME:
            self._lent = max(_ROOM_BYTES_MIN, self._lent // 2)
        elif self._lent < len(self._buffer) and 2 * len(messages) < MESSAGES_AT_A_TIME:
            self._lent *= 2
        return messages

    def give_back(self, data: Received) -> None:
        """Accept a message's buffer for reuse. No view of it may still be in use."""
        if isinstance(data, bytearray):
            self._spare = data

    @property
    def missing(self) -> str:
        """A description of the partly received message, or an empty string between messages."""
        if self._large is not None:
            return f"{self._large_filled} of {len(self._large)} bytes of a message were received"
        if self._filled:
            return f"{self._filled} bytes of a message were received"
        return ""

    def _cut(self) -> list[Message]:
        messages: list[Message] = []
        at, end = 0, self._filled
        while end - at >= 4:
            (word,) = _LENGTH.unpack_from(self._buffer, at)
            size = word & ~_LAST_WORDS
            last = word != size
            if size > (LAST_WORDS_BYTES_MAX if last else self.bytes_max):
                self._filled = 0
                raise MalformedStream(
                    f"a message of {size} bytes is announced; the maximum is {self.bytes_max}"
                )
            start = at + 4
            if start + size > end:
                if 4 + size > len(self._buffer):
                    self._begin_large(size, start, end)
                    at = end
                break
            if size or last:
                messages.append(Message(bytes(self._view[start : start + size]), last))
            at = start + size
        if 0 < at < end:
            self._view[: end - at] = self._view[at:end]
        self._filled = end - at
        return messages

    def _begin_large(self, size: int, start: int, end: int) -> None:
        self._large, self._spare = _resized(self._spare, size), bytearray()
        self._large_filled = end - start
        self._large[: end - start] = self._view[start:end]


def _resized(spare: bytearray, size: int) -> bytearray:
    """Resize the spare buffer, or allocate a new one if that is no more expensive."""
    if size // 2 <= len(spare) <= 2 * size:
        try:
            spare.append(0)  # This fails while a view exists, even if the size stays the same.
            del spare[size:]
            spare.extend(bytes(size - len(spare)))
        except BufferError:
            return bytearray(size)
        return spare
    return bytearray(size)

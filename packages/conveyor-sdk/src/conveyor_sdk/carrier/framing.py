"""Messages in a stream of bytes: a length, then that many bytes.

The length is a 32-bit big-endian word. 0 says only that the sender is alive. With the highest bit
set, what follows are *last words*: a sentence after which the sender sends nothing more, so that
both ends know why a connection ended.

`MessageReader` is the receiving side without a socket: it lends a buffer to be filled and gives the
messages that are complete. Small messages are cut out of one buffer; a large one gets a buffer of
its own as soon as its length is known, and the rest of it is received in place. So a hostile peer
that sends single bytes costs no more memory than the message that it has announced, and none above
the bound is ever begun. The last large buffer is used again if its message was given back: new
memory would have to be cleared, which takes as long as to receive something in it.

Whoever reads handles all messages of one reception before anything else in its process has a turn.
So where they are small and many, less is received at a time.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

from conveyor_sdk.carrier.errors import MalformedStream

LAST_WORDS_BYTES_MAX = 1024

MESSAGES_AT_A_TIME = 64
"""When one reception has brought more messages, the next one is half as long."""

_ROOM_BYTES_MIN = 1024

_LENGTH = struct.Struct(">I")
_LAST_WORDS = 0x8000_0000

ALIVE = _LENGTH.pack(0)
"""Says that the sender is alive."""


Received = bytes | bytearray
"""A message as it came: a large one is the very buffer that it was received in."""


class Message(NamedTuple):
    """What was received.

    Attributes:
        data: The message, or the sender's last words. It belongs to whoever gets it.
        last: These are last words.
    """

    data: Received
    last: bool = False


def message_head(size: int) -> bytes:
    """Return what stands before a message of `size` bytes."""
    return _LENGTH.pack(size)


def last_words(text: str) -> bytes:
    """Return the bytes that end a stream with a sentence."""
    data = text.encode(errors="replace")[:LAST_WORDS_BYTES_MAX]
    return _LENGTH.pack(len(data) | _LAST_WORDS) + data


class MessageReader:
    """Cuts a stream of bytes into messages.

    Args:
        bytes_max: The longest message that is accepted.
        buffer_bytes: Messages that do not fit in get a buffer of their own.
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
        """Return where the next bytes go; never empty, even after `MalformedStream`."""
        if self._large is not None:
            return memoryview(self._large)[self._large_filled :]
        return self._view[self._filled : self._filled + self._lent]

    def take(self, count: int) -> list[Message]:
        """Return the messages that `count` more bytes in the room have completed.

        Raises:
            MalformedStream: A length is above the bound. Nothing after it can be understood.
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
        """Take the buffer of a message back that nobody uses any more, not even a part of it."""
        if isinstance(data, bytearray):
            self._spare = data

    @property
    def missing(self) -> str:
        """Say what is missing of a message that was begun; empty between two messages."""
        if self._large is not None:
            return f"{self._large_filled} of {len(self._large)} bytes of a message have come"
        if self._filled:
            return f"{self._filled} bytes of a message have come"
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
                    f"a message of {size} bytes is announced; at most {self.bytes_max} are possible"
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
    """Return the buffer with another length, or a new one if that costs no more."""
    if size // 2 <= len(spare) <= 2 * size:
        try:
            spare.append(0)  # also of the same length it is refused while somebody looks at it
            del spare[size:]
            spare.extend(bytes(size - len(spare)))
        except BufferError:
            return bytearray(size)
        return spare
    return bytearray(size)

"""The compact binary encoding of messages on the direct TCP connection (`tcp`).

Most traffic consists of entries, acknowledgements and heartbeats. Each of these has a fixed-size
header, followed by any frames in their log encoding. Other messages are a short header and the
protobuf encoding from `codec`.

The envelope is sent once per stream, in its greeting. Lengths are checked against a limit. Data
that cannot be decoded raises `Corrupt`, and nothing after it is read.

Layout (little-endian): u32 length of the rest | u8 kind | u64 term | the body's fields in order,
each as u64 | frames.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

from google.protobuf.message import DecodeError

from conveyor_raft.core.frames import decode_frames
from conveyor_raft.core.messages import (
    AppendAck,
    AppendEntries,
    Body,
    Heartbeat,
    HeartbeatReply,
    Message,
)
from conveyor_raft.core.types import ClusterId, Incarnation, LogId, LogIndex, NodeId, Term
from conveyor_raft.errors import Corrupt
from conveyor_raft.transport.base import EntryTrace
from conveyor_raft.transport.codec import decode_message, decode_traces, encode_message
from conveyor_raft.wire import raft_pb2 as pb

MESSAGE_BYTES_MAX = 16 * 1024 * 1024

_LENGTH = struct.Struct("<I")
_OTHER, _APPEND, _ACK, _BEAT, _BEAT_REPLY, _END = range(6)
_OTHER_HEAD = struct.Struct("<IB")
_APPEND_HEAD = struct.Struct("<IB5Q")
_ACK_HEAD = struct.Struct("<IB3Q")
_BEAT_HEAD = struct.Struct("<IB4Q")
END = _OTHER_HEAD.pack(1, _END)
"""The end-of-stream marker."""
_LENGTHS = {  # For the kinds that consist of a header only.
    _ACK: _ACK_HEAD.size - _LENGTH.size,
    _BEAT: _BEAT_HEAD.size - _LENGTH.size,
    _BEAT_REPLY: _ACK_HEAD.size - _LENGTH.size,
}
_SHORTEST = {_APPEND: _APPEND_HEAD.size - _LENGTH.size, _OTHER: 1}


def pack(message: Message, traces: Sequence[EntryTrace] = ()) -> bytes:
    """Encode a message without its envelope."""
    body = message.body
    if isinstance(body, AppendEntries) and not traces:
        data = [frame.data for frame in body.frames]
        length = _APPEND_HEAD.size - _LENGTH.size + sum(map(len, data))
        head = _APPEND_HEAD.pack(
            length, _APPEND, message.term, body.session, *body.prev, body.commit
        )
        return b"".join((head, *data))
    if isinstance(body, AppendAck):
        return _ACK_HEAD.pack(_LENGTHS[_ACK], _ACK, message.term, *body)
    if isinstance(body, Heartbeat):
        return _BEAT_HEAD.pack(_LENGTHS[_BEAT], _BEAT, message.term, *body)
    if isinstance(body, HeartbeatReply):
        return _ACK_HEAD.pack(_LENGTHS[_BEAT_REPLY], _BEAT_REPLY, message.term, *body)
    wire = encode_message(message, traces).SerializeToString()
    return _OTHER_HEAD.pack(len(wire) + 1, _OTHER) + wire


class Unpacker:
    """An incremental decoder for one connection.

    `ended` becomes true when the end-of-stream marker arrives.
    """

    def __init__(self, greeting: pb.Greeting) -> None:
        """Create a decoder that takes each message's envelope from `greeting`."""
        self._greeting = greeting
        self._envelope = (
            ClusterId(greeting.cluster_id),
            NodeId(greeting.sender),
            Incarnation(greeting.incarnation),
            NodeId(greeting.to),
        )
        self._to_incarnation = Incarnation(greeting.to_incarnation)
        self._parts: list[bytes] = []
        self._missing = 0
        self.ended = False

    def feed(self, data: bytes) -> tuple[list[Message], list[EntryTrace]]:
        """Return the messages that are now complete, and the traces of their entries.

        Raises:
            Corrupt: The data is not a message of this protocol.
        """
        if self._parts:
            self._parts.append(data)
            self._missing -= len(data)
            if self._missing > 0:
                return [], []
            data = b"".join(self._parts)
            self._parts = []
        messages: list[Message] = []
        traces: list[EntryTrace] = []
        start, end = 0, len(data)
        while True:
            if end - start < _LENGTH.size:
                missing = _LENGTH.size - (end - start)
                break
            (length,) = _LENGTH.unpack_from(data, start)
            if not 0 < length <= MESSAGE_BYTES_MAX:
                raise Corrupt(f"a message declares the invalid length {length}")
            stop = start + _LENGTH.size + length
            if stop > end:
                missing = stop - end
                break
            if length == 1 and data[start:stop] == END:
                self.ended = True
                return messages, traces
            messages.append(self._message(data, start, stop, traces))
            start = stop
        if start < end:
            self._parts, self._missing = [data[start:]], missing
        return messages, traces

    def _message(self, data: bytes, start: int, stop: int, traces: list[EntryTrace]) -> Message:
        kind = data[start + _LENGTH.size]
        length = stop - start - _LENGTH.size
        if length != _LENGTHS.get(kind, length) or length < _SHORTEST.get(kind, 0):
            raise Corrupt(f"a message of kind {kind} has {length} bytes")
        body: Body
        if kind == _APPEND:
            _, _, term, session, index, prev_term, commit = _APPEND_HEAD.unpack_from(data, start)
            frames = decode_frames(data, start + _APPEND_HEAD.size, stop)
            prev = LogId(LogIndex(index), Term(prev_term))
            body = AppendEntries(session, prev, LogIndex(commit), frames)
        elif kind == _ACK:
            _, _, term, session, match = _ACK_HEAD.unpack_from(data, start)
            body = AppendAck(session, LogIndex(match))
        elif kind == _BEAT:
            _, _, term, session, commit, beat = _BEAT_HEAD.unpack_from(data, start)
            body = Heartbeat(session, LogIndex(commit), beat)
        elif kind == _BEAT_REPLY:
            _, _, term, session, beat = _ACK_HEAD.unpack_from(data, start)
            body = HeartbeatReply(session, beat)
        elif kind == _OTHER:
            try:
                wire = pb.Message.FromString(data[start + _OTHER_HEAD.size : stop])
            except DecodeError as error:
                raise Corrupt(f"a message cannot be parsed: {error}") from error
            traces += decode_traces(wire)
            return decode_message(wire, self._greeting)
        else:
            raise Corrupt(f"a message has kind {kind}, which this release does not support")
        return Message(*self._envelope, Term(term), body, self._to_incarnation)

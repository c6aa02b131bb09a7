"""HTTP/2 frame constants and encoders (RFC 9113)."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from enum import IntEnum

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
"""The client's connection preface."""
HEAD_BYTES = 9
WINDOW_MAX = 2**31 - 1
FRAME_BYTES_MIN = 2**14
FRAME_BYTES_MAX = 2**24 - 1

HEAD = struct.Struct(">HBBBI")
"""The frame header: length (upper 16 bits, lower 8 bits), type, flags and stream ID."""
SETTING = struct.Struct(">HI")
U32 = struct.Struct(">I")
PREFIX = struct.Struct(">BI")
"""The prefix of each gRPC message: the compressed flag and the length."""


class Kind(IntEnum):
    """Frame types."""

    DATA = 0
    HEADERS = 1
    PRIORITY = 2
    RST_STREAM = 3
    SETTINGS = 4
    PUSH_PROMISE = 5
    PING = 6
    GOAWAY = 7
    WINDOW_UPDATE = 8
    CONTINUATION = 9


class Flag:
    """Frame flags. `ACK` and `END_STREAM` share a bit but apply to different frame types."""

    END_STREAM = 0x1
    ACK = 0x1
    END_HEADERS = 0x4
    PADDED = 0x8
    PRIORITY = 0x20


class Setting(IntEnum):
    """The identifiers of settings."""

    HEADER_TABLE_SIZE = 1
    ENABLE_PUSH = 2
    MAX_CONCURRENT_STREAMS = 3
    INITIAL_WINDOW_SIZE = 4
    MAX_FRAME_SIZE = 5
    MAX_HEADER_LIST_SIZE = 6


class ErrorCode(IntEnum):
    """The error codes of RST_STREAM and GOAWAY."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    SETTINGS_TIMEOUT = 4
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    CONNECT_ERROR = 10
    ENHANCE_YOUR_CALM = 11
    INADEQUATE_SECURITY = 12
    HTTP_1_1_REQUIRED = 13


def head(length: int, kind: int, flags: int, stream: int) -> bytes:
    """Return the nine-byte header for a payload of `length` bytes."""
    return HEAD.pack(length >> 8, length & 0xFF, kind, flags, stream)


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """Return a complete frame."""
    return head(len(payload), kind, flags, stream) + payload


def settings(values: Mapping[int, int]) -> bytes:
    """Return a SETTINGS frame."""
    return frame(Kind.SETTINGS, 0, 0, b"".join(SETTING.pack(*one) for one in values.items()))


def window_update(stream: int, more: int) -> bytes:
    """Return a WINDOW_UPDATE frame for `more` bytes; stream 0 is the connection."""
    return frame(Kind.WINDOW_UPDATE, 0, stream, U32.pack(more))


def reset(stream: int, code: int) -> bytes:
    """Return an RST_STREAM frame."""
    return frame(Kind.RST_STREAM, 0, stream, U32.pack(code))

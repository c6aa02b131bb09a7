"""How a stream ended, in gRPC's words: from trailers, from an HTTP status, or from an error code.

The tables are those of gRPC's own documents (`PROTOCOL-HTTP2.md`, `http-grpc-status-mapping.md`).
The texts are worded like those of the gRPC library where the sidecar tells by them who wrote a
status (`routing/services/call_failures.py`).
"""

from __future__ import annotations

import binascii
from collections.abc import Iterable
from dataclasses import dataclass
from urllib.parse import unquote_to_bytes

from conveyor_sidecar.http2.frames import ErrorCode

OK, CANCELLED, UNKNOWN, PERMISSION_DENIED, RESOURCE_EXHAUSTED = 0, 1, 2, 7, 8
UNIMPLEMENTED, INTERNAL, UNAVAILABLE, UNAUTHENTICATED = 12, 13, 14, 16
_CODE_MAX = 16

Header = tuple[bytes, bytes]

_OF_HTTP_STATUS = {
    b"400": INTERNAL,
    b"401": UNAUTHENTICATED,
    b"403": PERMISSION_DENIED,
    b"404": UNIMPLEMENTED,
    b"429": UNAVAILABLE,
    b"502": UNAVAILABLE,
    b"503": UNAVAILABLE,
    b"504": UNAVAILABLE,
}
_OF_ERROR_CODE: dict[int, int] = {
    ErrorCode.NO_ERROR: INTERNAL,
    ErrorCode.PROTOCOL_ERROR: INTERNAL,
    ErrorCode.INTERNAL_ERROR: INTERNAL,
    ErrorCode.FLOW_CONTROL_ERROR: INTERNAL,
    ErrorCode.SETTINGS_TIMEOUT: INTERNAL,
    ErrorCode.FRAME_SIZE_ERROR: INTERNAL,
    ErrorCode.REFUSED_STREAM: UNAVAILABLE,
    ErrorCode.CANCEL: CANCELLED,
    ErrorCode.COMPRESSION_ERROR: INTERNAL,
    ErrorCode.CONNECT_ERROR: INTERNAL,
    ErrorCode.ENHANCE_YOUR_CALM: RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: PERMISSION_DENIED,
}


@dataclass(frozen=True, slots=True)
class StreamStatus:
    """How a stream ended.

    Attributes:
        code: The number of a gRPC status.
        details: Its text.
        trailers: What else the server said with it.
    """

    code: int
    details: str = ""
    trailers: tuple[tuple[str, str | bytes], ...] = ()


def of_trailers(headers: Iterable[Header]) -> StreamStatus:
    """Read the last headers of a stream."""
    code, text, http = None, b"", b""
    others: list[tuple[str, str | bytes]] = []
    for name, value in headers:
        if name == b"grpc-status":
            code = int(value) if value.isdigit() and len(value) < 4 else UNKNOWN
        elif name == b"grpc-message":
            text = unquote_to_bytes(value)
        elif name == b":status":
            http = value
        elif not name.startswith(b":") and name != b"content-type":
            others.append((name.decode("ascii", "replace"), _metadata(name, value)))
    if code is None:
        return of_http_status(http)
    known = code if code <= _CODE_MAX else UNKNOWN
    return StreamStatus(known, text.decode("utf-8", "replace"), tuple(others))


def of_http_status(status: bytes) -> StreamStatus:
    """What an answer means that is not one of gRPC."""
    if status in {b"", b"200"}:
        return StreamStatus(UNKNOWN, "the stream ended without a status")
    text = f"Received http2 header with status: {status.decode('ascii', 'replace')}"
    return StreamStatus(_OF_HTTP_STATUS.get(status, UNKNOWN), text)


def of_error_code(code: int) -> StreamStatus:
    """What it means that the server has reset a stream."""
    text = f"Received RST_STREAM with error code {code}"
    return StreamStatus(_OF_ERROR_CODE.get(code, UNKNOWN), text)


def _metadata(name: bytes, value: bytes) -> str | bytes:
    """Binary metadata travels as base64, mostly without its padding."""
    if not name.endswith(b"-bin"):
        return value.decode("ascii", "replace")
    try:
        return binascii.a2b_base64(value + b"=" * (-len(value) % 4))
    except binascii.Error:
        return value

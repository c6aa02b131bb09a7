"""Derives a stream's gRPC status from trailers, an HTTP status or an HTTP/2 error code.

The mappings follow gRPC's `PROTOCOL-HTTP2.md` and `http-grpc-status-mapping.md`. Some texts match
the gRPC library's wording, because `routing/services/call_failures.py` uses it to tell where a
status came from.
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
    """The final status of a stream.

    Attributes:
        code: The numeric gRPC status code.
        details: The status text.
        trailers: The other trailing metadata.
    """

    code: int
    details: str = ""
    trailers: tuple[tuple[str, str | bytes], ...] = ()


def of_trailers(headers: Iterable[Header]) -> StreamStatus:
    """Parse a stream's trailers."""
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
    """Return the status of a response that has no gRPC status."""
    if status in {b"", b"200"}:
        return StreamStatus(UNKNOWN, "the stream ended without a status")
    text = f"Received http2 header with status: {status.decode('ascii', 'replace')}"
    return StreamStatus(_OF_HTTP_STATUS.get(status, UNKNOWN), text)


def of_error_code(code: int) -> StreamStatus:
    """Return the status of a stream that the server has reset."""
    text = f"Received RST_STREAM with error code {code}"
    return StreamStatus(_OF_ERROR_CODE.get(code, UNKNOWN), text)


def _metadata(name: bytes, value: bytes) -> str | bytes:
    """Decode a metadata value. Binary values are base64, usually without padding."""
    if not name.endswith(b"-bin"):
        return value.decode("ascii", "replace")
    try:
        return binascii.a2b_base64(value + b"=" * (-len(value) % 4))
    except binascii.Error:
        return value

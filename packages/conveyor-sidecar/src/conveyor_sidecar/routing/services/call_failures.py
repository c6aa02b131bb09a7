"""Classifies a failed call's status: is it about the records, service or connection?

A status code alone does not show its origin. The gRPC libraries on both sides use the same codes as
handlers, and a handler often passes on the status of a call of its own. The classification
therefore also uses the status text and whether the connection is still up. The patterns here cover
the gRPC libraries for C (and so Python, C++, Ruby and PHP), Go, Java, JavaScript, .NET and Rust.

- `UNAVAILABLE`: busy if the service wrote the text or asks for a delay; unreachable if no
  connection could be made; lost if the connection broke.
- `RESOURCE_EXHAUSTED`: busy under the same conditions; too large if a library rejected the message
  for its size.
- `DEADLINE_EXCEEDED`: a timeout, or an error if it arrived before the call's deadline.
- `UNIMPLEMENTED`: an error, unless the method is missing (`missing_method.py`).
- `UNAUTHENTICATED`: an error, unless the server rejects every call (`token_rejections.py`).
- Any other code, including `CANCELLED`: an error.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

import grpc
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import DecodeError

from conveyor_sdk.carrier.errors import ERROR_CODE, UNKNOWN_SERVICE
from conveyor_sidecar.core.events import CallFailureKind
from conveyor_sidecar.protobuf_fields import fields_of

RETRY_AFTER_MS_MAX = 3_600_000
_PUSHBACK = "grpc-retry-pushback-ms"
_DETAILS = "grpc-status-details-bin"
_RETRY_INFO = b"type.googleapis.com/google.rpc.RetryInfo"

_TOO_LARGE = re.compile(
    r"message larger than max|message exceeds (the )?maximum|message length too large", re.I
)
_NOT_REACHED = re.compile(r"failed to connect|connection refused|name resolution", re.I)
_OF_A_LIBRARY = re.compile(
    r"stream removed|socket closed|connection (reset|closed|refused|timed out)|broken pipe"
    r"|failed to connect|name resolution|endpoint (read|write) failed|endpoint closing|recvmsg"
    r"|transport (is closing|closed)|error reading from server|connection error|goaway"
    r"|rst_stream|keepalive|ping timeout|io exception|connection dropped|no connection established"
    r"|error starting grpc call|tcp connect error|metadata size exceeds|header list"
    r"|header size exceeded",
    re.I,
)
_LEAVING = re.compile(r"shutting down|shutdown|draining", re.I)
_MISSING = re.compile(
    r"^$|method not found|unknown (service|method)|malformed method name|not implement"
    r"|is unimplemented"
    r"|there is no ",  # The SDK before 0.4.0, which sends no error code.
    re.I,
)


@dataclass(frozen=True, slots=True)
class Status:
    """The final status of a call.

    Attributes:
        code: The gRPC status code.
        details: The status text.
        retry_after_ms: The retry delay that the service requested, or None.
        error_code: The value of the trailer `ERROR_CODE`, or empty.
    """

    code: grpc.StatusCode
    details: str = ""
    retry_after_ms: int | None = None
    error_code: str = ""

    @classmethod
    def of(cls, error: grpc.aio.AioRpcError) -> Status:
        """Extract the status from a gRPC error."""
        trailers = tuple(error.trailing_metadata() or ())
        error_code = str(dict(trailers).get(ERROR_CODE, ""))
        return cls(error.code(), error.details() or "", _pause_ms(trailers), error_code)

    def __str__(self) -> str:
        name = getattr(self.code, "name", str(self.code))
        return f"{name}: {self.details[:1_024]}"


def kind_of(
    status: Status, *, connected: bool, in_time: bool, began_connected: bool = True
) -> CallFailureKind:
    """Classify a failed call.

    Args:
        status: A status other than OK.
        connected: Whether the call's connection is still up.
        in_time: Whether the call failed before its deadline.
        began_connected: Whether the connection was up when the call started, so that the service
            was reached.
    """
    code, text = status.code, status.details
    kind = CallFailureKind.ERROR
    if code is grpc.StatusCode.DEADLINE_EXCEEDED and not in_time:
        kind = CallFailureKind.DEADLINE
    elif code in (grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.OUT_OF_RANGE) and (
        _TOO_LARGE.search(text)
    ):
        kind = CallFailureKind.TOO_LARGE
    elif code in (grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.UNAVAILABLE):
        if status.retry_after_ms is not None or _LEAVING.search(text):
            kind = CallFailureKind.BUSY
        elif (
            code is grpc.StatusCode.UNAVAILABLE
            and not (connected and began_connected)
            and (_NOT_REACHED.search(text))
        ):
            kind = CallFailureKind.UNREACHABLE
        elif code is grpc.StatusCode.UNAVAILABLE and not connected:
            kind = CallFailureKind.LOST
        elif text and not _OF_A_LIBRARY.search(text):
            kind = CallFailureKind.BUSY
    return kind


def may_be_lost(status: Status) -> bool:
    """Return whether the local gRPC library could report a broken connection this way."""
    return status.code is grpc.StatusCode.UNAVAILABLE and bool(_OF_A_LIBRARY.search(status.details))


def may_lack_method(status: Status) -> bool:
    """Return whether a server without the method could have returned this status."""
    return status.code is grpc.StatusCode.UNIMPLEMENTED and (
        status.error_code == UNKNOWN_SERVICE or bool(_MISSING.search(status.details))
    )


def _pause_ms(trailers: Iterable[tuple[str, str | bytes]]) -> int | None:
    """Return the retry delay requested in the trailers, capped at an hour, or None."""
    for name, value in trailers:
        if name == _PUSHBACK:
            text = value if isinstance(value, str) else value.decode("ascii", "replace")
            # In gRPC, a negative or unparsable value means "do not retry".
            return min(int(text), RETRY_AFTER_MS_MAX) if text.isdecimal() else None
        if name == _DETAILS and isinstance(value, bytes):
            return _retry_info_ms(value)
    return None


def _retry_info_ms(status: bytes) -> int | None:
    """Return the delay of a `google.rpc.RetryInfo` in a serialized `google.rpc.Status`."""
    try:
        for detail in fields_of(status):
            if detail.number != 3 or not isinstance(detail.value, bytes):
                continue
            found = {field.number: field.value for field in fields_of(detail.value)}
            info = found.get(2, b"")
            if found.get(1) != _RETRY_INFO or not isinstance(info, bytes):
                continue
            delay = {field.number: field.value for field in fields_of(info)}.get(1, b"")
            pause = Duration.FromString(delay if isinstance(delay, bytes) else b"")
            return max(0, min(pause.ToMilliseconds(), RETRY_AFTER_MS_MAX))
    except (DecodeError, ValueError):
        return None  # Malformed details request no delay.
    return None

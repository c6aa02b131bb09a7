"""What the status of a failed call says: of its records, of the service, or of the connection.

A status code alone does not say who made it. The gRPC library of either side writes the same codes
as a handler does, and a handler often passes on what a call of its own ended with. So the text
counts as well, and whether the connection still stands. What the libraries write is listed here,
for C and what is built on it (Python, C++, Ruby, PHP), Go, Java, JavaScript, .NET and Rust.

==================== ==========================================================================
UNAVAILABLE          busy, if the service says so in words of its own or asks for a pause; never
                     sent, if nobody could be reached; lost, if the connection is gone
RESOURCE_EXHAUSTED   busy likewise; too large, if a library refused a message for its size
DEADLINE_EXCEEDED    no answer in time; an error, if it came before the time was over
UNIMPLEMENTED        an error, unless the method turns out to be missing (`missing_method.py`)
UNAUTHENTICATED      an error, unless the server turns out to refuse every call (`refused_token.py`)
anything else        an error of the call, CANCELLED included
==================== ==========================================================================
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass

import grpc
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import DecodeError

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
    r"|is unimplemented|there is no ",
    re.I,
)


@dataclass(frozen=True, slots=True)
class Status:
    """How a call ended.

    Attributes:
        code: Of gRPC.
        details: Its text.
        retry_after_ms: The pause that the service asked for; None if it did not ask.
    """

    code: grpc.StatusCode
    details: str = ""
    retry_after_ms: int | None = None

    @classmethod
    def of(cls, error: grpc.aio.AioRpcError) -> Status:
        """From what gRPC raised."""
        return cls(error.code(), error.details() or "", _pause_ms(error.trailing_metadata() or ()))

    def __str__(self) -> str:
        name = getattr(self.code, "name", str(self.code))
        return f"{name}: {self.details[:1_024]}"


def kind_of(
    status: Status, *, connected: bool, in_time: bool, began_connected: bool = True
) -> CallFailureKind:
    """Return what a call that ended with a status means.

    Args:
        status: Not OK.
        connected: The connection that it was made on still stands.
        in_time: The call's time was not over.
        began_connected: The connection stood when the call began, so the service was reached.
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
    """Whether the sidecar's own gRPC could have made this status when its connection broke."""
    return status.code is grpc.StatusCode.UNAVAILABLE and bool(_OF_A_LIBRARY.search(status.details))


def may_lack_method(status: Status) -> bool:
    """Whether a server that has no such method could have said this."""
    return status.code is grpc.StatusCode.UNIMPLEMENTED and bool(_MISSING.search(status.details))


def _pause_ms(trailers: Iterable[tuple[str, str | bytes]]) -> int | None:
    """The pause that a server asks for in its trailers, bounded to an hour; None without one."""
    for name, value in trailers:
        if name == _PUSHBACK:
            text = value if isinstance(value, str) else value.decode("ascii", "replace")
            # A negative number, or none at all, means: do not try again.
            return min(int(text), RETRY_AFTER_MS_MAX) if text.isdecimal() else None
        if name == _DETAILS and isinstance(value, bytes):
            return _retry_info_ms(value)
    return None


def _retry_info_ms(status: bytes) -> int | None:
    """The delay of a `google.rpc.RetryInfo` among the details of a `google.rpc.Status`."""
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
        return None  # whatever it is, it is no wish
    return None

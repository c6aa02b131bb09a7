"""Classifying call failures from the status messages of the gRPC libraries."""

from __future__ import annotations

import grpc
import grpc.aio
import pytest

from conveyor_sidecar.core.events import CallFailureKind
from conveyor_sidecar.routing.services.call_failures import Status, kind_of, may_lack_method

CODES = grpc.StatusCode
RESET = "recvmsg:Connection reset by peer"


@pytest.mark.parametrize(
    ("code", "details", "connected", "kind"),
    [
        (
            "RESOURCE_EXHAUSTED",
            "SERVER: Received message larger than max (9 vs. 4)",
            True,
            "too-large",
        ),
        (
            "RESOURCE_EXHAUSTED",
            "grpc: received message larger than max (9 vs. 4)",
            True,
            "too-large",
        ),
        (
            "RESOURCE_EXHAUSTED",
            "grpc: trying to send message larger than max (9 vs. 4)",
            True,
            "too-large",
        ),
        ("RESOURCE_EXHAUSTED", "gRPC message exceeds maximum size 4: 9", True, "too-large"),
        (
            "RESOURCE_EXHAUSTED",
            "Received message exceeds the maximum configured message size.",
            True,
            "too-large",
        ),
        (
            "OUT_OF_RANGE",
            "Error, decoded message length too large: found 9 bytes, the limit is: 4 bytes",
            True,
            "too-large",
        ),
        ("OUT_OF_RANGE", "there is no page 9", True, "error"),
        (
            "RESOURCE_EXHAUSTED",
            "Stream removed (received metadata size exceeds hard limit (9 vs. 4))",
            True,
            "error",
        ),
        ("RESOURCE_EXHAUSTED", "Concurrent RPC limit exceeded!", True, "busy"),
        ("RESOURCE_EXHAUSTED", "", True, "error"),
        ("UNAVAILABLE", "the database is down", True, "busy"),
        ("UNAVAILABLE", "the service is shutting down", False, "busy"),
        ("UNAVAILABLE", "Stream removed (Socket closed)", False, "lost"),
        ("UNAVAILABLE", "Stream removed (Socket closed)", True, "error"),
        (
            "UNAVAILABLE",
            f"failed to connect to all addresses; last error: {RESET}",
            False,
            "unreachable",
        ),
        ("UNAVAILABLE", f"failed to connect to all addresses; last error: {RESET}", True, "error"),
        ("CANCELLED", "CANCELLED", True, "error"),
        ("UNKNOWN", "", True, "error"),
    ],
)
def test_what_a_status_means(code: str, details: str, connected: bool, kind: str) -> None:
    """The same status code is classified by its message and the state of the connection."""
    found = kind_of(Status(CODES[code], details), connected=connected, in_time=True)
    assert found is CallFailureKind(kind)


def test_who_was_not_connected_may_never_have_reached_the_service() -> None:
    """A connect error means unreachable only if the call began without a connection."""
    status = Status(CODES.UNAVAILABLE, f"failed to connect to all addresses; last error: {RESET}")
    found = kind_of(status, connected=True, in_time=True, began_connected=False)
    assert found is CallFailureKind.UNREACHABLE
    busy = Status(CODES.UNAVAILABLE, "the database is down")
    found = kind_of(busy, connected=True, in_time=True, began_connected=False)
    assert found is CallFailureKind.BUSY


def test_a_deadline_is_the_callers_only_when_it_has_passed() -> None:
    """`DEADLINE_EXCEEDED` before the deadline comes from the handler's own call, so is an error."""
    status = Status(CODES.DEADLINE_EXCEEDED, "Deadline Exceeded")
    assert kind_of(status, connected=True, in_time=True) is CallFailureKind.ERROR
    assert kind_of(status, connected=True, in_time=False) is CallFailureKind.DEADLINE


@pytest.mark.parametrize(
    ("trailers", "pause_ms"),
    [
        ((("grpc-retry-pushback-ms", "250"),), 250),
        ((("grpc-retry-pushback-ms", "99999999999"),), 3_600_000),
        ((("grpc-retry-pushback-ms", "-1"),), None),
        ((("grpc-retry-pushback-ms", "soon"),), None),
        ((("grpc-status-details-bin", b"\x1a\xff\xff"),), None),
        ((("grpc-status-details-bin", b"\x08\x08"),), None),
        ((), None),
    ],
)
def test_the_pause_that_a_server_asks_for(trailers: tuple, pause_ms: int | None) -> None:
    """A requested pause is capped, and ignored if it is malformed."""
    error = grpc.aio.AioRpcError(
        CODES.RESOURCE_EXHAUSTED, grpc.aio.Metadata(), grpc.aio.Metadata(*trailers), ""
    )
    status = Status.of(error)
    assert status.retry_after_ms == pause_ms
    busy = kind_of(status, connected=True, in_time=True) is CallFailureKind.BUSY
    assert busy == (pause_ms is not None)


@pytest.mark.parametrize(
    "details",
    [
        "",
        "Method not found!",
        "Method not implemented!",
        "unknown service conveyor.service.v1.Sink",
        "unknown method Write for service conveyor.service.v1.Sink",
        "method Write not implemented",
        "Method not found: conveyor.service.v1.Sink/Write",
        "Method conveyor.service.v1.Sink/Write is unimplemented",
        "The server does not implement the method Write",
        "Service is unimplemented.",
        "there is no sink 'shop' here; there is: other",
    ],
)
def test_how_servers_say_that_they_lack_a_method(details: str) -> None:
    """The missing-method messages of Python, Go, Java, JavaScript, .NET, Rust and the SDK match."""
    assert may_lack_method(Status(CODES.UNIMPLEMENTED, details))
    assert not may_lack_method(Status(CODES.UNKNOWN, details))
    assert not may_lack_method(Status(CODES.UNIMPLEMENTED, "no prices in this currency"))


@pytest.mark.parametrize(("error_code", "missing"), [("unknown-service", True), ("other", False)])
def test_the_error_code_marks_an_unknown_service_with_any_text(
    error_code: str, missing: bool
) -> None:
    trailers = grpc.aio.Metadata(("conveyor-error-code", error_code))
    error = grpc.aio.AioRpcError(
        CODES.UNIMPLEMENTED, grpc.aio.Metadata(), trailers, "ask elsewhere"
    )
    assert may_lack_method(Status.of(error)) is missing

"""The exceptions of control-plane calls, and their mapping to gRPC statuses.

A server raises one of these exceptions, or a lower package's exception that `convert/failures.py`
translates. The error interceptor turns it into a status with an `ErrorDetail` in the trailing
metadata, and the client raises the same class again.

A failed call either certainly had no effect (`retry_safe` is true) or has an unknown outcome (retry
only if it is idempotent). The status code cannot distinguish the two, so the detail does. An error
without a detail comes from the transport, and its outcome is generally unknown.

To add an error, add a class whose docstring tells the caller what to do, and a row in `TABLE`. A
test checks that rows, classes and codes correspond one to one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import ClassVar

import grpc
from google.protobuf.message import DecodeError

from conveyor_grpc.wire import errors_pb2

DETAIL_KEY = "conveyor-error-bin"
"""The trailing metadata key of the serialized `ErrorDetail`."""

DETAIL_BYTES_MAX = 6 * 1024
"""gRPC rejects more than 8 KiB of metadata by default, so further problems are omitted."""


class ControlError(Exception):
    """The base class of all errors from control-plane calls.

    Attributes:
        code: A stable identifier of the error.
        message: The description of the error.
        retry_safe: True if the call certainly had no effect.
    """

    code: ClassVar[str] = "internal"
    retry_safe: bool = False

    def __init__(self, message: str, *, retry_safe: bool | None = None) -> None:
        super().__init__(message)
        self.message = message
        if retry_safe is not None:
            self.retry_safe = retry_safe

    def fill(self, detail: errors_pb2.ErrorDetail) -> None:
        """Add the fields that are specific to this class to `detail`."""

    @classmethod
    def from_detail(cls, detail: errors_pb2.ErrorDetail) -> ControlError:
        """Build the exception from a server's error detail."""
        return cls(detail.message, retry_safe=detail.outcome == errors_pb2.OUTCOME_NOT_DONE)


class NotLeaderError(ControlError):
    """The router is not the leader. Call `leader_address`, or retry later if it is empty."""

    code = "not_leader"
    retry_safe = True

    def __init__(
        self,
        message: str,
        *,
        leader_id: int = 0,
        leader_address: str = "",
        term: int = 0,
        member_addresses: Sequence[str] = (),
    ) -> None:
        super().__init__(message)
        self.leader_id = leader_id
        self.leader_address = leader_address
        self.term = term
        self.member_addresses = tuple(member_addresses)

    def fill(self, detail: errors_pb2.ErrorDetail) -> None:
        """Add the leader's id and client address."""
        detail.not_leader.leader_id = self.leader_id
        detail.not_leader.leader_address = self.leader_address
        detail.not_leader.term = self.term
        detail.not_leader.member_addresses.extend(self.member_addresses)

    @classmethod
    def from_detail(cls, detail: errors_pb2.ErrorDetail) -> NotLeaderError:
        """Build the exception from a server's error detail."""
        hint = detail.not_leader
        return cls(
            detail.message,
            leader_id=hint.leader_id,
            leader_address=hint.leader_address,
            term=hint.term,
            member_addresses=hint.member_addresses,
        )


class InvalidRequestError(ControlError):
    """The request is invalid. Fix the `problems` and send it again."""

    code = "invalid"
    retry_safe = True

    def __init__(self, message: str, *, problems: Iterable[errors_pb2.Problem] = ()) -> None:
        super().__init__(message)
        self.problems = tuple(problems)

    def fill(self, detail: errors_pb2.ErrorDetail) -> None:
        """Add as many problems as fit in the response's metadata."""
        room = DETAIL_BYTES_MAX - len(self.message)
        for problem in self.problems:
            room -= problem.ByteSize()
            if room < 0:
                break
            detail.problems.append(problem)

    @classmethod
    def from_detail(cls, detail: errors_pb2.ErrorDetail) -> InvalidRequestError:
        """Build the exception from a server's error detail."""
        return cls(detail.message, problems=detail.problems)


class NotFoundError(ControlError):
    """The requested resource does not exist. Check the name, or register it first."""

    code = "not_found"
    retry_safe = True


class ConflictError(ControlError):
    """Another client changed the resource. Read it again before you retry."""

    code = "conflict"
    retry_safe = True


class RefusedError(ControlError):
    """The cluster's state does not allow the request. Retrying it unchanged will not help."""

    code = "refused"
    retry_safe = True


class UnauthenticatedError(ControlError):
    """The caller is not authenticated. Obtain a valid certificate."""

    code = "unauthenticated"
    retry_safe = True


class DeniedError(ControlError):
    """The caller lacks permission. Use an identity with a role that the message names."""

    code = "denied"
    retry_safe = True


class FencedError(ControlError):
    """A newer owner has taken over. Stop working on the resource."""

    code = "fenced"
    retry_safe = True


class BusyError(ControlError):
    """The router is overloaded, or a limit was reached. Retry after `retry_after_s`."""

    code = "busy"
    retry_safe = True

    def __init__(self, message: str, *, retry_after_s: float = 0.1) -> None:
        super().__init__(message)
        self.retry_after_s = retry_after_s

    def fill(self, detail: errors_pb2.ErrorDetail) -> None:
        """Add the retry delay."""
        detail.retry_after.FromMilliseconds(int(self.retry_after_s * 1000))

    @classmethod
    def from_detail(cls, detail: errors_pb2.ErrorDetail) -> BusyError:
        """Build the exception from a server's error detail."""
        return cls(detail.message, retry_after_s=detail.retry_after.ToMilliseconds() / 1000)


class NotReadyError(ControlError):
    """The router is starting or stopping. Call another router, or retry later."""

    code = "not_ready"
    retry_safe = True


class TooLargeError(ControlError):
    """The request exceeds the limit that the message names. Split it."""

    code = "too_large"
    retry_safe = True


class FellBehindError(ControlError):
    """A watcher fell behind and lost events. Read the current state, then watch again."""

    code = "fell_behind"
    retry_safe = True


class UnreachableError(ControlError):
    """No router could be reached, and nothing was changed. Check the addresses and network."""

    code = "unreachable"
    retry_safe = True


class UnknownOutcomeError(ControlError):
    """The call may have taken effect. Check the state, or retry if the call is idempotent."""

    code = "unknown_outcome"


class DeadlineError(ControlError):
    """The call timed out. It may still take effect, unless `retry_safe` is true."""

    code = "deadline"


class InternalError(ControlError):
    """A bug in Conveyor. The server's log has the details under the same trace ID."""

    code = "internal"


@dataclass(frozen=True, slots=True)
class Row:
    """An exception class and its gRPC status code."""

    exception: type[ControlError]
    status: grpc.StatusCode


TABLE: tuple[Row, ...] = (
    Row(NotLeaderError, grpc.StatusCode.FAILED_PRECONDITION),
    Row(InvalidRequestError, grpc.StatusCode.INVALID_ARGUMENT),
    Row(NotFoundError, grpc.StatusCode.NOT_FOUND),
    Row(ConflictError, grpc.StatusCode.ABORTED),
    Row(RefusedError, grpc.StatusCode.FAILED_PRECONDITION),
    Row(UnauthenticatedError, grpc.StatusCode.UNAUTHENTICATED),
    Row(DeniedError, grpc.StatusCode.PERMISSION_DENIED),
    Row(FencedError, grpc.StatusCode.FAILED_PRECONDITION),
    Row(BusyError, grpc.StatusCode.RESOURCE_EXHAUSTED),
    Row(NotReadyError, grpc.StatusCode.UNAVAILABLE),
    Row(TooLargeError, grpc.StatusCode.INVALID_ARGUMENT),
    Row(FellBehindError, grpc.StatusCode.RESOURCE_EXHAUSTED),
    Row(UnreachableError, grpc.StatusCode.UNAVAILABLE),
    Row(UnknownOutcomeError, grpc.StatusCode.UNKNOWN),
    Row(DeadlineError, grpc.StatusCode.DEADLINE_EXCEEDED),
    Row(InternalError, grpc.StatusCode.INTERNAL),
)

_STATUS_OF = {row.exception: row.status for row in TABLE}
_CLASS_OF = {row.exception.code: row.exception for row in TABLE}

# The exceptions for statuses that have no detail, and therefore come from the transport.
_BARE: dict[grpc.StatusCode, type[ControlError]] = {
    grpc.StatusCode.DEADLINE_EXCEEDED: DeadlineError,
    grpc.StatusCode.INVALID_ARGUMENT: InvalidRequestError,
    grpc.StatusCode.NOT_FOUND: NotFoundError,
    grpc.StatusCode.UNAUTHENTICATED: UnauthenticatedError,
    grpc.StatusCode.PERMISSION_DENIED: DeniedError,
    grpc.StatusCode.INTERNAL: InternalError,
}


def status_of(error: ControlError) -> grpc.StatusCode:
    """Return the gRPC status code for `error`."""
    return _STATUS_OF[type(error)]


def detail_of(error: ControlError) -> errors_pb2.ErrorDetail:
    """Return the `ErrorDetail` for `error`."""
    detail = errors_pb2.ErrorDetail(
        code=error.code,
        message=error.message[:2048],
        outcome=errors_pb2.OUTCOME_NOT_DONE if error.retry_safe else errors_pb2.OUTCOME_UNKNOWN,
    )
    error.fill(detail)
    return detail


def from_detail(detail: errors_pb2.ErrorDetail) -> ControlError:
    """Return the exception for an `ErrorDetail`."""
    return _CLASS_OF.get(detail.code, InternalError).from_detail(detail)


_REFUSED_STREAM = "RST_STREAM with error code 7)"
"""How gRPC reports HTTP/2's REFUSED_STREAM, which guarantees that the call had no effect."""


def from_rpc_error(error: grpc.aio.AioRpcError, endpoint: str) -> ControlError:
    """Convert a gRPC error to the exception that the server raised.

    Args:
        error: The error from gRPC.
        endpoint: The address that was called, for the messages of transport errors.
    """
    for key, value in error.trailing_metadata() or ():
        if key != DETAIL_KEY or not isinstance(value, bytes):
            continue
        try:
            detail = errors_pb2.ErrorDetail.FromString(value)
        except DecodeError:
            break
        return from_detail(detail)
    if error.code() is grpc.StatusCode.UNIMPLEMENTED:
        return UnreachableError(
            f"{endpoint} is a gRPC server but not a Conveyor router, or it runs an incompatible "
            "version; check that this is the router's client port and not its Raft port"
        )
    if error.code() is grpc.StatusCode.UNAVAILABLE and _REFUSED_STREAM in (error.details() or ""):
        return BusyError(
            f"{endpoint} has reached its limit of concurrent calls per connection; retry after 1 "
            "s with fewer calls",
            retry_after_s=1.0,
        )
    message = f"{endpoint}: {error.code().name}: {error.details() or 'no details'}"
    return _BARE.get(error.code(), UnknownOutcomeError)(message)


class ListenError(Exception):
    """A server cannot listen on its address. The message names the address and the remedy."""

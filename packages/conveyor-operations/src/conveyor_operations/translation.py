"""Translate the errors of the gRPC clients and the manifest loader into `OperationError`."""

from collections.abc import Iterator
from contextlib import contextmanager

from conveyor_config import ConfigError
from conveyor_grpc import errors as rpc
from conveyor_operations.errors import (
    IndeterminateError,
    MissingError,
    OperationError,
    RejectedError,
    ServerError,
    UnavailableError,
)

_RETRY = "nothing was changed; retry in a moment"

_TRANSLATIONS: tuple[tuple[type[rpc.ControlError], type[OperationError], str], ...] = (
    (
        rpc.UnreachableError,
        UnavailableError,
        "check that a router is running there, or set --endpoint or CONVEYOR_ENDPOINT",
    ),
    (
        rpc.NotLeaderError,
        UnavailableError,
        "the routers have no leader; run `conveyor status` to see which of them respond",
    ),
    (rpc.NotReadyError, UnavailableError, _RETRY),
    (rpc.UnauthenticatedError, RejectedError, "run `conveyor login` to get a new certificate"),
    (rpc.DeniedError, RejectedError, "ask an operator to do this or to grant you access"),
    (rpc.BusyError, UnavailableError, _RETRY),
    (rpc.FellBehindError, UnavailableError, _RETRY),
    (rpc.NotFoundError, MissingError, "run `conveyor get KIND` to list what exists"),
    (rpc.ConflictError, RejectedError, "review the concurrent change, then retry"),
    (rpc.InternalError, ServerError, "see the router's log for details"),
    (
        rpc.UnknownOutcomeError,
        IndeterminateError,
        "the change may have taken effect; check with `conveyor get`, then retry",
    ),
)


def translate(error: rpc.ControlError | ConfigError) -> OperationError:
    """Return the `OperationError` for a lower-level error, with a hint at what to do next."""
    if isinstance(error, ConfigError):
        return RejectedError(str(error))
    if isinstance(error, rpc.DeadlineError):
        if error.retry_safe:
            return UnavailableError(error.message, _RETRY)
        hint = "check the result with `conveyor get`, then retry or increase --timeout"
        return IndeterminateError(error.message, hint)
    message = error.message
    if isinstance(error, rpc.InvalidRequestError):
        lines = [f"  {one.document} {one.path}: {one.message}" for one in error.problems]
        message = "\n".join([message, *lines])
    for cause, translation, hint in _TRANSLATIONS:
        if isinstance(error, cause):
            return translation(message, hint)
    return RejectedError(message)


@contextmanager
def translated_errors() -> Iterator[None]:
    """Re-raise lower-level errors as `OperationError`, with the original as `__cause__`."""
    try:
        yield
    except (rpc.ControlError, ConfigError) as error:
        raise translate(error) from error

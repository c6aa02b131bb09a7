"""Recognizes a server whose release lacks a method."""

import grpc
import grpc.aio

from conveyor_grpc.errors import ControlError


def is_unimplemented(error: ControlError) -> bool:
    """Return whether a call failed because the server does not have its method."""
    cause = error.__cause__
    return isinstance(cause, grpc.aio.AioRpcError) and cause.code() is grpc.StatusCode.UNIMPLEMENTED

"""Map store errors to gRPC statuses and back.

The statuses that mean "nothing was changed" are ones that gRPC never generates itself, so a broken
connection, a proxy or a deadline cannot be mistaken for a rejection.
"""

from __future__ import annotations

from typing import Any, NoReturn

import grpc

from conveyor_control.errors import NotTheLeader, StoreError, StoreUnavailable, UnknownOutcome

LEADER_ID_TRAILER = "conveyor-leader-id"
LEADER_ADDRESS_TRAILER = "conveyor-leader-address"
_TEXT_MAX = 1_000

_NOTHING_DONE = {
    grpc.StatusCode.ABORTED,
    grpc.StatusCode.UNAUTHENTICATED,
    grpc.StatusCode.PERMISSION_DENIED,
    grpc.StatusCode.UNIMPLEMENTED,
}


async def refuse(
    context: grpc.aio.ServicerContext[Any, Any], error: StoreError | ValueError
) -> NoReturn:
    """Abort a call with the status for a store error."""
    code = grpc.StatusCode.DATA_LOSS
    if isinstance(error, NotTheLeader):
        code = grpc.StatusCode.FAILED_PRECONDITION
        leader = (LEADER_ID_TRAILER, str(error.leader_id))
        context.set_trailing_metadata((leader, (LEADER_ADDRESS_TRAILER, error.leader_address)))
    elif isinstance(error, StoreUnavailable):
        code = grpc.StatusCode.ABORTED
    elif isinstance(error, ValueError):
        code = grpc.StatusCode.INVALID_ARGUMENT
    await context.abort(code, str(error)[:_TEXT_MAX])


def said(node: str, error: grpc.aio.AioRpcError) -> StoreError | ValueError:
    """Convert a gRPC error to a store error: `UnknownOutcome` if it may have had an effect."""
    details = error.details() or error.code().name
    if error.code() is grpc.StatusCode.INVALID_ARGUMENT:
        return ValueError(details)
    if error.code() is grpc.StatusCode.FAILED_PRECONDITION:
        trailers = dict(error.trailing_metadata() or ())
        leader, address = trailers.get(LEADER_ID_TRAILER), trailers.get(LEADER_ADDRESS_TRAILER, "")
        if leader is not None and str(leader).isdecimal():
            return NotTheLeader(f"{node}: {details}", int(leader), str(address))
    if error.code() in _NOTHING_DONE:
        return StoreUnavailable(f"{node}: {details}")
    return UnknownOutcome(f"{node}: {details}")

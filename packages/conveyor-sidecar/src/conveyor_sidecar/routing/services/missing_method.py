"""Distinguishes a missing method from a handler that returned `UNIMPLEMENTED`.

A handler may return that status for one record, by passing on the status of its own call or
reaching an unimplemented case. If the server lacks the method, no record can be processed. To tell
these apart, the method is called again without records. Only a server that lacks it returns
`UNIMPLEMENTED` again, with the error code `unknown-service` or a gRPC library's wording.
"""

from __future__ import annotations

import grpc
import grpc.aio

from conveyor_sidecar.routing.services.call_failures import Status, may_lack_method

ASK_TIMEOUT_S = 5.0


async def lacks_method(
    channel: grpc.aio.Channel, path: str, request: bytes, status: Status, *, stream: bool = False
) -> bool:
    """Return whether a call failed because the server does not have the method.

    Args:
        channel: A connected channel to the server.
        path: The method's path.
        request: A request without records that names the service.
        status: The status of the failed call.
        stream: Whether the method is bidirectional streaming.

    Raises:
        grpc.aio.AioRpcError: The server is gone.
    """
    if not may_lack_method(status):
        return False
    try:
        if stream:
            many: grpc.aio.StreamStreamMultiCallable[bytes, bytes] = channel.stream_stream(path)
            calling = many(iter([request]), timeout=ASK_TIMEOUT_S)
            await calling.read()
            calling.cancel()
        else:
            one: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path)
            await one(request, timeout=ASK_TIMEOUT_S)
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.UNAVAILABLE:
            raise
        return may_lack_method(Status.of(error))
    return False

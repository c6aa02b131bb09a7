"""Rejects gRPC calls that lack the local token; see `local_token.py`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import grpc.aio

from conveyor_sdk.process.local_token import OPEN_METHODS, presented, refusal

Handler = Callable[[grpc.HandlerCallDetails], Awaitable["grpc.RpcMethodHandler[Any, Any] | None"]]


class TokenCheck(grpc.aio.ServerInterceptor):
    """Fails calls without the token as UNAUTHENTICATED, before any message is parsed.

    Args:
        token: The expected token, which must not be empty.
    """

    def __init__(self, token: str) -> None:
        self._token = token

    async def intercept_service(
        self, continuation: Handler, handler_call_details: grpc.HandlerCallDetails
    ) -> grpc.RpcMethodHandler[Any, Any] | None:
        """Return the method's handler, or one that rejects the call."""
        shown = presented(handler_call_details.invocation_metadata)
        reason = refusal(self._token, shown, "service")
        if not reason or handler_call_details.method in OPEN_METHODS:
            return await continuation(handler_call_details)

        async def refuse(_: object, context: grpc.aio.ServicerContext[Any, Any]) -> None:
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, reason)

        return grpc.stream_stream_rpc_method_handler(refuse)

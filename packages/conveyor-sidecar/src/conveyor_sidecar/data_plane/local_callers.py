"""Requires the local token from clients that call this sidecar without a certificate.

If the sidecar listens in plaintext on a trusted network, remote clients are exempt, because the
token never leaves its machine. In all other cases a client's address proves nothing, since a
process can connect to loopback from any address of its machine.
"""

from __future__ import annotations

import inspect
from typing import Any
from urllib.parse import unquote

import grpc

from conveyor_grpc.errors import UnauthenticatedError
from conveyor_grpc.interceptors import Context, WrappingInterceptor, abort
from conveyor_sdk.carrier import StreamRefused
from conveyor_sdk.process.local_token import OPEN_METHODS, is_beside, presented, refusal
from conveyor_sdk.wire.carrier_pb2 import Introduction

_OVER_TLS = [b"ssl"]


class LocalCallers(WrappingInterceptor):
    """Rejects calls without the token, except health checks and reflection.

    Args:
        token: The local token; must not be empty.
        network_is_open: Whether the sidecar listens beyond loopback in plaintext.
    """

    def __init__(self, token: str, *, network_is_open: bool) -> None:
        super().__init__()
        self._token = token
        self._network_is_open = network_is_open

    def admit(self, introduction: Introduction) -> None:
        """Authorize a plaintext stream. On a trusted network its ticket is sufficient.

        Raises:
            StreamRefused: The stream lacks the token.
        """
        reason = refusal(self._token, introduction.token, "sidecar")
        if reason and not self._network_is_open:
            raise StreamRefused(reason)

    def wrap(
        self, method: str, handler: grpc.RpcMethodHandler[Any, Any]
    ) -> grpc.RpcMethodHandler[Any, Any]:
        """Wrap a handler with the token check."""
        if method in OPEN_METHODS:
            return handler
        sides = handler.request_streaming, handler.response_streaming
        name = "_".join("stream" if streams else "unary" for streams in sides)
        inner: Any = getattr(handler, name)

        async def answer(request: Any, context: Context) -> Any:
            await self._check(context)
            return await inner(request, context)

        async def stream(request: Any, context: Context) -> Any:
            await self._check(context)
            async for message in inner(request, context):
                yield message

        yields = handler.response_streaming and not inspect.iscoroutinefunction(inner)
        make: Any = getattr(grpc, f"{name}_rpc_method_handler")
        return make(  # type: ignore[no-any-return]
            stream if yields else answer, handler.request_deserializer, handler.response_serializer
        )

    async def _check(self, context: Context) -> None:
        """Abort a call unless it has the token or is exempt."""
        if context.auth_context().get("transport_security_type") == _OVER_TLS:
            return
        if self._network_is_open and not is_beside(unquote(context.peer()).partition(":")[2]):
            return
        if reason := refusal(self._token, presented(context.invocation_metadata()), "sidecar"):
            await abort(context, UnauthenticatedError(reason))

"""Counts a server's calls in flight on both transports, for graceful shutdown.

A stopping server finishes its calls and starts no new ones. Its port must stay open meanwhile, or
the sidecar would consider it lost, so this module rejects new calls instead of gRPC.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import grpc

from conveyor_sdk._runtime.servicers import SHUTTING_DOWN

T = TypeVar("T")
Serve = Callable[[Any, Any], Awaitable[T]]


class OpenCalls:
    """Counts the calls in flight.

    Args:
        stopping: Once this is set, new calls fail with UNAVAILABLE.

    Attributes:
        count: The number of calls in flight.
    """

    def __init__(self, stopping: asyncio.Event) -> None:
        self.count = 0
        self._stopping = stopping
        self._none = asyncio.Event()
        self._none.set()

    def counted(self, handler: grpc.GenericRpcHandler) -> grpc.GenericRpcHandler:
        """Wrap a gRPC handler so that its calls are counted."""
        return _Counted(handler, self)

    async def ended(self, within_s: float) -> bool:
        """Wait until no call is in flight. Return False on timeout."""
        try:
            async with asyncio.timeout(within_s):
                await self._none.wait()
        except TimeoutError:
            return False
        return True

    def count_calls(self, serve: Serve[T]) -> Serve[T]:
        """Wrap a method so that its calls are counted."""

        @functools.wraps(serve)
        async def counted(request: Any, context: Any) -> T:
            if self._stopping.is_set():
                await context.abort(grpc.StatusCode.UNAVAILABLE, SHUTTING_DOWN)
            self.count += 1
            self._none.clear()
            try:
                return await serve(request, context)
            finally:
                self.count -= 1
                if not self.count:
                    self._none.set()

        return counted


class _Counted(grpc.GenericRpcHandler):
    """A generic handler whose calls are counted."""

    def __init__(self, handler: grpc.GenericRpcHandler, calls: OpenCalls) -> None:
        self._handler = handler
        self._calls = calls
        self._known: dict[str, Any] = {}

    def service(self, handler_call_details: Any) -> Any:
        """See `grpc.GenericRpcHandler`."""
        method = handler_call_details.method
        if method not in self._known:
            found: Any = self._handler.service(handler_call_details)
            if found is None:
                return None
            make, serve = (
                (grpc.unary_unary_rpc_method_handler, found.unary_unary)
                if found.unary_unary
                else (grpc.stream_stream_rpc_method_handler, found.stream_stream)
            )
            self._known[method] = make(
                self._calls.count_calls(serve),
                request_deserializer=found.request_deserializer,
                response_serializer=found.response_serializer,
            )
        return self._known[method]

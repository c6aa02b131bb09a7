"""A channel wrapper that adds a token to every call, so that no caller can omit it.

gRPC sends call credentials only over TLS, and its interceptors add a task and a queue to every
stream. This wrapper only adds metadata.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, cast

import grpc.aio

from conveyor_sdk.process.local_token import Metadata, bearer

_KINDS_OF_METHODS = frozenset({"unary_unary", "unary_stream", "stream_unary", "stream_stream"})


def no_token(_: str) -> str:
    """Return no token for any endpoint."""
    return ""


def with_token(channel: grpc.aio.Channel, token: Callable[[], str]) -> grpc.aio.Channel:
    """Wrap a channel to send `authorization: Bearer`, calling `token` for each call."""
    return cast("grpc.aio.Channel", _TokenChannel(channel, token))


class _TokenChannel:
    """Delegates to a channel."""

    def __init__(self, channel: grpc.aio.Channel, token: Callable[[], str]) -> None:
        self._channel = channel
        self._token = token

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._channel, name)
        return partial(self._method, found) if name in _KINDS_OF_METHODS else found

    def _method(self, make: Callable[..., Any], *args: Any, **more: Any) -> Callable[..., Any]:
        return partial(self._call, make(*args, **more))

    def _call(
        self, method: Callable[..., Any], *args: Any, metadata: Metadata | None = None, **more: Any
    ) -> Any:
        return method(*args, metadata=(*(metadata or ()), *bearer(self._token())), **more)

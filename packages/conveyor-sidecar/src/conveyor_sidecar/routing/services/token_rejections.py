"""Distinguishes a rejected token from a handler that returned `UNAUTHENTICATED`.

A handler may pass on that status from its own call, which concerns one record. A server that
requires a different token returns it for every call; no record is at fault, so all records wait. As
in `missing_method.py`, the method is called again without records to tell these apart.
"""

from __future__ import annotations

import asyncio
import math

import grpc
import grpc.aio

from conveyor_sdk.process.local_token import ADVICE
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.routing_table import LocalService
from conveyor_sidecar.routing.services.call_failures import Status
from conveyor_sidecar.routing.services.missing_method import ASK_TIMEOUT_S

_OF_DOCUMENTS = "set `token` in the service's manifest to the token that it requires"
_NOT_LET_IN = frozenset(
    {
        grpc.StatusCode.UNAUTHENTICATED,
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.DEADLINE_EXCEEDED,
    }
)


class TokenRejections:
    """Determines which servers reject this sidecar's token."""

    def __init__(self, pool: ClientPool) -> None:
        self._pool = pool
        self._refused_until_s: dict[str, float] = {}
        """By endpoint. A time is needed because the token may be fixed between a call and its
        check.
        """

    async def is_refused(self, endpoint: str, path: str, request: bytes, began_s: float) -> bool:
        """Return whether an `UNAUTHENTICATED` call may have been rejected for its token.

        Args:
            endpoint: The server's address.
            path: The method's path.
            request: A request without records that names the service.
            began_s: When the call started, on the event loop's clock.
        """
        known = self._refused_until_s
        method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]
        method = self._pool.channel(endpoint).unary_unary(path)
        try:
            await method(request, timeout=ASK_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            if error.code() in _NOT_LET_IN:
                known[endpoint] = math.inf
                return True
        if endpoint in known:
            known[endpoint] = min(known[endpoint], asyncio.get_running_loop().time())
        return began_s <= known.get(endpoint, -math.inf)


def refusal_reason(status: Status, service: LocalService, token: str) -> str:
    """Describe a rejected call for operators, redacting `token` if the server echoed it."""
    details = status.details.removesuffix(f"; {ADVICE}")
    said = Status(status.code, (details.replace(token, "***") if token else details)[:120])
    return f"{said}; {ADVICE if service.static is None else _OF_DOCUMENTS}"

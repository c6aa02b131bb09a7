"""Whether a server refuses this sidecar, or its handler said UNAUTHENTICATED of a record.

A handler passes on what a call of its own ended with, and that concerns the record. A server that
wants another token says it of every call, and then no record is to blame: all of them wait. As in
`missing_method.py`, the method is called once more without any record to tell the two apart.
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

_OF_DOCUMENTS = "give the service's document the `token` that it wants"
_NOT_LET_IN = frozenset(
    {
        grpc.StatusCode.UNAUTHENTICATED,
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.DEADLINE_EXCEEDED,
    }
)


class TokenRejections:
    """Finds out which servers refuse this sidecar's token."""

    def __init__(self, pool: ClientPool) -> None:
        self._pool = pool
        self._refused_until_s: dict[str, float] = {}
        """By endpoint. The token may be put right between a call and the question about it."""

    async def is_refused(self, endpoint: str, path: str, request: bytes, began_s: float) -> bool:
        """Return whether a call that ended as UNAUTHENTICATED may have been refused for its token.

        Args:
            endpoint: Of the server.
            path: Of the method.
            request: A request without records; it says which service is meant.
            began_s: When the call began, by the loop's clock.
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
    """Return what people are told of such a call; without the `token`, if the server tells it."""
    details = status.details.removesuffix(f"; {ADVICE}")
    said = Status(status.code, (details.replace(token, "***") if token else details)[:120])
    return f"{said}; {ADVICE if service.static is None else _OF_DOCUMENTS}"

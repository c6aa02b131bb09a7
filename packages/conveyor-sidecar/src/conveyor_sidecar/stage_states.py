"""Proxies `StageState` calls to local services, for checkpoints."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import grpc

from conveyor_grpc.errors import NotFoundError, NotReadyError, from_rpc_error
from conveyor_grpc.interceptors import Context
from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.wire import state_pb2 as wire
from conveyor_sdk.wire.state_pb2_grpc import StageStateServicer, StageStateStub
from conveyor_sidecar.discovery import FoundProcess
from conveyor_sidecar.routing.token_channel import with_token

if TYPE_CHECKING:
    from conveyor_sdk.wire.state_pb2_grpc import StageStateAsyncStub

SERVICE = "conveyor.service.v1.StageState"
READ_S, WRITE_S = 35.0, 600.0
_HAS_NONE = frozenset({grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.NOT_FOUND})

Request = (
    wire.ReadStateRequest | wire.WriteStateRequest | wire.MarkStateRequest | wire.PurgeStateRequest
)


class StageStates(StageStateServicer):
    """Forwards each request to the service that it names.

    Args:
        processes: Returns the discovered service processes.
        token: The local token to send to them, or an empty string for none.
    """

    def __init__(self, processes: Callable[[], Iterable[FoundProcess]], token: str = "") -> None:
        self._token = token
        self._processes = processes

    async def ReadState(  # noqa: N802
        self, request: wire.ReadStateRequest, context: Context
    ) -> wire.ReadStateResponse:
        """Read part of a transform's state for a stage."""
        async with self._asked(request) as service:
            return await service.ReadState(request, timeout=READ_S)

    async def WriteState(  # noqa: N802
        self, request: wire.WriteStateRequest, context: Context
    ) -> wire.WriteStateResponse:
        """Write entries to a transform's state."""
        async with self._asked(request) as service:
            return await service.WriteState(request, timeout=WRITE_S)

    async def MarkState(  # noqa: N802
        self, request: wire.MarkStateRequest, context: Context
    ) -> wire.MarkStateResponse:
        """Mark a point in time in a transform's state."""
        async with self._asked(request) as service:
            return await service.MarkState(request, timeout=READ_S)

    async def PurgeState(  # noqa: N802
        self, request: wire.PurgeStateRequest, context: Context
    ) -> wire.PurgeStateResponse:
        """List or delete what a transform or sink stores for a pipeline."""
        async with self._asked(request, ("transform", "sink")) as service:
            return await service.PurgeState(request, timeout=WRITE_S)

    @asynccontextmanager
    async def _asked(
        self, request: Request, kinds: Sequence[str] = ("transform",)
    ) -> AsyncIterator[StageStateAsyncStub]:
        """Yield a stub for the service that a request names.

        Raises:
            NotReadyError: This sidecar has no such service.
            NotFoundError: The service has no state.
        """
        name = request.service
        for process in self._processes():
            if request.endpoint in {"", process.endpoint} and any(
                one.kind in kinds and one.name == name for one in process.services
            ):
                break
        else:
            raise NotReadyError(f"this sidecar has no {' or '.join(kinds)} named {name!r}")
        channel = open_channel(process.endpoint)
        try:
            yield StageStateStub(with_token(channel, lambda: self._token))
        except grpc.aio.AioRpcError as error:
            if error.code() in _HAS_NONE:
                raise NotFoundError(f"{' or '.join(kinds)} {name!r} has no state") from error
            raise from_rpc_error(error, process.endpoint) from error
        finally:
            await channel.close()

"""The client for finding a stage's shadow and reading its results."""

from __future__ import annotations

from conveyor_grpc.channel import TIMEOUT_S, LeaderChannel
from conveyor_grpc.wire import shadows_pb2 as wire
from conveyor_grpc.wire.shadows_pb2_grpc import ShadowDirectoryStub, ShadowsStub


class ShadowsClient:
    """Calls `ShadowDirectory` on a channel to the routers, or `Shadows` on one to a sidecar."""

    def __init__(self, channel: LeaderChannel, *, timeout_s: float = TIMEOUT_S) -> None:
        """Create a client with a timeout per call. The caller closes `channel`."""
        self._channel = channel
        self._timeout_s = timeout_s

    async def find(self, pipeline: str, stage: str) -> wire.FindShadowResponse:
        """Ask the routers for the instances of a stage's shadow."""
        return await self._channel.call(
            lambda channel: ShadowDirectoryStub(channel).FindShadow,
            wire.FindShadowRequest(pipeline=pipeline, stage=stage),
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def read(self, request: wire.ReadComparisonRequest) -> wire.ReadComparisonResponse:
        """Return a sidecar's counts and one page of its mismatches."""
        return await self._channel.call_any(
            lambda channel: ShadowsStub(channel).ReadComparison, request, timeout_s=self._timeout_s
        )

"""What the command line asks of one sidecar: the states of the transforms beside it."""

from __future__ import annotations

from conveyor_grpc.channel import LeaderChannel
from conveyor_sdk.wire import state_pb2 as wire
from conveyor_sdk.wire.state_pb2_grpc import StageStateStub

READ_S = 40.0
"""A service may wait for its database for 30 s."""
WRITE_S = 660.0
"""Millions of entries take the place of others in one transaction."""


class StageStatesClient:
    """Calls `StageState` of the one sidecar whose data plane a channel leads to."""

    def __init__(self, channel: LeaderChannel) -> None:
        """Use `channel`, which stays the caller's to close."""
        self._channel = channel

    async def read(self, request: wire.ReadStateRequest) -> wire.ReadStateResponse:
        """Return some entries of a stage.

        Raises:
            NotFoundError: the transform has no state.
            ControlError: it cannot be asked now.
        """
        return await self._channel.call_any(
            lambda channel: StageStateStub(channel).ReadState, request, timeout_s=READ_S
        )

    async def write(self, request: wire.WriteStateRequest) -> None:
        """Put entries aside, or have them take the place of the stage's state.

        Raises:
            ControlError: it cannot be done now.
        """
        await self._channel.call_any(
            lambda channel: StageStateStub(channel).WriteState, request, timeout_s=WRITE_S
        )

    async def mark(self, request: wire.MarkStateRequest) -> wire.MarkStateResponse:
        """Name a moment, to ask for the changes since then later.

        Raises:
            NotFoundError: the transform or the sidecar cannot do so yet, or it has no state.
            ControlError: it cannot be done now.
        """
        return await self._channel.call_any(
            lambda channel: StageStateStub(channel).MarkState, request, timeout_s=READ_S
        )

    async def purge(self, request: wire.PurgeStateRequest) -> wire.PurgeStateResponse:
        """List or delete what a transform or sink stores for a pipeline.

        Raises:
            NotFoundError: the service or the sidecar does not support it.
            ControlError: it cannot be done now.
        """
        return await self._channel.call_any(
            lambda channel: StageStateStub(channel).PurgeState, request, timeout_s=WRITE_S
        )

"""The client for the state of the transforms next to a sidecar."""

from __future__ import annotations

from conveyor_grpc.channel import LeaderChannel
from conveyor_sdk.wire import state_pb2 as wire
from conveyor_sdk.wire.state_pb2_grpc import StageStateStub

READ_S = 40.0
"""Allows for a service that waits up to 30 s for its database."""
WRITE_S = 660.0
"""Allows for replacing millions of entries in one transaction."""


class StageStatesClient:
    """Calls the `StageState` service of one sidecar, over a channel to its data plane."""

    def __init__(self, channel: LeaderChannel) -> None:
        """Create a client. The caller closes `channel`."""
        self._channel = channel

    async def read(self, request: wire.ReadStateRequest) -> wire.ReadStateResponse:
        """Return a page of a stage's state entries.

        Raises:
            NotFoundError: The transform has no state.
            ControlError: The state is currently unavailable.
        """
        return await self._channel.call_any(
            lambda channel: StageStateStub(channel).ReadState, request, timeout_s=READ_S
        )

    async def write(self, request: wire.WriteStateRequest) -> None:
        """Stage entries for a restore, or replace the stage's state with the staged entries.

        Raises:
            ControlError: The state is currently unavailable.
        """
        await self._channel.call_any(
            lambda channel: StageStateStub(channel).WriteState, request, timeout_s=WRITE_S
        )

    async def mark(self, request: wire.MarkStateRequest) -> wire.MarkStateResponse:
        """Set a mark, so that a later read can request only the changes since then.

        Raises:
            NotFoundError: The transform or the sidecar does not support marks, or there is no
                state.
            ControlError: The state is currently unavailable.
        """
        return await self._channel.call_any(
            lambda channel: StageStateStub(channel).MarkState, request, timeout_s=READ_S
        )

    async def purge(self, request: wire.PurgeStateRequest) -> wire.PurgeStateResponse:
        """List or delete the data that a transform or sink stores for a pipeline.

        Raises:
            NotFoundError: The service or the sidecar does not support it.
            ControlError: The data is currently unavailable.
        """
        return await self._channel.call_any(
            lambda channel: StageStateStub(channel).PurgeState, request, timeout_s=WRITE_S
        )

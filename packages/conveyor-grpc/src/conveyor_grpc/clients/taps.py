"""The client for tapping the records that a sidecar delivers to its services."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.wire import taps_pb2 as wire
from conveyor_grpc.wire.taps_pb2_grpc import TapsStub

SILENCE_S = 10.0
"""A sidecar sends a message every second."""


class TapsClient:
    """Calls the `Taps` service of one sidecar, over a channel to its data plane."""

    def __init__(self, channel: LeaderChannel) -> None:
        """Create a client. The caller closes `channel`."""
        self._channel = channel

    async def tap(self, request: wire.TapRequest) -> AsyncGenerator[wire.TappedRecords, None]:
        """Yield records as they are delivered, until you close the generator or the sidecar exits.

        Raises:
            ControlError: The sidecar is unreachable or rejected the request.
        """
        stream = self._channel.stream_any(
            lambda channel: TapsStub(channel).Tap, request, silence_s=SILENCE_S
        )
        async with aclosing(stream):
            async for records in stream:
                yield records

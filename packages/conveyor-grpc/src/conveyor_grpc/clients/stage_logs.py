"""The client for the log lines that a sidecar retains."""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.wire.stage_logs_pb2 import ReadLogsRequest
from conveyor_grpc.wire.stage_logs_pb2_grpc import StageLogsStub
from conveyor_sdk.wire.logs_pb2 import LogLine


class StageLogsClient:
    """Calls the `StageLogs` service of one sidecar, over a channel to its data plane."""

    def __init__(self, channel: LeaderChannel) -> None:
        """Create a client. The caller closes `channel`."""
        self._channel = channel

    async def read(self, request: ReadLogsRequest, *, timeout_s: float) -> Sequence[LogLine]:
        """Return the requested lines, oldest first.

        Raises:
            ControlError: The sidecar is unreachable, or rejected the request.
        """
        response = await self._channel.call_any(
            lambda channel: StageLogsStub(channel).ReadLogs, request, timeout_s=timeout_s
        )
        return response.lines

"""Copies log lines from service processes as they appear, so that they outlive a crash."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

import grpc

from conveyor_sdk.process.channels import open_channel
from conveyor_sdk.wire.logs_pb2 import FollowLogsRequest, LogLine
from conveyor_sdk.wire.logs_pb2_grpc import ServiceLogsStub
from conveyor_sidecar.discovery import FoundProcess
from conveyor_sidecar.owned_tasks import OwnedTasks
from conveyor_sidecar.routing.token_channel import with_token

SERVICE_LOGS = "conveyor.service.v1.ServiceLogs"
RETRY_S = 1.0
_NO_KEEPALIVE = {"grpc.keepalive_time_ms": 2**31 - 1}
"""Third-party servers may disconnect a client that pings."""


class LogFollowers:
    """One stream from each local process that has work and offers `ServiceLogs`.

    Args:
        processes: Returns the discovered service processes.
        on_line: Receives a process's endpoint and one of its lines.
        token: The local token, or an empty string for none.
    """

    def __init__(
        self,
        processes: Callable[[], Iterable[FoundProcess]],
        on_line: Callable[[str, LogLine], None],
        token: str,
    ) -> None:
        self._processes = processes
        self._on_line = on_line
        self._token = token
        # Older lines may contain secrets that this process has never read and cannot redact.
        self._started_ns = time.time_ns()
        self._assigned: Collection[str] = ()
        self._followed: set[str] = set()
        self._tasks = OwnedTasks()

    def follow(self, endpoints: Collection[str]) -> None:
        """Follow the processes that now have work. Earlier ones are followed until they exit."""
        self._assigned = endpoints
        for endpoint in set(endpoints) - self._followed:
            self._followed.add(endpoint)
            self._tasks.start(self._follow(endpoint), f"log of {endpoint}")

    async def close(self) -> None:
        """End all streams."""
        await self._tasks.close()

    def _offers_logs(self, endpoint: str) -> bool:
        found = (one for one in self._processes() if one.endpoint == endpoint)
        return any(SERVICE_LOGS in one.listed for one in found)

    async def _follow(self, endpoint: str) -> None:
        request = FollowLogsRequest(after=self._started_ns)
        try:
            while (offered := self._offers_logs(endpoint)) or endpoint in self._assigned:
                if offered:
                    with suppress(grpc.aio.AioRpcError):
                        await self._copy(endpoint, request)
                await asyncio.sleep(RETRY_S)
        finally:
            self._followed.discard(endpoint)

    async def _copy(self, endpoint: str, request: FollowLogsRequest) -> None:
        """Copy lines until the stream ends, and advance the request past them."""
        async with open_channel(endpoint, _NO_KEEPALIVE) as channel:
            service = ServiceLogsStub(with_token(channel, lambda: self._token))
            async for message in service.Follow(request):
                # gRPC yields None for a message that it cannot parse.
                for line in message.lines if message else ():
                    request.after = line.number
                    self._on_line(endpoint, line)

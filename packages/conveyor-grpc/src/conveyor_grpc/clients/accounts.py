"""The client for a sidecar's counters."""

from __future__ import annotations

from conveyor_grpc.channel import TIMEOUT_S, LeaderChannel
from conveyor_grpc.wire import accounts_pb2 as wire
from conveyor_grpc.wire.accounts_pb2_grpc import AccountsStub


class AccountsClient:
    """Calls the `Accounts` service of one sidecar, over a channel to its data plane."""

    def __init__(self, channel: LeaderChannel, *, timeout_s: float = TIMEOUT_S) -> None:
        """Create a client with a timeout per call. The caller closes `channel`."""
        self._channel = channel
        self._timeout_s = timeout_s

    async def read(self) -> wire.ReadAccountsResponse:
        """Return the sidecar's ID, and its counters and edge accounts since it started."""
        return await self._channel.call_any(
            lambda channel: AccountsStub(channel).ReadAccounts,
            wire.ReadAccountsRequest(),
            timeout_s=self._timeout_s,
        )

    async def trace(self, request: wire.TraceRecordRequest) -> wire.TraceRecordResponse:
        """Return what the sidecar knows about one source record."""
        return await self._channel.call_any(
            lambda channel: AccountsStub(channel).TraceRecord, request, timeout_s=self._timeout_s
        )

"""The `Accounts` service: reports this sidecar's record counters, and traces records."""

from __future__ import annotations

from collections.abc import Callable

from conveyor_grpc.interceptors import Context
from conveyor_grpc.wire import accounts_pb2 as wire
from conveyor_grpc.wire.accounts_pb2_grpc import AccountsServicer as _Servicer
from conveyor_grpc.wire.sidecar_pb2 import SidecarHeartbeatRequest
from conveyor_sidecar.record_traces import RecordTraces

SERVICE = "conveyor.control.v1.Accounts"


class AccountsServicer(_Servicer):
    """Responds with the counters that a heartbeat would carry right now."""

    def __init__(
        self, heartbeat: Callable[[], SidecarHeartbeatRequest], traces: RecordTraces
    ) -> None:
        self._traces = traces
        self._heartbeat = heartbeat

    async def ReadAccounts(  # noqa: N802
        self, request: wire.ReadAccountsRequest, context: Context
    ) -> wire.ReadAccountsResponse:
        """Return the stage, edge and dead-letter counters."""
        now = self._heartbeat()
        return wire.ReadAccountsResponse(
            sidecar_id=now.sidecar_id,
            boot_id=now.boot_id,
            stages=now.stages,
            edges=now.edges,
            dead_letters=now.dead_letters,
        )

    async def TraceRecord(  # noqa: N802
        self, request: wire.TraceRecordRequest, context: Context
    ) -> wire.TraceRecordResponse:
        """Return what this sidecar knows about one source record."""
        return await self._traces.trace(request)

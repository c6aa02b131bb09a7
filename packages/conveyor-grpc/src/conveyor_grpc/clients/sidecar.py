"""The client that a sidecar uses for registration, heartbeats and its routing table."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

import grpc

from conveyor_grpc.channel import TIMEOUT_S, LeaderChannel
from conveyor_grpc.clients.held_table import HeldTable
from conveyor_grpc.errors import ControlError, UnreachableError
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceStub
from conveyor_grpc.wire.table_pb2 import QuarantinedRecord
from conveyor_sdk.process.backoff import Backoff

if TYPE_CHECKING:
    from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceAsyncStub

WATCH_SILENCE_S = 15.0
"""Routers send progress at least every 5 s. A stream that misses three messages is dead."""

RECONNECT_MIN_S, RECONNECT_MAX_S = 0.4, 2.0


class SidecarClient:
    """Calls `SidecarService`. Changes go to the leader, and any router serves the table."""

    def __init__(self, channel: LeaderChannel, *, timeout_s: float = TIMEOUT_S) -> None:
        """Create a client with a timeout per unary call. The caller closes `channel`.

        Registrations get four times the timeout and heartbeats twice, because they may queue behind
        many others, and early retries would keep a busy leader from catching up.
        """
        self._channel = channel
        self._timeout_s = timeout_s
        self._stubs: WeakKeyDictionary[grpc.aio.Channel, SidecarServiceAsyncStub] = (
            WeakKeyDictionary()
        )

    def _stub(self, channel: grpc.aio.Channel) -> SidecarServiceAsyncStub:
        """Return the cached stub for a channel. Creating a stub costs more than a call."""
        stub = self._stubs.get(channel)
        if stub is None:
            stub = self._stubs[channel] = SidecarServiceStub(channel)
        return stub

    async def links_are_open(self) -> bool:
        """Ask any router whether the cluster uses plaintext between machines.

        Returns False if the router's release does not support the call.

        Raises:
            ControlError: No router responded.
        """
        try:
            response = await self._channel.call_any(
                lambda channel: self._stub(channel).DescribeLinks,
                wire.DescribeLinksRequest(),
                timeout_s=self._timeout_s,
            )
        except UnreachableError as error:
            answer = error.__cause__
            if isinstance(answer, grpc.aio.AioRpcError) and (
                answer.code() is grpc.StatusCode.UNIMPLEMENTED
            ):
                return False
            raise
        return response.security == wire.LINK_SECURITY_OPEN

    async def register_sidecar(
        self, request: wire.RegisterSidecarRequest
    ) -> wire.RegisterSidecarResponse:
        """Replace the registration of this sidecar and its services. Idempotent."""
        response = await self._channel.call(
            lambda channel: self._stub(channel).RegisterSidecar,
            request,
            timeout_s=4 * self._timeout_s,
            repeatable=True,
        )
        self._channel.learn(response.member_addresses)
        return response

    async def heartbeat(
        self, request: wire.SidecarHeartbeatRequest
    ) -> wire.SidecarHeartbeatResponse:
        """Send a heartbeat with counters. The response has the leader's revision and commands."""
        response = await self._channel.call(
            lambda channel: self._stub(channel).Heartbeat,
            request,
            timeout_s=2 * self._timeout_s,
            repeatable=True,
        )
        self._channel.learn(response.member_addresses)
        return response

    async def watch_table(
        self, sidecar_id: str, boot_id: str, revision_known: int = 0
    ) -> AsyncGenerator[wire.TableUpdate, None]:
        """Yield this sidecar's table, each later version, and progress updates in between.

        Any router serves the watch. Watches are spread across the routers and rebalance when one
        joins or leaves. A failed or silent stream is reopened on another router from the newest
        revision seen, so revisions never decrease. Only deltas are transferred, but the yielded
        tables are complete. The generator runs until you close it.
        """
        newest = revision_known
        held = HeldTable()
        backoff = Backoff(RECONNECT_MIN_S, RECONNECT_MAX_S, jitter=1.0)
        while True:
            request = wire.WatchTableRequest(
                sidecar_id=sidecar_id,
                boot_id=boot_id,
                revision_known=newest,
                differences=True,
                known=held.known,
                keeps_own=True,
            )
            stream = self._channel.stream_any(
                lambda channel: self._stub(channel).WatchTable,
                request,
                silence_s=WATCH_SILENCE_S,
                movable=True,
            )
            with suppress(ControlError):
                async with aclosing(stream):
                    async for update in stream:
                        backoff.reset()
                        if update.revision < newest:
                            continue
                        newest = update.revision
                        held.take(update, sidecar_id)
                        yield update
            await asyncio.sleep(backoff.delay())

    async def drain_sidecar(
        self, sidecar_id: str, reason: str, *, cancel: bool = False
    ) -> wire.DrainSidecarResponse:
        """Move the sidecar's assignments elsewhere. It may exit once its table is empty.

        With `cancel`, the sidecar gets assignments again.
        """
        return await self._channel.call(
            lambda channel: self._stub(channel).DrainSidecar,
            wire.DrainSidecarRequest(sidecar_id=sidecar_id, reason=reason, cancel=cancel),
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def deregister_sidecar(self, sidecar_id: str, boot_id: str) -> bool:
        """Remove the sidecar and its services immediately. Return whether it was registered."""
        response = await self._channel.call(
            lambda channel: self._stub(channel).DeregisterSidecar,
            wire.DeregisterSidecarRequest(sidecar_id=sidecar_id, boot_id=boot_id),
            timeout_s=self._timeout_s,
            repeatable=True,
        )
        return response.existed

    async def quarantine_records(self, pipeline: str, records: Iterable[QuarantinedRecord]) -> None:
        """Quarantine records that crash a stage's service, on all sidecars. Idempotent."""
        await self._channel.call(
            lambda channel: self._stub(channel).QuarantineRecords,
            wire.QuarantineRecordsRequest(pipeline=pipeline, records=records),
            timeout_s=self._timeout_s,
            repeatable=True,
        )

    async def release_records(
        self, pipeline: str, fingerprints: Iterable[bytes], reason: str
    ) -> None:
        """Release records from quarantine, so that they are delivered again. Idempotent."""
        await self._channel.call(
            lambda channel: self._stub(channel).ReleaseRecords,
            wire.ReleaseRecordsRequest(pipeline=pipeline, fingerprints=fingerprints, reason=reason),
            timeout_s=self._timeout_s,
            repeatable=True,
        )

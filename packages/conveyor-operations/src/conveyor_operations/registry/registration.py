"""A service instance that keeps its own lease."""

from __future__ import annotations

import asyncio
import contextlib

from conveyor_grpc.convert.services import MESSAGE_OF_HEALTH
from conveyor_grpc.wire import registry_pb2 as wire
from conveyor_grpc.wire.registry_pb2_grpc import RegistryServiceStub
from conveyor_operations.errors import MissingError, OperationError, RejectedError
from conveyor_operations.registry.session import Outage, Session
from conveyor_registry import ServiceHealth

HEARTBEATS_PER_LEASE = 5
REASON_MAX = 1_024


class AsyncRegistration:
    """A registered instance. If the routers remove it, it registers again automatically.

    Attributes:
        service_id: The instance's ID.
    """

    def __init__(self, session: Session, request: wire.RegisterRequest) -> None:
        self.service_id = request.service_id
        self._session = session
        self._request = request
        self._lease_s = request.lease.ToMilliseconds() / 1_000
        self._heartbeat = wire.ServiceHeartbeatRequest(service_id=request.service_id)
        self._sending = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    async def set_health(self, health: ServiceHealth, reason: str = "") -> None:
        """Report the instance's health, now and with every later heartbeat."""
        async with self._sending:
            if self._task is None or self._task.done():
                raise RejectedError(f"{self.service_id} is deregistered; register it again")
            self._heartbeat.health = MESSAGE_OF_HEALTH[ServiceHealth(health)]
            self._heartbeat.reason = reason[:REASON_MAX]
            await self._renew()

    async def close(self) -> None:
        """Deregister the instance."""
        await self._session.stop(self._task)

    async def _start(self) -> None:
        await self._register()
        self._task = self._session.start(self._keep(), self._deregister)

    async def _keep(self) -> None:
        outage = Outage(f"renew the lease of {self.service_id}")
        while True:
            await asyncio.sleep(self._lease_s / HEARTBEATS_PER_LEASE)
            try:
                async with self._sending:
                    await self._renew()
                outage.ended()
            except OperationError as error:
                outage.failed(error)

    async def _renew(self) -> None:
        with contextlib.suppress(MissingError):
            return await self._beat()
        return await self._register()

    async def _register(self) -> None:
        await self._session.call(lambda one: RegistryServiceStub(one).Register, self._request)
        await self._beat()  # A registration keeps the health that an earlier process reported.

    async def _beat(self) -> None:
        await self._session.call(
            lambda one: RegistryServiceStub(one).Heartbeat,
            self._heartbeat,
            within_s=self._lease_s / 2,
        )

    async def _deregister(self) -> None:
        request = wire.DeregisterRequest(service_id=self.service_id)
        async with self._sending:
            await self._session.call(lambda one: RegistryServiceStub(one).Deregister, request)

"""Tracks whether local services are up, from their connections and health status.

The channel to every service with assigned work is kept connected. A service is up while it is
connected, and down as soon as the connection breaks. The channel reconnects in the background with
bounded backoff, so a restarted service is used again without waiting for the next scan.

If a process serves `grpc.health.v1`, `NOT_SERVING` also means down: it is stopping or temporarily
unable to work. Its running calls may finish. An SDK source closes its streams itself after sending
what it has read, and counts as up until then. A health stream that ends is reopened, because its
last status may not stay true.

A server that sends GOAWAY may be stopping or only limiting the age of connections. The service is
marked down in both cases, so that its streams close cleanly and leave the old connection. A warning
is logged only if it does not accept a new connection immediately.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

import grpc
import grpc.aio
from google.protobuf.message import DecodeError
from grpc_health.v1 import health_pb2

from conveyor_registry.model import ServiceKind
from conveyor_sdk.wire import info_pb2
from conveyor_sidecar.core.events import Event, ServiceDown, ServiceUp
from conveyor_sidecar.routing.client_pool import ClientPool
from conveyor_sidecar.routing.routing_table import LocalService
from conveyor_sidecar.routing.services.service_connections import ServiceConnections, describe

logger = logging.getLogger(__name__)

_HEALTH_METHOD = "/grpc.health.v1.Health/Watch"
_HEALTH_AGAIN_S = 1.0
_SOURCE_ENDS_S = 30.0
"""How long a stopping source may take to close its streams."""

_NOT_SERVING = "it reports that it is not serving"
_BROKE = "its connection broke"

Post = Callable[[Event], None]


class ServiceWatch:
    """Posts `ServiceUp` and `ServiceDown` for the services that it watches.

    Args:
        pool: The channels to services.
        post: Receives the events.
        lines: The stream transport connections, opened when a service comes up.
        is_read: Returns whether a source has open streams.
        connect: Connects a static endpoint. It is the only permitted way to connect one.
        on_down: Called with the endpoint of a service that accepts no new work.
    """

    def __init__(
        self,
        pool: ClientPool,
        post: Post,
        lines: ServiceConnections,
        *,
        is_read: Callable[[str], bool] = lambda _: False,
        connect: Callable[[str], Awaitable[None]] | None = None,
        on_down: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._connect = connect
        self._pool = pool
        self._lines = lines
        self._post = post
        self._watched: dict[str, tuple[LocalService, asyncio.Task[None]]] = {}
        self._withdrawn: dict[str, LocalService] = {}
        self._up: set[str] = set()
        self._described: dict[str, info_pb2.ServiceDescription] = {}
        self._is_read = is_read
        self._on_down = on_down
        self._stopping: dict[str, tuple[LocalService, asyncio.TimerHandle]] = {}

    def update(self, services: Mapping[str, LocalService]) -> None:
        """Watch exactly these services, restarting the watch of any that changed."""
        for service_id, (known, _) in list(self._watched.items()):
            if services.get(service_id) != known:
                self._drop(service_id, "it was changed or removed in the routing table")
        for service_id, service in services.items():
            if service_id not in self._watched and self._withdrawn.get(service_id) != service:
                self._withdrawn.pop(service_id, None)
                task = asyncio.create_task(self._watch(service), name=f"watch {service_id}")
                self._watched[service_id] = (service, task)

    def withdraw(self, service_id: str, reason: str) -> None:
        """Treat a service as down until its entry in the routing table changes."""
        entry = self._watched.get(service_id)
        if entry is not None:
            self._withdrawn[service_id] = entry[0]
            self._drop(service_id, reason)

    def restore(self, service_id: str) -> None:
        """Watch a withdrawn service again because its process was replaced."""
        service = self._withdrawn.pop(service_id, None)
        if service is not None:
            task = asyncio.create_task(self._watch(service), name=f"watch {service_id}")
            self._watched[service_id] = (service, task)

    def stream_over(self, service_id: str) -> None:
        """Note that a source closed a stream. A stopping source is down after its last."""
        if service_id in self._stopping and not self._is_read(service_id):
            self._is_down(self._stopping[service_id][0], _NOT_SERVING)

    async def close(self) -> None:
        """Stop watching, without posting events."""
        for _, timer in self._stopping.values():
            timer.cancel()
        tasks = [task for _, task in self._watched.values()]
        self._watched.clear()
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    @property
    def up(self) -> frozenset[str]:
        """The IDs of the services that are up."""
        return frozenset(self._up)

    def _drop(self, service_id: str, reason: str) -> None:
        service, task = self._watched.pop(service_id)
        task.cancel()
        self._described.pop(service_id, None)
        self._report(service, reason)

    def _report(self, service: LocalService, reason: str) -> None:
        self._go_on(service.service_id)
        if service.service_id in self._up:
            self._up.discard(service.service_id)
            self._post(ServiceDown(service.service_id, reason))
            self._on_down(service.endpoint)

    def _let_finish(self, service: LocalService) -> None:
        """Give a stopping source time to close its streams, which `stream_over` reports."""
        if service.service_id not in self._stopping:
            loop = asyncio.get_running_loop()
            timer = loop.call_later(_SOURCE_ENDS_S, self._is_down, service, _NOT_SERVING)
            self._stopping[service.service_id] = service, timer

    def _go_on(self, service_id: str) -> None:
        _, timer = self._stopping.pop(service_id, (None, None))
        if timer is not None:
            timer.cancel()

    async def _watch(self, service: LocalService) -> None:
        connect = None if service.static is None else self._connect
        while True:
            if connect is not None:
                await connect(service.endpoint)
            channel = self._pool.channel(service.endpoint)
            state = channel.get_state(try_to_connect=True)
            if state is grpc.ChannelConnectivity.SHUTDOWN:
                # The pool closed this channel; get its replacement.
                await asyncio.sleep(0)
                continue
            if state is grpc.ChannelConnectivity.READY:
                await self._follow_connection(service, channel)
                continue
            self._is_down(service, _BROKE)
            if connect is None:
                await channel.wait_for_state_change(state)

    async def _follow_connection(self, service: LocalService, channel: grpc.aio.Channel) -> None:
        """Watch a connection until it breaks or the server sends GOAWAY."""
        endpoint = service.endpoint
        health = asyncio.create_task(self._follow_health(service, channel))
        try:
            await self._pool.interrupted(endpoint)
        finally:
            health.cancel()
            await asyncio.wait({health})
        if await self._pool.was_unused(endpoint):
            return
        was_up = service.service_id in self._up
        self._report(service, _BROKE)
        self._lines.doubt(endpoint)
        # For a static endpoint, `connect` logs a failure to reconnect.
        if service.static is None and not await self._pool.reconnects(endpoint) and was_up:
            _say_down(service, _BROKE)

    async def _follow_health(self, service: LocalService, channel: grpc.aio.Channel) -> None:
        """Follow the process's health status, or assume that it is up if it reports none."""
        await self._lines.open(service.endpoint)
        async with asyncio.TaskGroup() as tasks:
            is_called = service.kind in (ServiceKind.TRANSFORM, ServiceKind.SINK)
            if is_called and not await self._describe(service, channel):
                tasks.create_task(self._describe_again(service, channel))
            await self._hear_all_health(service, channel)

    async def _describe(self, service: LocalService, channel: grpc.aio.Channel) -> bool:
        """Store the process's description. Return False if it must be requested again."""
        found = await _description(service, channel)
        self._described[service.service_id] = found or info_pb2.ServiceDescription()
        return found is not None

    async def _describe_again(self, service: LocalService, channel: grpc.aio.Channel) -> None:
        """Retry a failed `Describe`. Records flow in the meantime, but tables wait."""
        logger.warning(
            "service %s at %s failed the Describe call; it receives no tables until that succeeds",
            service.name,
            service.endpoint,
        )
        await asyncio.sleep(_HEALTH_AGAIN_S)
        while not await self._describe(service, channel):  # noqa: ASYNC110 - polls a server
            await asyncio.sleep(_HEALTH_AGAIN_S)
        if service.service_id in self._up:
            self._post_up(service)

    async def _hear_all_health(self, service: LocalService, channel: grpc.aio.Channel) -> None:
        said = True
        while said:
            said = await self._hear_health(service, channel)
            if not said:
                self._is_up(service)
            await asyncio.sleep(_HEALTH_AGAIN_S)

    async def _hear_health(self, service: LocalService, channel: grpc.aio.Channel) -> bool:
        """Read one health stream to its end. Return False if it carried no status."""
        method: grpc.aio.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(
            _HEALTH_METHOD
        )
        call = method(b"")
        said = False
        try:
            while isinstance(data := await call.read(), bytes):
                status = health_pb2.HealthCheckResponse.FromString(data).status
                said = True
                if status == health_pb2.HealthCheckResponse.NOT_SERVING:
                    if self._is_read(service.service_id) and self._lines.line(service.endpoint):
                        self._let_finish(service)
                    else:
                        self._is_down(service, _NOT_SERVING)
                else:
                    self._is_up(service)
        except (grpc.aio.AioRpcError, DecodeError):
            pass
        finally:
            call.cancel()
        return said

    def _is_up(self, service: LocalService) -> None:
        self._go_on(service.service_id)
        if service.service_id in self._up:
            return
        self._up.add(service.service_id)
        about = {"service_endpoint": service.endpoint}
        logger.info("service %s at %s is up", service.name, service.endpoint, extra=about)
        self._post_up(service)

    def _post_up(self, service: LocalService) -> None:
        described = self._described.get(service.service_id) or info_pb2.ServiceDescription()
        self._post(
            ServiceUp(
                service.service_id,
                concurrency_max=service.concurrency_max,
                batch_records_max=service.batch_records_max,
                batch_bytes_max=service.batch_bytes_max,
                process=service.endpoint,
                transactional=service.transactional,
                commit_marks=service.transactional and described.commit_marks,
                accepts_tables=described.accepts_tables,
                needs_upstream=described.needs_upstream,
                takes_ticks=described.takes_ticks,
                advances_when_idle=described.takes_ticks and described.advances_when_idle,
                hears_early=service.hears_early,
            )
        )

    def _is_down(self, service: LocalService, reason: str) -> None:
        if service.service_id in self._up:
            _say_down(service, reason)
            self._report(service, reason)


async def _description(
    service: LocalService, channel: grpc.aio.Channel
) -> info_pb2.ServiceDescription | None:
    """Ask the connected process whether it supports commit marks and tables.

    The routing table cannot tell, because it may still describe an earlier process. A process that
    does not respond in time is asked again, or its tables would wait forever. A static endpoint
    is not, because it need not implement `Describe`. Without a description, a process is assumed to
    support neither; every transactional service understands the older marks.

    Returns:
        The description, or None if the call failed and may succeed later.
    """
    while True:
        try:
            described = await describe(channel)
        except grpc.aio.AioRpcError as error:
            if service.static or error.code() is grpc.StatusCode.UNIMPLEMENTED:
                return info_pb2.ServiceDescription()
            if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED:
                return None
            await asyncio.sleep(_HEALTH_AGAIN_S)
        else:
            # gRPC returns None for a response that it cannot parse.
            services = described.services if described else ()
            own = (one for one in services if one.name == service.name)
            return next(own, info_pb2.ServiceDescription())


def _say_down(service: LocalService, reason: str) -> None:
    about = {"service_endpoint": service.endpoint}
    logger.warning(
        "service %s at %s is down: %s", service.name, service.endpoint, reason, extra=about
    )

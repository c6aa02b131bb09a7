"""Watches services across router failures, and keeps a local list of them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from conveyor_grpc.convert.registered_services import registered_service
from conveyor_grpc.errors import ControlError
from conveyor_grpc.wire.registry_pb2 import WatchServicesRequest
from conveyor_grpc.wire.registry_pb2_grpc import RegistryServiceStub
from conveyor_operations.errors import OperationError, RejectedError
from conveyor_operations.registry.session import Outage, Session, failure
from conveyor_registry import RegisteredService
from conveyor_sdk.process.backoff import Backoff

SILENCE_S = 10.0
RETRY_MIN_S, RETRY_MAX_S = 0.05, 2.0


@dataclass(frozen=True, slots=True)
class ServiceChanges:
    """The difference between two revisions of the watched services.

    Attributes:
        revision: Pass this as `since` to resume after these changes.
        changed: The instances that are new or have changed.
        removed: The IDs of the instances that are gone or no longer match.
        reset: Whether `changed` is the complete list, which replaces all earlier ones.
    """

    revision: int
    changed: Sequence[RegisteredService]
    removed: Sequence[str]
    reset: bool


async def watch(session: Session, request: WatchServicesRequest) -> AsyncGenerator[ServiceChanges]:
    """Yield the first response and every later change, and keep the position in `request`."""
    outage, started = Outage(f"watch {request.name or 'the services'}"), False
    first_by_s, attempts = time.monotonic() + session.timeout_s, 0
    backoff = Backoff(RETRY_MIN_S, RETRY_MAX_S, jitter=0.5)
    while True:
        channel, attempts = session.channel(), attempts + 1
        stream = channel.stream_any(
            lambda one: RegistryServiceStub(one).WatchServices,
            request,
            silence_s=SILENCE_S,
            movable=True,
        )
        try:
            async with aclosing(stream):
                async for one in stream:
                    outage.ended()
                    backoff.reset()
                    request.since, request.cluster_id = one.revision, one.cluster_id
                    if set(one.router_addresses) & set(channel.endpoints):  # Not behind a proxy.
                        channel.learn(one.router_addresses)
                    if not started or one.reset or one.changed or one.removed:
                        started, changed = True, list(map(registered_service, one.changed))
                        yield ServiceChanges(one.revision, changed, list(one.removed), one.reset)
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if session.closed and task is not None and not task.cancelling():
                return  # gRPC reports a closed channel as a cancellation.
            raise
        except ControlError as cause:
            error = failure(cause)
            late = time.monotonic() > first_by_s and attempts >= len(channel.endpoints)
            if isinstance(error, RejectedError) or (late and not started):
                raise error from cause
            if started:
                outage.failed(error)
        await asyncio.sleep(backoff.delay())
        if session.closed:
            return


class Discovery:
    """A list of instances that a watch keeps current until its client is closed.

    Attributes:
        services: The instances, sorted by ID. Any thread may read this, and it makes no request.
            While the routers are unavailable, it is the last known list.
    """

    def __init__(self, session: Session, request: WatchServicesRequest) -> None:
        self.services: Sequence[RegisteredService] = ()
        self._session = session
        self._request = request

    async def _start(self) -> None:
        stream = watch(self._session, self._request)
        self._apply(await anext(stream))
        self._session.start(self._follow(stream), stream.aclose)

    async def _follow(self, stream: AsyncGenerator[ServiceChanges]) -> None:
        outage = Outage(f"update the instances of {self._request.name or 'all services'}")
        while not self._session.closed:
            try:
                async for changes in stream:
                    outage.ended()
                    self._apply(changes)
            except OperationError as error:
                outage.failed(error)
            await asyncio.sleep(RETRY_MAX_S)
            stream = watch(self._session, self._request)

    def _apply(self, changes: ServiceChanges) -> None:
        kept = () if changes.reset else self.services
        known = {one.service_id: one for one in (*kept, *changes.changed)}
        self.services = tuple(known[key] for key in sorted(known.keys() - set(changes.removed)))

"""The sidecar's session with the routers: registration, table watch and heartbeats.

All three loops retry forever, because the data plane keeps running without routers and must
reconnect when they return. A failure is logged when it starts and when it ends, not on every
attempt. `Assignments` decides how to react to the routers' messages.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import time
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence

from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.errors import ControlError, NotFoundError
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2
from conveyor_sdk.process.backoff import Backoff
from conveyor_sidecar.cluster_client.assignments import (
    Action,
    Assignments,
    Register,
    RestartProcess,
    Rewatch,
    SwapTable,
)
from conveyor_sidecar.cluster_client.drains import DrainWatch
from conveyor_sidecar.cluster_client.registration import Registrar, SidecarIdentity
from conveyor_sidecar.cluster_client.vitals import VitalsReporter
from conveyor_sidecar.discovery import FoundProcess
from conveyor_sidecar.errors import ClusterRollbackError

logger = logging.getLogger(__name__)

_RETRY_MIN_S, _RETRY_MAX_S = 0.2, 3.0
_REGISTRATION_PAUSE_S = 0.2
_WATCH_PAUSE_MAX_S = 2.0
"""The maximum delay before the first watch."""
_FORGOTTEN_MAX, _FORGOTTEN_S = 5, 60.0
_EXTRA_HEARTBEAT_S = (0.05, 0.25)
_HEARTBEAT_SPREAD = 0.75, 0.9
"""The time between the starts of two heartbeats, as a fraction of the interval."""
_FIRST_HEARTBEAT = 0.5, 1.0
"""The first heartbeat's delay as a fraction of the interval; lets a registration burst end."""
_PAUSE_MIN = 0.25
"""The minimum pause after a late response, as a fraction of the time between heartbeats."""


class ClusterSession:
    """Keeps this sidecar registered and its routing table current."""

    def __init__(
        self,
        client: SidecarClient,
        identity: SidecarIdentity,
        registrar: Registrar,
        *,
        heartbeat_interval_s: float,
        endpoint: Callable[[], Awaitable[str]],
        processes: Callable[[], Iterable[FoundProcess]],
        heartbeat: Callable[[int], wire.SidecarHeartbeatRequest],
        on_registered: Callable[[wire.RegisterSidecarResponse], None],
        on_revoked: Callable[[Iterable[wire.RevokedIdentity]], None] = lambda _: None,
        on_table: Callable[[table_pb2.SidecarTable], None],
        vitals: Callable[[], wire.Vitals] = wire.Vitals,
        held: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._client = client
        self._identity = identity
        self._registrar = registrar
        self._heartbeat_interval_s = heartbeat_interval_s
        self._endpoint = endpoint
        self._processes = processes
        self._heartbeat = heartbeat
        self._started_s = time.monotonic()
        self._on_registered = on_registered
        self._on_table = on_table
        self._on_revoked = on_revoked
        self._vitals = VitalsReporter(vitals)
        self.gone: frozenset[tuple[str, str]] = frozenset()
        """The (pipeline, stage or edge) pairs that have counters here but no longer exist."""
        self._wanted = asyncio.Event()
        self._registered = asyncio.Event()
        self._rewatch = asyncio.Event()
        self._counters_wanted = asyncio.Event()
        self._counters_awaited = asyncio.Event()
        self._drains = DrainWatch(held, self._heartbeat_now)
        self._registering = asyncio.Lock()
        self._leaving = False
        self._forget = False
        self._works = False
        self._forgotten_s: deque[float] = deque(maxlen=_FORGOTTEN_MAX)
        self._troubles: dict[str, str] = {}
        self.assignments = Assignments(identity.sidecar_id, identity.boot_id)
        self._confirmed_s: float | None = None
        self._answered_in_s = 0.0
        """The response time of the latest registration."""

    @property
    def table_age_s(self) -> float:
        """The seconds since a router last confirmed the table, or 0 without a table."""
        if self._confirmed_s is None:
            return 0.0
        return asyncio.get_running_loop().time() - self._confirmed_s

    @property
    def is_registered(self) -> bool:
        """Whether any registration of this process has been accepted."""
        return self._registered.is_set()

    @property
    def may_be_registered(self) -> bool:
        """Whether the routers may know this process, counting a registration in flight."""
        return self.is_registered or self._registering.locked()

    def register_soon(self) -> None:
        """Register again soon, because the local services have changed."""
        self._wanted.set()

    def heartbeat_soon(self) -> None:
        """Send a heartbeat soon, because the routers may be waiting for the counters."""
        self._counters_wanted.set()

    def _heartbeat_now(self) -> None:
        self._counters_wanted.set()
        self._counters_awaited.set()

    async def run(self) -> None:
        """Run the session until cancelled.

        Raises:
            ClusterRollbackError: The routers were rolled back or replaced; the process must
                restart.
        """
        set_back: Sequence[BaseException] = ()
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._register_loop(), name="register")
                group.create_task(self._watch_loop(), name="watch table")
                group.create_task(self._heartbeat_loop(), name="heartbeat")
                group.create_task(self._drains.run(), name="drains")
        except* ClusterRollbackError as errors:
            set_back = errors.exceptions
        if set_back:
            raise set_back[0]

    async def leave(self, timeout_s: float) -> None:
        """Send the final counters and deregister, within the timeout.

        If that fails, the lease expires instead. A registration in flight finishes first and no
        other follows, because it would register the sidecar again.
        """
        identity = self._identity
        self._leaving = True
        try:
            async with asyncio.timeout(timeout_s), self._registering:
                with contextlib.suppress(ControlError):
                    await self._client.heartbeat(self._next_heartbeat())
                await self._client.deregister_sidecar(identity.sidecar_id, identity.boot_id)
        except (ControlError, TimeoutError) as error:
            logger.warning("cannot deregister, so the lease will expire instead: %s", error)

    async def announce_drain(self, timeout_s: float) -> None:
        """Ask the routers to reassign this sidecar's work, within the timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._client.drain_sidecar(self._identity.sidecar_id, "the sidecar stops")
        except (ControlError, TimeoutError) as error:
            logger.warning("cannot announce the drain to the routers: %s", error)

    async def _register_loop(self) -> None:
        backoff = Backoff(_RETRY_MIN_S, _RETRY_MAX_S, jitter=0.5)
        while True:
            await self._wanted.wait()
            self._wanted.clear()
            try:
                endpoint = await self._endpoint()
                async with self._registering:
                    if self._leaving:
                        return
                    began_s = asyncio.get_running_loop().time()
                    response = await self._registrar.register(endpoint, self._processes())
            except (ControlError, OSError) as error:
                self._trouble("registration", error)
                self._wanted.set()
                await asyncio.sleep(backoff.delay())
                continue
            backoff.reset()
            self._well("registration")
            self.assignments.on_registered(response.revision, response.cluster_id)
            self._on_registered(response)
            self._answered_in_s = asyncio.get_running_loop().time() - began_s
            self._registered.set()
            await asyncio.sleep(_REGISTRATION_PAUSE_S)

    async def _watch_loop(self) -> None:
        await self._registered.wait()
        # A slow response means that many sidecars are registering. Let them finish before watching,
        # because each registration would change the tables.
        await asyncio.sleep(min(self._answered_in_s, _WATCH_PAUSE_MAX_S) * random.random())
        while True:
            self._rewatch.clear()
            known = 0 if self._forget else self.assignments.revision_applied
            self._forget = False
            watching = asyncio.create_task(self._watch(known))
            interrupted = asyncio.create_task(self._rewatch.wait())
            try:
                await asyncio.wait((watching, interrupted), return_when=asyncio.FIRST_COMPLETED)
                if watching.done():
                    watching.result()
            finally:
                for task in (watching, interrupted):
                    task.cancel()
                await asyncio.wait((watching, interrupted))

    async def _watch(self, revision_known: int) -> None:
        identity = self._identity
        stream = self._client.watch_table(identity.sidecar_id, identity.boot_id, revision_known)
        try:
            async for update in stream:
                self._perform(self.assignments.on_update(update))
                if update.registered and self.assignments.has_table:
                    self._confirmed_s = asyncio.get_running_loop().time()
        finally:
            await stream.aclose()

    async def _heartbeat_loop(self) -> None:
        await self._registered.wait()
        # The registration counts as a heartbeat. Jitter spreads out sidecars that registered
        # together.
        await self._pause(self._heartbeat_interval_s * random.uniform(*_FIRST_HEARTBEAT))
        loop = asyncio.get_running_loop()
        while not self._leaving:  # `leave` sends the last one.
            pause_s = self._heartbeat_interval_s * random.uniform(*_HEARTBEAT_SPREAD)
            began_s = loop.time()
            try:
                request = self._next_heartbeat()
                self._vitals.add_to(request)
                self._drains.on_heartbeat(request)
                response = await self._client.heartbeat(request)
            except NotFoundError as error:
                self._perform([Register(str(error))])
            except ControlError as error:
                self._trouble("heartbeat", error)
                pause_s *= random.random()
            else:
                self._well("heartbeat")
                self.gone = frozenset((one.pipeline, one.place) for one in response.gone)
                # A response to an unknown sidecar has no revocation list.
                if not any(one.HasField("re_register") for one in response.commands):
                    self._on_revoked(response.revoked)
                now_s = loop.time()
                self._vitals.asked(response.vitals_question, now_s - began_s)
                self._perform(self.assignments.on_heartbeat(response, now_s))
                # Subtract the response time: a new leader responds late and needs all heartbeats
                # soon.
                pause_s = max(pause_s - (now_s - began_s), pause_s * _PAUSE_MIN)
            await self._pause(pause_s)

    def _next_heartbeat(self) -> wire.SidecarHeartbeatRequest:
        request = self._heartbeat(self.assignments.revision_applied)
        request.uptime_ms = max(1, round((time.monotonic() - self._started_s) * 1000))
        return request

    async def _pause(self, seconds: float) -> None:
        """Wait until the next heartbeat is due or an early one is requested."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._counters_wanted.wait()
                # Jitter spreads early heartbeats across sidecars and limits their rate.
                async with asyncio.timeout(random.uniform(*_EXTRA_HEARTBEAT_S)):
                    await self._counters_awaited.wait()
        self._counters_wanted.clear()
        self._counters_awaited.clear()

    def _perform(self, actions: Iterable[Action]) -> None:
        for action in actions:
            match action:
                case SwapTable(table):
                    self._on_table(table)
                    self._drains.on_table(table)
                    # A sidecar that was idle and stays idle has nothing new to report.
                    if table.pipelines or self._works:
                        self.heartbeat_soon()
                    self._works = bool(table.pipelines)
                case Register(reason):
                    logger.info("registering again: %s", reason)
                    self._note_forgotten()
                    self._wanted.set()
                case Rewatch(reason, forget):
                    logger.info("restarting the table watch: %s", reason)
                    self._forget = self._forget or forget
                    self._rewatch.set()
                case RestartProcess(reason):
                    raise ClusterRollbackError(
                        f"the routers were rolled back or replaced: {reason}; restart this sidecar"
                    )

    def _note_forgotten(self) -> None:
        """Warn if the routers keep forgetting this sidecar, which suggests a duplicate ID."""
        now = asyncio.get_running_loop().time()
        self._forgotten_s.append(now)
        if len(self._forgotten_s) == _FORGOTTEN_MAX and now - self._forgotten_s[0] < _FORGOTTEN_S:
            self._forgotten_s.clear()
            logger.warning(
                "the routers forgot sidecar %s %d times within a minute: another process seems "
                "to use the same ID; give each sidecar its own SIDECAR_ID",
                self._identity.sidecar_id,
                _FORGOTTEN_MAX,
            )

    def _trouble(self, what: str, error: Exception) -> None:
        if what not in self._troubles:
            logger.warning("%s failed; retrying: %s", what, error)
        self._troubles[what] = str(error)

    def _well(self, what: str) -> None:
        if self._troubles.pop(what, None) is not None:
            logger.info("%s works again", what)

"""The standing conversation with the routers: register, watch the table, send heartbeats.

Three loops, none of which ever gives up, because the data plane goes on without routers and has
to be found again when they are back. Failures are logged when they begin and when they end, not
each time. What is to be done is decided by the one reducer (``Assignments``).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence

from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.errors import ControlError, NotFoundError
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2
from conveyor_sidecar.backoff import backoff_delays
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
"""Before the first watch, at most."""
_FORGOTTEN_MAX, _FORGOTTEN_S = 5, 60.0
_EXTRA_HEARTBEAT_S = (0.05, 0.25)
_HEARTBEAT_SPREAD = 0.75, 0.9
"""Of the interval: one heartbeat begins so long after the other."""
_FIRST_HEARTBEAT = 0.5, 1.0
"""Of the interval, after the registration: a burst of them ends before heartbeats begin."""
_PAUSE_MIN = 0.25
"""Of that time: routers that answer late are given so much peace at least."""


class ClusterSession:
    """Keeps this sidecar known to the routers and its table current."""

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
        self._on_registered = on_registered
        self._on_table = on_table
        self._on_revoked = on_revoked
        self._vitals = VitalsReporter(vitals)
        self.gone: frozenset[tuple[str, str]] = frozenset()
        """The (pipeline, stage or edge) that this sidecar counts and the cluster has no more."""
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
        """How long the routers took to answer the newest registration."""

    @property
    def table_age_s(self) -> float:
        """Seconds since a router last confirmed the table in force; 0 while there is none."""
        if self._confirmed_s is None:
            return 0.0
        return asyncio.get_running_loop().time() - self._confirmed_s

    @property
    def is_registered(self) -> bool:
        """Whether a registration was ever accepted in this life."""
        return self._registered.is_set()

    @property
    def may_be_registered(self) -> bool:
        """Whether the routers may know this life: one under way may have reached them."""
        return self.is_registered or self._registering.locked()

    def register_soon(self) -> None:
        """What runs beside the sidecar has changed: send the registration again."""
        self._wanted.set()

    def heartbeat_soon(self) -> None:
        """Something came to an end: let the routers have the counters without delay."""
        self._counters_wanted.set()

    def _heartbeat_now(self) -> None:
        self._counters_wanted.set()
        self._counters_awaited.set()

    async def run(self) -> None:
        """Talk to the routers until cancelled.

        Raises:
            ClusterRollbackError: This process cannot go on with them.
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
        """Say the last counters and deregister, if the routers answer in time.

        Otherwise the lease ends by itself. A registration that is under way ends first, and no
        other one follows: it would bring the sidecar back.
        """
        identity = self._identity
        self._leaving = True
        try:
            async with asyncio.timeout(timeout_s), self._registering:
                with contextlib.suppress(ControlError):
                    await self._client.heartbeat(self._heartbeat(self.assignments.revision_applied))
                await self._client.deregister_sidecar(identity.sidecar_id, identity.boot_id)
        except (ControlError, TimeoutError) as error:
            logger.warning("could not deregister, the lease will end by itself: %s", error)

    async def announce_drain(self, timeout_s: float) -> None:
        """Ask the routers to take the assignments away, if they answer in time."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._client.drain_sidecar(self._identity.sidecar_id, "the sidecar stops")
        except (ControlError, TimeoutError) as error:
            logger.warning("could not announce the drain: %s", error)

    async def _register_loop(self) -> None:
        delays = backoff_delays(_RETRY_MIN_S, _RETRY_MAX_S, jitter=0.5)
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
                await asyncio.sleep(next(delays))
                continue
            delays = backoff_delays(_RETRY_MIN_S, _RETRY_MAX_S, jitter=0.5)
            self._well("registration")
            self.assignments.on_registered(response.revision, response.cluster_id)
            self._on_registered(response)
            self._answered_in_s = asyncio.get_running_loop().time() - began_s
            self._registered.set()
            await asyncio.sleep(_REGISTRATION_PAUSE_S)

    async def _watch_loop(self) -> None:
        await self._registered.wait()
        # A late answer means that many register, and the routers are to know all of them before
        # they tell tables, which would change with each.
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
        # A registration says as much as a heartbeat; those who registered together begin apart.
        await self._pause(self._heartbeat_interval_s * random.uniform(*_FIRST_HEARTBEAT))
        loop = asyncio.get_running_loop()
        while not self._leaving:  # `leave` sends the last one
            pause_s = self._heartbeat_interval_s * random.uniform(*_HEARTBEAT_SPREAD)
            began_s = loop.time()
            try:
                request = self._heartbeat(self.assignments.revision_applied)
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
                # Who is not known is told nothing but to register.
                if not any(one.HasField("re_register") for one in response.commands):
                    self._on_revoked(response.revoked)
                now_s = loop.time()
                self._vitals.asked(response.vitals_question, now_s - began_s)
                self._perform(self.assignments.on_heartbeat(response, now_s))
                # A new leader answers late, and wants to hear of everybody soon.
                pause_s = max(pause_s - (now_s - began_s), pause_s * _PAUSE_MIN)
            await self._pause(pause_s)

    async def _pause(self, seconds: float) -> None:
        """Wait until the next heartbeat is due, or the counters are wanted earlier."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._counters_wanted.wait()
                # Not all sidecars of a cluster in the same moment, and not many in a row.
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
                    # Who has no work and had none tells nothing new by having its table.
                    if table.pipelines or self._works:
                        self.heartbeat_soon()
                    self._works = bool(table.pipelines)
                case Register(reason):
                    logger.info("registering again: %s", reason)
                    self._note_forgotten()
                    self._wanted.set()
                case Rewatch(reason, forget):
                    logger.info("watching the table anew: %s", reason)
                    self._forget = self._forget or forget
                    self._rewatch.set()
                case RestartProcess(reason):
                    raise ClusterRollbackError(
                        f"these are not the routers of before: {reason}; restart it"
                    )

    def _note_forgotten(self) -> None:
        """Being forgotten over and over means that somebody else registers under our id."""
        now = asyncio.get_running_loop().time()
        self._forgotten_s.append(now)
        if len(self._forgotten_s) == _FORGOTTEN_MAX and now - self._forgotten_s[0] < _FORGOTTEN_S:
            self._forgotten_s.clear()
            logger.warning(
                "the routers forgot sidecar %s %d times within a minute: another process seems to "
                "use the same id; give each sidecar its own SIDECAR_ID",
                self._identity.sidecar_id,
                _FORGOTTEN_MAX,
            )

    def _trouble(self, what: str, error: Exception) -> None:
        if what not in self._troubles:
            logger.warning("%s fails and is repeated: %s", what, error)
        self._troubles[what] = str(error)

    def _well(self, what: str) -> None:
        if self._troubles.pop(what, None) is not None:
            logger.info("%s works again", what)

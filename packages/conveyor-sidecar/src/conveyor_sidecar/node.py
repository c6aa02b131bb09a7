"""Assembles a sidecar's components and runs its lifecycle.

The sidecar binds its port, scans for services, registers, receives its routing table, and then
routes records and sends heartbeats until it drains and deregisters. It tolerates router outages of
any length: records keep flowing, position commits wait, and the sidecar retries.

The engine is created at the first registration, because the response carries the cluster's buffer
limits. Until then the data plane rejects lanes as not ready. On SIGTERM producers get no more
credit, sources stop, started work finishes and positions are committed, all within a timeout
(`drain.py`). The routers start replacement instances immediately and remove the local ones after
the drain.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import TYPE_CHECKING, Any

from conveyor_config import LiveSettings, SidecarSettings
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import CheckpointClient, SidecarClient
from conveyor_grpc.clients.shadows import ShadowsClient
from conveyor_grpc.errors import ListenError
from conveyor_grpc.health_port import health_port
from conveyor_grpc.settings_service import SERVICE as SETTINGS_SERVICE
from conveyor_grpc.settings_service import SettingsServicer
from conveyor_grpc.vitals import own_vitals, setting_texts
from conveyor_grpc.wire import sidecar_pb2, table_pb2
from conveyor_grpc.wire.accounts_pb2_grpc import add_AccountsServicer_to_server
from conveyor_grpc.wire.connector_checks_pb2_grpc import add_ConnectorChecksServicer_to_server
from conveyor_grpc.wire.settings_pb2_grpc import add_SettingsServicer_to_server
from conveyor_grpc.wire.shadows_pb2_grpc import add_ShadowsServicer_to_server
from conveyor_grpc.wire.stage_logs_pb2_grpc import add_StageLogsServicer_to_server
from conveyor_grpc.wire.taps_pb2_grpc import add_TapsServicer_to_server
from conveyor_registry.model.load_balancing import labels_for
from conveyor_sdk.carrier import StreamLimits
from conveyor_sdk.log_lines import dropped_lines
from conveyor_sdk.process.local_token import TokenError, read_local_token, token_for
from conveyor_sdk.wire.state_pb2_grpc import add_StageStateServicer_to_server
from conveyor_sidecar.account_service import SERVICE as ACCOUNTS_SERVICE
from conveyor_sidecar.account_service import AccountsServicer
from conveyor_sidecar.addresses import OwnAddresses
from conveyor_sidecar.cluster_client import (
    PositionCommitter,
    QuarantineReporter,
    Registrar,
    SidecarIdentity,
    heartbeat_request,
)
from conveyor_sidecar.cluster_client.registration import engine_options, local_services
from conveyor_sidecar.cluster_client.session import ClusterSession
from conveyor_sidecar.cluster_client.share_leases import ShareLeases
from conveyor_sidecar.cluster_client.vitals import TOLD_SETTINGS
from conveyor_sidecar.connector_host import SERVICE as CHECKS_SERVICE
from conveyor_sidecar.connector_host import ConnectorHostLink
from conveyor_sidecar.core import effects, events
from conveyor_sidecar.core.account.statistics import EngineStatistics
from conveyor_sidecar.core.engine import Engine
from conveyor_sidecar.cpu_demand import CpuDemand
from conveyor_sidecar.data_plane.ingress import INGRESS_SERVICE, Ingress, add_ingress
from conveyor_sidecar.data_plane.server import DataPlane
from conveyor_sidecar.dead_letters.dead_letters import DeadLetters
from conveyor_sidecar.discovery import FoundProcess, LocalProcesses, PortScanner, identify
from conveyor_sidecar.discovery.socket_changes import watch_sockets
from conveyor_sidecar.drain import end_what_was_begun, end_with_others
from conveyor_sidecar.effect_table import effect_table
from conveyor_sidecar.errors import BindError, LocalTokenError, SidecarError
from conveyor_sidecar.identity import DataDirectory, configured_id, new_boot_id
from conveyor_sidecar.logs.followers import LogFollowers
from conveyor_sidecar.logs.stage_logs import SERVICE as LOGS_SERVICE
from conveyor_sidecar.logs.stage_logs import StageLogs
from conveyor_sidecar.metrics import EngineCollector, metrics_text, serve_status_pages
from conveyor_sidecar.owned_tasks import OwnedTasks
from conveyor_sidecar.pump import Pump
from conveyor_sidecar.record_taps import SERVICE as TAPS_SERVICE
from conveyor_sidecar.record_taps import RecordTaps
from conveyor_sidecar.record_traces import RecordTraces
from conveyor_sidecar.routing import ClientPool, LocalRouter, RemoteRouter, RoutingTable, translate
from conveyor_sidecar.routing.stream_dialer import in_the_clear
from conveyor_sidecar.shadows.directory import Directory
from conveyor_sidecar.shadows.service import SERVICE as SHADOWS_SERVICE
from conveyor_sidecar.shadows.service import Shadows
from conveyor_sidecar.spool import Spool
from conveyor_sidecar.stage_states import SERVICE as STATES_SERVICE
from conveyor_sidecar.stage_states import StageStates
from conveyor_sidecar.tracing import table_span
from conveyor_sidecar.worker import ALONE, Worker

if TYPE_CHECKING:  # A plaintext sidecar does not need to import cryptography.
    from conveyor_sidecar.routing.peers.security import PeerSecurity

logger = logging.getLogger(__name__)

_LAST_CALLS_S = 2.0
_STOP_GRACE_S = 1.0
_LAST_PART = 0.7
"""The fraction of the drain timeout after which no new call starts."""
_FIRST_PART = 0.5
"""The fraction of the drain timeout for which the workers wait for each other."""
_CONFLICT_HEARTBEATS = 3


class SidecarNode:
    """One sidecar process. Call `run` to start it.

    Args:
        settings: Validated settings, including the check of the bind addresses.
        directory: The open data directory, whose lock guarantees a unique identity.
        live: The same settings, if they can change at run time.
        worker: Which worker this process is, if the sidecar has several.
        further_metrics: Returns the metrics of the other workers, by worker number.
        sources_ended: Called during shutdown once all records that this worker read are
            acknowledged. Returns when the other workers have reached the same point, because
            workers may process each other's records.
    """

    def __init__(
        self,
        settings: SidecarSettings,
        directory: DataDirectory,
        *,
        live: LiveSettings[SidecarSettings] | None = None,
        worker: Worker = ALONE,
        further_metrics: Callable[[], Awaitable[Mapping[int, bytes]]] | None = None,
        sources_ended: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._settings = settings
        self._live = live or LiveSettings(settings)
        self._directory = directory
        self._identity = SidecarIdentity(
            sidecar_id=directory.sidecar_id(configured_id(settings)),
            boot_id=str(new_boot_id()),
            pod_name=settings.pod_name,
            namespace=settings.namespace,
            version=version("conveyor-sidecar"),
            labels=labels_for(settings.zone, settings.weight),
            worker=worker,
        )
        self._further_metrics = further_metrics
        self._sources_ended = sources_ended
        self._table = RoutingTable()
        self._demand = CpuDemand()
        self._taps = RecordTaps()
        self._engine: Engine | None = None
        self._pump: Pump | None = None
        self._fatal: BaseException | None = None
        self._over = asyncio.Event()
        self._drained = asyncio.Event()
        self._tasks = OwnedTasks()
        self._draining = False
        self._records_max = 1
        self._addresses = OwnAddresses(settings)
        self._security: PeerSecurity | None = None
        self._token = _local_token(settings)
        self.proved = asyncio.Event()
        """Set once all workers have their certificates, or need none."""
        self.port = 0
        self.metrics_port: int | None = None
        self._health_port: int | None = None

    async def run(
        self, stopping: asyncio.Event, on_started: Callable[[], None] = lambda: None
    ) -> None:
        """Run until `stopping` is set, then drain and deregister.

        Args:
            stopping: Set this to shut the sidecar down.
            on_started: Called once the ports are bound.

        Raises:
            SidecarError: The sidecar could not start, or stopped because of a fatal error.
        """
        async with AsyncExitStack() as stack:
            self._security = await self._prove(stopping)
            if stopping.is_set():
                return
            self.proved.set()
            security = self._security
            channel = LeaderChannel(
                self._settings.cluster_endpoint,
                security=None if security is None else security.routers,
            )
            stack.push_async_callback(channel.close)
            settling = asyncio.create_task(self._addresses.settle(SidecarClient(channel)))
            stack.push_async_callback(_end, [settling])
            await self._wait(stopping, [settling])
            if not settling.done():
                return
            settling.result()
            if security is not None:
                security.on_network = self._addresses.on_network
            await self._assemble(stack, channel)
            logger.info(
                "sidecar %s listens on %s, port %d, and scans ports %d to %d for services",
                self._identity.sidecar_id,
                " and ".join(self._addresses.hosts),
                self.port,
                self._settings.discovery_start_port,
                self._settings.discovery_end_port,
            )
            on_started()
            tasks = [
                *self._start_discovery(),
                asyncio.create_task(self._session.run(), name="cluster session"),
                asyncio.create_task(self._shares.run(), name="rate limits"),
            ]
            if security is not None:
                anew = self._find_identity if self._identity.worker.number == 1 else None
                renewing = security.keep_new(channel, anew)
                tasks.append(asyncio.create_task(renewing, name="certificate"))
                if self._identity.worker.number == 1 and not self._settings.security.certificate:
                    tasks.append(
                        asyncio.create_task(self._rejoin(security, channel), name="rejoin")
                    )
            stack.push_async_callback(_end, tasks)
            stack.callback(self._stop_pump)
            await self._wait(stopping, tasks)
            if self._fatal is None:
                await self._leave()
            for task in tasks:
                if task.done() and not task.cancelled() and task.exception() is not None:
                    self._fatal = self._fatal or task.exception()
        if self._fatal is not None:
            ours = isinstance(self._fatal, SidecarError)  # Other errors need their type name.
            reason = str(self._fatal) if ours else repr(self._fatal)
            raise SidecarError(
                f"the sidecar stopped after a fatal error: {reason}"
            ) from self._fatal

    def _start_discovery(self) -> list[asyncio.Task[None]]:
        """Start scanning for services, and configuring a connector host if there can be one."""
        processes, sockets = self._local_processes, self._settings.discovery.sockets
        tasks = [asyncio.create_task(processes.watch(), name="discovery")]
        if sockets is not None and self._identity.worker.number == 1:
            tasks += [
                asyncio.create_task(watch_sockets(sockets, processes.scan_soon), name="sockets"),
                asyncio.create_task(self._host.run(), name="connector host"),
            ]
        return tasks

    async def _prove(self, stopping: asyncio.Event) -> PeerSecurity | None:
        """Obtain this sidecar's certificate, if it is configured to have one."""
        if not (self._settings.wants_certificate or self._directory.identity.is_dir()):
            return None
        finding = asyncio.create_task(self._find_identity())
        await self._wait(stopping, [finding])
        if not finding.done():
            await _end([finding])
            return None
        security = finding.result()
        self._addresses.secured = security is not None
        return security

    async def _rejoin(self, security: PeerSecurity, channel: LeaderChannel) -> None:
        """Replace the certificates whenever the routers reject them and a new token allows it."""
        from conveyor_sidecar.rejoin import Rejoin  # noqa: PLC0415 - cryptography

        await Rejoin(self._settings, security.credentials, channel, self._worker_identities()).run()

    def _worker_identities(self) -> dict[int, Path]:
        others = self._identity.worker.others
        return {number: self._directory.worker(number).identity for number in others}

    async def _find_identity(self) -> PeerSecurity | None:
        """Ensure that this process and the other workers have valid certificates."""
        from conveyor_sidecar.own_identity import own_identity  # noqa: PLC0415 - cryptography

        others = self._worker_identities()
        return await own_identity(
            self._settings, self._directory.identity, self._identity.sidecar_id, others
        )

    async def _assemble(self, stack: AsyncExitStack, channel: LeaderChannel) -> None:
        """Create the components and bind the ports; startup errors surface here."""
        settings, sidecar_id = self._settings, self._identity.sidecar_id
        limits, security = settings.data_plane, self._security
        streams = StreamLimits(limits.max_message_size) if limits.stream_carrier else None
        self._services, self._peers = self._open_pools(stack)
        self._join_cluster(stack, channel)
        self._letters = DeadLetters(
            self._directory.dead_letters,
            self._table,
            self._post,
            peers=self._peers,
            release=self._quarantine.release,
            on_redrive=self._session.heartbeat_soon,
            sidecar_id=sidecar_id,
        )
        stack.push_async_callback(self._letters.close)
        self._spool = Spool(self._directory.spill, self._post, self._on_fatal)
        stack.push_async_callback(self._spool.close)
        self._local = LocalRouter(
            self._services,
            self._table,
            self._post,
            sidecar_id=sidecar_id,
            on_withdrawn=self._on_withdrawn,
            demand=self._demand,
            streams=streams,
            secrets_dir=settings.secrets_dir,
        )
        stack.push_async_callback(self._local.close)
        self._collect_logs(stack)
        self._open_shadows(stack, channel)
        self._remote = RemoteRouter(
            self._peers,
            self._post,
            streams=streams,
            secure=in_the_clear if security is None else security.streams,
        )
        stack.push_async_callback(self._remote.close)
        self._data_plane = DataPlane(
            self._post,
            self._addresses.listen_address,
            further_hosts=self._addresses.hosts[1:],
            message_bytes_max=limits.max_message_size,
            streams_max=limits.connections_max,
            streams=streams,
            security=security if self._addresses.on_network else None,
            token=self._token,
        )
        await self._letters.open(self._data_plane)
        self._add_services(self._data_plane)
        self.port = self._addresses.port = await self._data_plane.start()
        stack.push_async_callback(self._data_plane.stop, _STOP_GRACE_S)
        stack.push_async_callback(self._tasks.close)
        if settings.metrics_port is not None:
            await self._serve_metrics(stack, settings.metrics_port)
        if settings.health_port is not None:
            await self._answer_probes(stack, settings.health_port)
        self._local_processes = self._look_around()
        self._live.on_change(self._on_settings)

    def _open_shadows(self, stack: AsyncExitStack, channel: LeaderChannel) -> None:
        directory = Directory(ShadowsClient(channel).find)
        sidecar_id, pools = self._identity.sidecar_id, self._open_pools(stack)
        self._shadows = Shadows(
            sidecar_id, self._local, directory, pools, lambda: self._demand.high
        )
        stack.push_async_callback(self._shadows.close)

    def _collect_logs(self, stack: AsyncExitStack) -> None:
        """Collect each stage's log lines from its service, its failed calls and this process."""
        self._logs = StageLogs(self._identity.sidecar_id)
        stack.enter_context(self._logs.collecting())
        self._local.calls.errors.on_failure = self._logs.add_failure
        self._log_followers = LogFollowers(
            lambda: self._local_processes.processes, self._logs.add_service_line, self._token
        )
        stack.push_async_callback(self._log_followers.close)

    def _add_services(self, server: DataPlane) -> None:
        """Register the gRPC services for push clients and operators."""
        self._ingress = Ingress(
            self._local.pushed,
            self._session.register_soon,
            streams_max=self._settings.data_plane.connections_max,
        )
        server.add(INGRESS_SERVICE, self._ingress, add_ingress)
        traces = RecordTraces(lambda: self._engine, self._letters.store)
        accounts = AccountsServicer(lambda: self._heartbeat(revision_applied=0), traces)
        server.add(ACCOUNTS_SERVICE, accounts, add_AccountsServicer_to_server)
        server.add(TAPS_SERVICE, self._taps, add_TapsServicer_to_server)
        server.add(SHADOWS_SERVICE, self._shadows, add_ShadowsServicer_to_server)
        server.add(LOGS_SERVICE, self._logs, add_StageLogsServicer_to_server)
        states = StageStates(lambda: self._local_processes.processes, self._token)
        server.add(STATES_SERVICE, states, add_StageStateServicer_to_server)
        self._host = ConnectorHostLink(
            lambda: self._local_processes.processes,
            self._local.secrets.value,
            namespace=self._settings.namespace,
            token=self._token,
        )
        server.add(CHECKS_SERVICE, self._host, add_ConnectorChecksServicer_to_server)
        live = SettingsServicer(self._live)
        server.add(SETTINGS_SERVICE, live, add_SettingsServicer_to_server)

    def _open_pools(self, stack: AsyncExitStack) -> tuple[ClientPool, ClientPool]:
        """Create the connection pools for local services and for peers."""
        limits, security = self._settings.data_plane, self._security
        # No keepalive: third-party servers may disconnect clients that ping, and the death of a
        # local process is detected without it.
        services = ClientPool(
            message_bytes_max=limits.max_message_size,
            keepalive_ms=None,
            http2_client=limits.http2_client,
            token=partial(token_for, token=self._token),
            pinned_only=True,
        )
        stack.push_async_callback(services.close)
        peers = ClientPool(
            message_bytes_max=limits.max_message_size,
            http2_client=limits.http2_client,
            security=in_the_clear if security is None else security.calls,
            token=self._token_for_peer,
        )
        stack.push_async_callback(peers.close)
        return services, peers

    def _token_for_peer(self, endpoint: str) -> str:
        """Return the local token for a plaintext peer on this machine, which requires it."""
        secured = self._security is not None and self._security.calls(endpoint) is not None
        return "" if secured else token_for(endpoint, self._token)

    def _join_cluster(self, stack: AsyncExitStack, channel: LeaderChannel) -> None:
        """Create the router clients and the session that uses them."""
        settings = self._settings
        client, sidecar_id = SidecarClient(channel), self._identity.sidecar_id
        self._committer = PositionCommitter(
            CheckpointClient(channel), self._table, self._post, sidecar_id=sidecar_id
        )
        stack.push_async_callback(self._committer.close)
        self._quarantine = QuarantineReporter(client)
        stack.push_async_callback(self._quarantine.close)
        self._shares = ShareLeases(
            channel,
            self._identity,
            lambda now_ms: () if self._engine is None else self._engine.limits.usages(now_ms),
            self._post,
        )
        self._registrar = Registrar(client, self._identity)
        self._session = ClusterSession(
            client,
            self._identity,
            self._registrar,
            heartbeat_interval_s=settings.heartbeat_interval_secs,
            endpoint=self._addresses.advertised,
            processes=lambda: (
                *self._local_processes.processes,
                *self._local.pushed.processes(
                    self._addresses.local, self._local_processes.processes
                ),
            ),
            heartbeat=self._heartbeat,
            on_registered=self._on_registered,
            on_revoked=self._on_revoked,
            on_table=self._on_table,
            vitals=self._vitals,
            held=lambda: () if self._engine is None else self._engine.pipelines_held(),
        )

    def _vitals(self) -> sidecar_pb2.Vitals:
        """Report on the disk, the certificate and the settings. Thread-safe."""
        credentials = None if self._security is None else self._security.credentials
        settings = setting_texts(self._live.present, TOLD_SETTINGS)
        return own_vitals(self._directory.path, credentials, settings)

    def _on_revoked(self, identities: Iterable[sidecar_pb2.RevokedIdentity]) -> None:
        """Reject the certificates issued to these identities before their revocation."""
        if self._security is not None:
            self._security.credentials.revoke(
                {one.identity: one.issued_before.ToMilliseconds() / 1000 for one in identities}
            )

    async def _serve_metrics(self, stack: AsyncExitStack, port: int) -> None:
        pages, self.metrics_port = await serve_status_pages(
            self._collector(),
            lambda: self.is_ready,
            self._addresses.hosts,
            port,
            self._further_metrics,
        )
        stack.push_async_callback(pages.stop)

    async def _answer_probes(self, stack: AsyncExitStack, port: int) -> None:
        probes = health_port(
            self._addresses.hosts, port, lambda: self.is_ready, setting="CONVEYOR_HEALTH_PORT"
        )
        try:
            self._health_port = await stack.enter_async_context(probes)
        except ListenError as error:
            raise BindError(str(error)) from error

    def _collector(self) -> EngineCollector:
        return EngineCollector(self._statistics, self._shell_statistics, lambda: self._session.gone)

    def metrics(self) -> bytes:
        """Return this process's metrics, which are empty until its ports are bound."""
        return metrics_text(self._collector()) if self.port else b"\n"

    @property
    def is_ready(self) -> bool:
        """Whether the sidecar has a routing table and is not draining."""
        return not self._draining and self._session.assignments.has_table

    async def _wait(self, stopping: asyncio.Event, tasks: Sequence[asyncio.Task[Any]]) -> None:
        """Wait for a stop request, a fatal error, or the end of one of the tasks."""
        waiting = [asyncio.create_task(event.wait()) for event in (stopping, self._over)]
        await asyncio.wait([*waiting, *tasks], return_when=asyncio.FIRST_COMPLETED)
        await _end(waiting)

    async def _leave(self) -> None:
        """Drain within the timeout, then deregister."""
        self._draining = True
        self._host.on_table(None)
        self._ingress.leave()
        await self._data_plane.set_serving(False)
        if not self._session.may_be_registered:
            return
        await self._session.announce_drain(_LAST_CALLS_S)
        if self._pump is not None and self._engine is not None:
            bound_s = self._live.present.data_plane.drain_timeout_ms / 1000
            if self._sources_ended is not None:
                began_s = asyncio.get_running_loop().time()
                self._pump.post(events.StopReading())
                await end_with_others(self._engine, self._sources_ended, bound_s * _FIRST_PART)
                bound_s -= asyncio.get_running_loop().time() - began_s
            self._pump.post(events.Drain())
            last = asyncio.get_running_loop().call_later(
                bound_s * _LAST_PART, self._pump.post, events.Drain(at_once=True)
            )
            await end_what_was_begun(self._engine, self._drained, self._service_ids, bound_s)
            last.cancel()
        self._stop_pump()
        await self._session.leave(_LAST_CALLS_S)

    def _look_around(self) -> LocalProcesses:
        """Set up service discovery on the configured ports, excluding the sidecar's own."""
        settings = self._settings
        scanner = self._scanner = PortScanner(
            settings.discovery_start_port,
            settings.discovery_end_port,
            skip_ports={one for one in (self.port, self.metrics_port, self._health_port) if one},
            probe_deadline_ms=settings.discovery.probe_timeout_ms,
            unresponsive_after_ms=settings.discovery.unresponsive_after_ms,
            identify=partial(identify, ingress=self._addresses.local, token=self._token),
            sockets=settings.discovery.sockets,
        )
        return LocalProcesses(
            scanner,
            interval_s=settings.discovery.interval_ms / 1000,
            changed=self._on_surroundings,
            after_round=self._after_scan,
            in_use=self._in_use,
            answers=self._answers,
            ending_max_s=settings.data_plane.drain_timeout_ms / 1000,
        )

    def _on_settings(self, settings: SidecarSettings) -> None:
        """Apply changed settings to the components."""
        limits, discovery = settings.data_plane, settings.discovery
        self._data_plane.allow(limits.connections_max)
        self._ingress.streams_max = limits.connections_max
        self._scanner.probe_deadline_ms = discovery.probe_timeout_ms
        self._scanner.unresponsive_after_ms = discovery.unresponsive_after_ms
        self._local_processes.interval_s = discovery.interval_ms / 1000
        self._local_processes.ending_max_s = limits.drain_timeout_ms / 1000
        self._post(events.BoundsChanged(limits.retained_bytes_max))

    def _service_ids(self) -> Iterable[str]:
        return self._table.routes.services

    def _in_use(self, process: FoundProcess) -> bool:
        """Return whether a process has calls in flight or outputs still retained here."""
        engine, sidecar_id = self._engine, self._identity.sidecar_id
        return engine is not None and any(
            engine.service_in_use(service.service_id)
            for service in local_services(sidecar_id, process)
        )

    def _answers(self, process: FoundProcess) -> int:
        """Return how many calls a process has responded to."""
        engine, sidecar_id = self._engine, self._identity.sidecar_id
        if engine is None:
            return 0
        services = local_services(sidecar_id, process)
        return sum(engine.answers_of(service.service_id) for service in services)

    def _on_surroundings(self, others: tuple[FoundProcess, ...]) -> None:
        """Re-register after processes appeared or exited, and restore withdrawn services."""
        sidecar_id = self._identity.sidecar_id
        self._restore(s.service_id for one in others for s in local_services(sidecar_id, one))
        self._session.register_soon()

    def _restore(self, service_ids: Iterable[str]) -> None:
        """Restore any of these services that were withdrawn."""
        for service_id in service_ids:
            if self._registrar.restore(service_id):
                self._local.restore(service_id)
                self._session.register_soon()

    async def _after_scan(self) -> None:
        """Close unused connections, and retry registrations that conflicted."""
        self._host.refresh()
        await self._local.look_again()
        await self._services.retain(self._table.routes.service_endpoints)
        await self._peers.retain(self._table.routes.peer_endpoints)
        await self._shadows.close_unused()
        self._local.found(self._local_processes.processes)
        self._restore(self._registrar.second_chances)
        timeout_s = _CONFLICT_HEARTBEATS * self._settings.heartbeat_interval_secs
        if self._local.pushed.forget_unwanted(self._ingress.connected):
            self._session.register_soon()
        lacking = self._registrar.conflicts or self._registrar.is_incomplete
        if lacking and self._registrar.age_s > timeout_s:
            self._session.register_soon()  # The conflict may have been resolved.

    def _on_registered(self, response: sidecar_pb2.RegisterSidecarResponse) -> None:
        """Create the engine on the first registration, using the cluster's limits."""
        if self._engine is not None:
            return
        self._addresses.compare(response.member_addresses)
        options = engine_options(self._live.present, self._identity, response)
        self._records_max = options.records_max
        self._engine = Engine(options, random.Random())
        self._pump = Pump(
            self._engine,
            links=(self._remote, self._data_plane),
            perform=effect_table(
                self._local,
                self._remote,
                self._letters,
                self._committer,
                self._spool,
                taps=self._taps,
                quarantine=self._quarantine,
                completed=self._on_partition_completed,
                released=lambda _: self._session.heartbeat_soon(),
                renew_shares=lambda _: self._shares.renew_now(),
                drained=lambda _: self._drained.set(),
            ),
            on_fatal=self._on_fatal,
            demand=self._demand,
        )
        self._data_plane.open()

    def _on_table(self, table: table_pb2.SidecarTable) -> None:
        """Apply a routing table atomically."""
        with table_span(table.revision):
            new = translate(table, self._table.routes)
            self._table.swap(new)
            self._local.update(new.services)
            self._logs.on_routes(new)
            self._shadows.on_routes(new)
            self._log_followers.follow(new.service_endpoints)
            self._post(events.TableChanged(new.table))
        if not self._draining:
            self._host.on_table(table)
            self._tasks.start(self._data_plane.set_serving(True), "serving")
        logger.info(
            "applied routing table revision %d: %s",
            table.revision,
            ", ".join(new.table.pipelines) or "no pipelines",
        )

    def _stop_pump(self) -> None:
        """Stop the pump, so that events arriving during shutdown start no new work."""
        if self._pump is not None:
            self._pump.stop()

    def _post(self, event: events.Event) -> None:
        if self._pump is not None:
            self._pump.post(event)

    def _on_withdrawn(self, service_id: str, reason: str) -> None:
        self._registrar.withdraw(service_id, reason)
        self._session.register_soon()

    def _on_partition_completed(self, effect: effects.PartitionCompleted) -> None:
        logger.info(
            "partition %s is finished and all its records are acknowledged",
            "/".join(effect.partition),
        )
        self._session.heartbeat_soon()

    def _on_fatal(self, error: BaseException) -> None:
        self._fatal = error
        self._over.set()

    def _statistics(self) -> EngineStatistics | None:
        now_ms = int(asyncio.get_running_loop().time() * 1000)
        return (
            None
            if self._engine is None
            else self._shadows.add_reports(self._engine.statistics(now_ms))
        )

    def _shell_statistics(self) -> dict[str, float]:
        """Return the values counted outside the engine, by metric name."""
        pump = self._pump
        return {
            "ready": float(self.is_ready),
            "table_age_seconds": self._session.table_age_s,
            "registered": float(self._session.is_registered),
            "registrations_total": self._registrar.registrations_total,
            "log_lines_dropped_total": dropped_lines(),
            "conflicting_services": len(self._registrar.conflicts),
            "processes_found": len(self._local_processes.processes),
            **self._remote.statistics(),
            **self._data_plane.statistics(),
            **self._local.statistics(),
            "push_streams": self._ingress.streams,
            "events_total": pump.events_total if pump else 0,
            "effects_total": pump.effects_total if pump else 0,
            "positions_committed_total": self._committer.committed_total,
            "position_commits_failed_total": self._committer.failed_total,
            **self._letters.statistics(),
        }

    def _heartbeat(self, revision_applied: int) -> sidecar_pb2.SidecarHeartbeatRequest:
        return heartbeat_request(
            self._identity,
            revision_applied=revision_applied,
            statistics=self._statistics(),
            records_max=self._records_max,
            dead_letters=self._letters.held(),
            last_errors=self._local.calls.errors.told()
            | self._letters.writer.problems
            | self._local.problems,
            table_age_s=self._session.table_age_s,
        )


def _local_token(settings: SidecarSettings) -> str:
    """Return the token shared with local processes, or an empty string if unset.

    Raises:
        LocalTokenError: The setting does not yield a valid token.
    """
    given = settings.local_token
    try:
        return read_local_token(None if given is None else given.get_secret_value())
    except TokenError as error:
        raise LocalTokenError(str(error)) from None


async def _end(tasks: list[asyncio.Task[Any]]) -> None:
    """Cancel the tasks and wait for them to finish."""
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)

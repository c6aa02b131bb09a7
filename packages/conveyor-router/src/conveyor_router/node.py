"""Assembles, starts and stops one router: Raft, the gRPC services and the leader's duties.

The router binds its ports first, because a port in use is the most likely mistake and nothing has
been changed yet. It then opens the disk, starts Raft, and starts the tasks that follow Raft. On
shutdown it first withdraws readiness and closes streams, so that sidecars move to another router,
then finishes calls and stops Raft.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from conveyor_config import ConfigError, LiveSettings, RouterSettings
from conveyor_config.binds import is_wildcard
from conveyor_control.backups.cluster_backups import ClusterBackups
from conveyor_control.backups.document_catalog import DocumentCatalog
from conveyor_control.store.base import ControlStore
from conveyor_control.store.urls import open_store
from conveyor_grpc.caller_limits import CallerLimits, LimitedCallers
from conveyor_grpc.health_port import health_port
from conveyor_grpc.identity.callers import CallerInterceptor
from conveyor_grpc.server import Server, ServerOptions
from conveyor_grpc.wire.admin_pb2 import Event
from conveyor_raft.config import TlsConfig
from conveyor_raft.isolated.node import IsolatedRaftNode
from conveyor_raft.router import RouterStateMachine
from conveyor_router.assembly import add_identity_service, add_services, add_settings_service
from conveyor_router.control_plane import ControlPlane, ControlPlaneOptions, RouterNode
from conveyor_router.duties.autoscaling import Autoscaling
from conveyor_router.duties.canaries.trials import CanaryTrials
from conveyor_router.duties.checkpointer import Checkpointer
from conveyor_router.duties.checkpoints.scheduler import CheckpointScheduler
from conveyor_router.duties.document_saves import DocumentSaves
from conveyor_router.duties.planner import Planner
from conveyor_router.duties.reaper import reap
from conveyor_router.duties.state_backups import StateBackups, backup_attachments
from conveyor_router.history.keeper import HistoryKeeper
from conveyor_router.identity.identity_service import IdentityServicer
from conveyor_router.identity.joining import end_joining
from conveyor_router.identity.live_tokens import LiveTokens
from conveyor_router.identity.own_identity import OwnIdentity, is_secured, own_identity
from conveyor_router.identity.removed_routers import refuse_removed, revoke_removed
from conveyor_router.leader_reachability import ensure_reachable_leader
from conveyor_router.leadership import Duty, Leadership
from conveyor_router.metrics import has_leader, no_leader, serve_status_pages
from conveyor_router.operators.status import newest_events
from conveyor_router.reported_settings import reported_settings

if TYPE_CHECKING:
    from conveyor_router.dashboard.server import Dashboard

STOP_GRACE_S = 1.0
STOP_MAX_S = 20.0
JOIN_WAIT_S = 0.1

_log = logging.getLogger(__name__)


class RouterProcess:
    """A router that runs until it is asked to stop or its Raft node fails."""

    def __init__(
        self,
        settings: RouterSettings,
        *,
        version: str,
        live: LiveSettings[RouterSettings] | None = None,
    ) -> None:
        """Create a router without opening anything. `live` provides runtime settings changes.

        Raises:
            ConfigError: `backup.url` is not a valid store URL.
        """
        self._settings = settings
        self._live = live or LiveSettings(settings)
        self._version = version
        self._server = Server(settings.listen_addr, _server_options(settings))
        self._tokens = LiveTokens(pods=settings.security.kubernetes)
        self._identity: OwnIdentity | None = None
        self._issuer: IdentityServicer | None = None
        self._outside = _outside(settings.backup.url)
        self._attachments: dict[str, str] = {}

    async def run(self, stopping: asyncio.Event) -> None:
        """Start the router, serve until `stopping` is set, and shut down.

        Raises:
            ConfigError: The router needs a certificate and cannot obtain one.
            ListenError: A port is in use.
            FormationError: The cluster cannot be formed or joined with these settings.
            StorageError: The data directory is unusable.
            NodeStopped: The Raft node failed.
        """
        async with contextlib.AsyncExitStack() as stack:
            if is_secured(self._settings):
                self._secure(await own_identity(self._settings, self._tokens))
                self._attachments = await asyncio.to_thread(
                    backup_attachments, self._settings.backup, self._identity
                )
            address = await self._server.bind()
            stack.push_async_callback(self._server.stop, STOP_GRACE_S)
            node = self._node(address)
            committer = Checkpointer()
            options = _plane_options(self._settings, self._version, self._identity)
            dashboard = self._dashboard(address)
            if dashboard is not None:
                shown_at = _reached_at(self._settings, dashboard.port)
                public_url = self._settings.dashboard.public_url or ""
                options = replace(options, dashboard_address=shown_at, dashboard_url=public_url)
                _log.info("serving the dashboard on %s", public_url or f"http://{shown_at}")
            plane = ControlPlane(node, committer, options)
            self._live.on_change(partial(_report_settings, plane))
            add_services(self._server, plane)
            add_settings_service(self._server, self._live)
            if self._identity is not None:
                security = self._settings.security
                self._issuer = add_identity_service(self._server, plane, self._identity, security)
            await self._server.start()
            if self._settings.metrics.listen_addr is not None:
                pages, where = await serve_status_pages(
                    self._settings.metrics.listen_addr, plane, self._server.statistics
                )
                stack.push_async_callback(pages.stop)
                _log.info("serving metrics and readiness on http://%s", where)
            if self._settings.health.listen_addr is not None:
                host, _, port = self._settings.health.listen_addr.rpartition(":")
                probes = health_port(
                    [host],
                    int(port),
                    lambda: has_leader(plane) and not stopping.is_set(),
                    setting="health.listen_addr",
                )
                _log.info(
                    "serving gRPC health probes on %s:%d",
                    host,
                    await stack.enter_async_context(probes),
                )
            await self._begin(node)
            stack.push_async_callback(_stop_node, node)
            _log.info(
                "router %d is serving clients on %s and Raft on %s",
                node.node_id,
                address,
                node.address,
            )
            await self._follow(plane, committer, dashboard, stopping)

    def _secure(self, identity: OwnIdentity) -> None:
        """Replace the server with one that requires mutual TLS."""
        credentials = identity.credentials
        options = replace(_server_options(self._settings), credentials=credentials.server())
        limits = CallerLimits()
        self._live.on_change(lambda now: limits.allow(now.grpc.caller_requests_per_sec))
        self._server = Server(
            self._settings.listen_addr,
            options,
            extra_interceptors=[CallerInterceptor(credentials)],
            limited_callers=LimitedCallers(limits, credentials),
        )
        self._identity = identity

    async def _begin(self, node: RouterNode) -> None:
        """Start Raft. A join continues in the background."""
        seeds = [] if self._identity is None else self._identity.seeds
        if not seeds:
            await node.start()
            return
        _log.info("joining the cluster at %s", ", ".join(seeds))
        with contextlib.suppress(TimeoutError):
            await node.join(seeds, timeout=JOIN_WAIT_S)

    @property
    def _raft_tls(self) -> TlsConfig | None:
        """The TLS configuration between routers, if the cluster is secured."""
        return None if self._identity is None else self._identity.tls

    def _dashboard(self, address: str) -> Dashboard | None:
        """Create the dashboard and bind its port, if it is enabled."""
        listen_address = self._settings.dashboard.listen_addr
        if listen_address is None:
            return None
        # Imported here so that a disabled dashboard costs no time or memory.
        from conveyor_router.dashboard.server import Dashboard  # noqa: PLC0415

        credentials = None if self._identity is None else self._identity.credentials
        return Dashboard(
            listen_address,
            _from_here(address),
            credentials,
            public_url=self._settings.dashboard.public_url or "",
            proxy_authenticates=self._settings.dashboard.proxy_authenticates,
        )

    def _node(self, address: str) -> RouterNode:
        config = self._settings.raft_config().model_copy(update={"tls": self._raft_tls})
        if self._settings.advertise_addr is None:
            config = config.model_copy(update={"client_address": address})
        # Raft runs in its own process, because planning and encoding can block this loop.
        return IsolatedRaftNode(config, RouterStateMachine(), list(self._settings.peers))

    async def _follow(
        self,
        plane: ControlPlane,
        committer: Checkpointer,
        dashboard: Dashboard | None,
        stopping: asyncio.Event,
    ) -> None:
        """Run the background tasks until `stopping` is set or the Raft node stops."""
        interval_s = min(1.0, self._settings.registry.sidecar_lease_secs / 5)
        duties: list[Duty] = [
            Planner(plane, committer.finished).run,
            Autoscaling(plane).run,
            CheckpointScheduler(plane, self._settings).run,
            CanaryTrials(plane).run,
            lambda: committer.run(plane),
            lambda: reap(plane, interval_s),
        ]
        if self._outside is not None:
            backups = ClusterBackups(self._outside)
            tls = self._raft_tls
            duties += [
                StateBackups(
                    plane, backups, pace=self._backup_pace, tls=tls, attachments=self._attachments
                ).run,
                DocumentSaves(plane, DocumentCatalog(self._outside)).run,
            ]
        leadership = Leadership(plane, duties)
        try:
            async with asyncio.TaskGroup() as group:
                followers = [
                    group.create_task(plane.feed.run(), name="feed"),
                    group.create_task(leadership.run(), name="leadership"),
                    group.create_task(plane.log.run(), name="levels"),
                    group.create_task(HistoryKeeper(plane).run(), name="history"),
                    group.create_task(self._tell_readiness(plane), name="readiness"),
                    group.create_task(
                        ensure_reachable_leader(plane.node, self._raft_tls), name="unheard leader"
                    ),
                    group.create_task(plane.node.wait_stopped(), name="node"),
                ]
                if dashboard is not None:
                    followers.append(group.create_task(_show(dashboard, plane), name="dashboard"))
                if (own := self._identity) is not None:
                    tokens = self._tokens.follow(plane, own.credentials)
                    followers += [
                        group.create_task(tokens, name="join tokens"),
                        group.create_task(own.keep_new(), name="certificate"),
                        group.create_task(end_joining(plane.node, own), name="joining"),
                        group.create_task(revoke_removed(plane), name="removed routers"),
                        group.create_task(refuse_removed(plane, own.tls), name="refused routers"),
                    ]
                if (issuer := self._issuer) is not None:
                    followers.append(group.create_task(issuer.run(), name="identity service"))
                await stopping.wait()
                await self._server.set_ready(False)
                for follower in followers:
                    follower.cancel()
        except BaseExceptionGroup as errors:
            raise errors.exceptions[0] from errors.exceptions[0].__cause__
        finally:
            plane.feed.close()

    def _backup_pace(self) -> tuple[float, int]:
        """Return the backup interval in seconds, and the number of backups to keep."""
        backup = self._live.present.backup
        return backup.interval_secs, backup.keep

    async def _tell_readiness(self, plane: ControlPlane) -> None:
        """Keep the gRPC health status in sync with whether a leader is known."""
        said: bool | None = None
        while True:
            ready = has_leader(plane)
            if ready != said:
                await self._server.set_ready(ready)
                said = ready
                _log.info("ready" if ready else f"not ready: {no_leader(plane)}")
            await asyncio.sleep(READINESS_INTERVAL_S)


READINESS_INTERVAL_S = 0.1


async def _show(dashboard: Dashboard, plane: ControlPlane) -> None:
    """Serve the dashboard. A failure is logged and does not stop the router."""
    try:
        await dashboard.run(partial(_newest_events, plane), plane.history)
    except (Exception, SystemExit):
        _log.exception("the dashboard has stopped; restart this router to restore it")


async def _stop_node(node: RouterNode) -> None:
    try:
        async with asyncio.timeout(STOP_MAX_S):
            await node.shutdown()
    except TimeoutError:
        _log.error("the node did not stop within %s s", STOP_MAX_S)


def _report_settings(plane: ControlPlane, settings: RouterSettings) -> None:
    plane.reported_settings = reported_settings(settings)


def _newest_events(plane: ControlPlane, namespace: str, count: int) -> Sequence[Event]:
    return newest_events(plane.feed.state, namespace, count)


def _from_here(address: str) -> str:
    """Return a local address for connecting to a listen address."""
    return f"127.0.0.1:{address.rpartition(':')[2]}" if is_wildcard(address) else address


def _reached_at(settings: RouterSettings, port: int) -> str:
    """Return the dashboard's address. A wildcard host becomes the advertised host."""
    address = settings.dashboard.listen_addr or ""
    told = settings.advertise_addr if is_wildcard(address) else address
    return f"{(told or address).rpartition(':')[0]}:{port}"


def _outside(url: str | None) -> ControlStore | None:
    """Return the backup store, or None if none is configured."""
    try:
        return None if url is None else open_store(url)
    except ValueError as error:
        raise ConfigError(f"backup.url (CONVEYOR_BACKUP__URL): {error}") from error


def _server_options(settings: RouterSettings) -> ServerOptions:
    return ServerOptions(
        message_bytes_max=settings.grpc.max_message_size,
        keepalive_interval_s=int(settings.grpc.keepalive_interval_secs),
    )


def _plane_options(
    settings: RouterSettings, version: str, identity: OwnIdentity | None
) -> ControlPlaneOptions:
    registry, buffer = settings.registry, settings.buffer
    return ControlPlaneOptions(
        sidecar_heartbeat_ms=round(registry.sidecar_heartbeat_secs * 1000),
        sidecar_lease_ms=round(registry.sidecar_lease_secs * 1000),
        service_heartbeat_ms=round(registry.service_heartbeat_secs * 1000),
        service_lease_ms=round(registry.service_lease_secs * 1000),
        buffer_total_records_max=buffer.max_total_records,
        buffer_stage_records_max=buffer.max_per_stage,
        buffer_backpressure_threshold=buffer.backpressure_threshold,
        credentials=None if identity is None else identity.credentials,
        data_dir=settings.data_dir,
        open_links=settings.insecure,
        version=version,
    )

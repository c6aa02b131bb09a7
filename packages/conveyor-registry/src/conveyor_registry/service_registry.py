"""A service registry with leases and health status, on a replicated log.

`register` and `deregister` are replicated. `heartbeat` only updates the leader's memory and writes
no log entry unless the health changes. `cleanup_expired` replicates the consequences of missed
heartbeats: a service is unhealthy after one lease period and is removed after two more. Queries
read the local state and work on every node, even without a leader.

Writes and heartbeats must be made on the leader; other nodes raise `NotLeader` with the leader's
address. `register` is idempotent. A heartbeat from an unknown service raises `NotRegistered`, and
the service should register again. Every write has a timeout.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Mapping
from datetime import timedelta

from pydantic import ValidationError

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import (
    Outcome,
    RouterCommand,
    RouterState,
    ServiceHealth,
    ServiceRecord,
    ServiceType,
)
from conveyor_registry.core.reported_health import keeping_health
from conveyor_registry.errors import InvalidRegistration, NotRegistered
from conveyor_registry.heartbeat_hub import hub_of
from conveyor_registry.liveness import Liveness
from conveyor_registry.model import nearest
from conveyor_registry.port import RaftPort
from conveyor_registry.views import RegisteredService

LEASE_DEFAULT = timedelta(seconds=30)
HEARTBEAT_DEFAULT = timedelta(seconds=10)
DEADLINE_S = 5.0


def monotonic_ms() -> int:
    """Return the monotonic time in milliseconds."""
    return time.monotonic_ns() // 1_000_000


class ServiceRegistry:
    """Registers services, tracks their leases and health, and looks them up.

    Call writes, `heartbeat` and `cleanup_expired` on the leader. Queries read the local state and
    work on any node, but can be stale on a follower.

    ```python
    registry = ServiceRegistry(node)
    await registry.register("prices-1", "prices", ServiceType.LOOKUP, "10.0.0.1:50051")
    await registry.heartbeat("prices-1")
    services = await registry.get_services(name="prices", healthy=True)
    ```

    Args:
        raft_node: The replicated log.
        liveness: A heartbeat tracker that is shared with other components. If you pass one, you
            must call its `begin` and `end`.
        lease: The default lease duration for `register`.
        clock: A monotonic clock, in milliseconds.
    """

    def __init__(
        self,
        raft_node: RaftPort,
        *,
        liveness: Liveness | None = None,
        lease: timedelta = LEASE_DEFAULT,
        clock: Callable[[], int] = monotonic_ms,
    ) -> None:
        self._raft = raft_node
        self._liveness = liveness or Liveness()
        self._shared = liveness is not None
        self._lease = lease
        self._clock = clock
        self._term: object = None
        self._hub = hub_of(raft_node)
        self._hub.listeners.add(self)

    @classmethod
    def new(cls, raft_node: RaftPort) -> ServiceRegistry:
        """Create a registry with the default options."""
        return cls(raft_node)

    @property
    def liveness(self) -> Liveness:
        """The heartbeat tracker of this registry."""
        return self._liveness

    # Writes (leader only)

    async def register(  # noqa: PLR0917 - the specification fixes the positions
        self,
        service_id: str,
        service_name: str,
        service_type: ServiceType,
        endpoint: str,
        labels: Mapping[str, str] | None = None,
        group_id: str | None = None,
        *,
        lease: timedelta | None = None,
        namespace: str = "default",
    ) -> timedelta:
        """Register a service that has no sidecar, or update its registration.

        A service keeps the health that it last reported; only `heartbeat` changes that.

        Returns:
            The lease duration. Send about three heartbeats per lease period.

        Raises:
            InvalidRegistration: A name, label or lease is invalid or out of range.
            conveyor_raft.CommandRejected: The ID belongs to a service that a sidecar registered.
            conveyor_raft.NotLeader: This node is not the leader. The error names the leader.
        """
        granted = self._lease if lease is None else lease
        try:
            command = RouterCommand.RegisterService(
                service_id=service_id,
                service_name=service_name,
                service_type=service_type,
                endpoint=endpoint,
                labels=dict(labels or {}),
                group_id=group_id or "",
                namespace=namespace,
                lease_ms=round(granted.total_seconds() * 1_000),
            )
        except ValidationError as error:
            raise InvalidRegistration.of(f"service {service_id!r}", error) from error
        async with self._hub.health_lock(service_id):
            known = (await self._lead()).services.get(service_id)
            await self._propose(keeping_health(command, known))
        if (record := (await self._raft.state()).services.get(service_id)) is not None:
            self._hub.service_heartbeat(record)
        return granted

    async def deregister(self, service_id: str) -> bool:
        """Remove a service and return whether it was registered."""
        return (await self._propose(RouterCommand.DeregisterService(service_id=service_id))).changed

    async def heartbeat(
        self,
        service_id: str,
        health: ServiceHealth = ServiceHealth.HEALTHY,
        reason: str = "",
    ) -> timedelta:
        """Renew a service's lease and report its health.

        A log entry is written only if the health or its reason changes. If the service is a member
        of its `group_id` under its own ID, the membership is renewed too.

        Returns:
            The lease duration, counted from now.

        Raises:
            NotRegistered: The service is unknown or has expired, and must register again.
            conveyor_raft.NotLeader: This node is not the leader. The error names the leader.
        """
        state = await self._lead()
        record = state.services.get(service_id)
        if record is None:
            raise NotRegistered("service", service_id, nearest(service_id, state.services))
        self._hub.service_heartbeat(record)
        group = state.groups.get(record.group_id)
        if group is not None and group.member(service_id) is not None:
            self._hub.member_heartbeat(record.group_id, service_id)
        if (record.health, record.health_reason) != (health, reason):
            async with self._hub.health_lock(service_id):
                await self._propose(
                    RouterCommand.UpdateServiceHealth(
                        service_id=service_id, health=health, reason=reason
                    )
                )
        return timedelta(milliseconds=record.lease_ms)

    async def cleanup_expired(self) -> list[str]:
        """Expire leases. Call this periodically on the leader.

        A service is marked unhealthy after one lease period without a heartbeat and is removed
        after two more. Group members whose lease has expired are evicted.

        Returns:
            The IDs of the services that were removed.
        """
        state = await self._lead()
        commands = self._liveness.decide(state, self._clock())
        before = set(state.services)
        for command in commands:
            # A rejected command was based on stale state. The next call decides again.
            with contextlib.suppress(CommandRejected):
                await self._propose(command)
                self._liveness.confirm_quorum()
        return sorted(before - set((await self._raft.state()).services))

    # Queries (any node)

    async def get_service(self, service_id: str) -> RegisteredService | None:
        """Return a service by ID, or None if it is not registered."""
        record = (await self._raft.state()).services.get(service_id)
        return None if record is None else RegisteredService.of(record)

    async def get_services(
        self,
        *,
        name: str | None = None,
        service_type: ServiceType | None = None,
        labels: Mapping[str, str] | None = None,
        healthy: bool = False,
        namespace: str | None = None,
    ) -> list[RegisteredService]:
        """Return the services that match all given filters, sorted by ID."""
        wanted = dict(labels or {})
        state = await self._raft.state()
        return [
            RegisteredService.of(record)
            for _, record in sorted(state.services.items())
            if (name is None or record.service_name == name)
            and (service_type is None or record.service_type is service_type)
            and (not healthy or record.health is ServiceHealth.HEALTHY)
            and (namespace is None or record.namespace == namespace)
            and all(record.labels.get(key) == value for key, value in wanted.items())
        ]

    async def get_services_by_name(self, service_name: str) -> list[RegisteredService]:
        """Return the services with this name, regardless of health."""
        return await self.get_services(name=service_name)

    async def get_services_by_type(self, service_type: ServiceType) -> list[RegisteredService]:
        """Return the services of this type, regardless of health."""
        return await self.get_services(service_type=service_type)

    async def get_services_by_labels(self, labels: Mapping[str, str]) -> list[RegisteredService]:
        """Return the services that have all these labels, regardless of health."""
        return await self.get_services(labels=labels)

    async def get_healthy_services_by_labels(
        self, labels: Mapping[str, str]
    ) -> list[RegisteredService]:
        """Return the healthy services that have all these labels."""
        return await self.get_services(labels=labels, healthy=True)

    # Called by the node's `HeartbeatHub`

    def on_service_heartbeat(self, service: ServiceRecord) -> None:
        """Renew a service's lease in this registry's memory."""
        if self._liveness.leading:  # Otherwise `begin` grants every service a full lease.
            self._liveness.beat_service(
                service.service_id, self._clock(), service.registered_revision
            )

    def on_member_heartbeat(self, group_id: str, member_id: str) -> None:
        """Renew a group member's lease in this registry's memory."""
        if self._liveness.leading:  # Otherwise `begin` grants every member a full lease.
            self._liveness.beat_member(group_id, member_id, self._clock())

    # Internals

    async def _lead(self) -> RouterState:
        """Return the leader's current state; raise `NotLeader` on any other node."""
        # The node may have lost and regained leadership since the last call. Heartbeats went to
        # another leader in the meantime, so each term starts with fresh leases.
        term = getattr(self._raft, "term", None)
        if not self._raft.is_leader or term != self._term:
            if not self._shared:
                self._liveness.end()
            # A follower raises with the leader's address; a new leader applies earlier entries.
            await self._propose(RouterCommand.Noop())
            self._term = term
        state = await self._raft.state()
        if not self._shared and not self._liveness.leading:
            self._liveness.begin(state, self._clock())
        return state

    async def _propose(self, command: RouterCommand) -> Outcome:
        return await self._raft.propose(command, timeout=DEADLINE_S)

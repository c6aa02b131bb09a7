"""Track heartbeats in the leader's memory and turn missed ones into commands.

Heartbeats are too frequent for the log. The leader records here when it last heard from each
service, sidecar and group member. `decide` applies the rules of `core/leases` and returns the few
commands that need to be replicated, each with its reason.

The data is valid for one term of leadership. `begin` grants every lease in full, and `end` discards
the data. The time is always passed in, in monotonic milliseconds. Memory use is bounded by the
number of registrations, because `decide` drops entries that are no longer in the replicated state.

The leader calls `decide`, proposes the commands, and calls `confirm_quorum` after each successful
proposal. The mass expiry guard waits for that confirmation.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import TypeVar

from conveyor_raft.router import (
    Expiry,
    GroupMemberRecord,
    LeaseRenewal,
    RouterCommand,
    RouterState,
    ServiceHealth,
    ServiceRecord,
    SidecarRecord,
)
from conveyor_registry.core.groups import leaving
from conveyor_registry.core.leases import (
    HEALTHY,
    REMOVED,
    UNHEALTHY,
    Lease,
    LeaseDecision,
    is_mass_expiry,
    judge,
    overdue,
    silence,
    suspects,
)
from conveyor_registry.core.reported_health import lease_expired

K = TypeVar("K")
T = TypeVar("T", ServiceRecord, SidecarRecord)

RENEWALS_MAX = 1_000
"""The maximum number of renewals in one command."""


@dataclass(frozen=True, slots=True)
class HeldExpiry:
    """A sidecar expiry that the mass expiry guard is delaying."""

    sidecar_id: str
    silent_ms: int
    reason: str


@dataclass(slots=True)
class _Seen:
    at_ms: int
    spoke: bool = False
    registered_revision: int = 0
    evicted: bool = False
    revoked_at_ms: Mapping[int, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class LivenessOptions:
    """Options of `Liveness`, in milliseconds."""

    member_lease_ms: int = 30_000
    renewal_interval_ms: int = 30_000
    """How often the last heartbeat times are replicated, to survive a leader change. 0 disables
    this.
    """


@dataclass(slots=True)
class Liveness:
    """Tracks heartbeats on the leader and decides when leases expire.

    `ServiceRegistry` creates and drives its own instance by default. To share one between
    components, call `begin` when the node becomes leader, `decide` periodically, and `end` when it
    loses leadership.
    """

    options: LivenessOptions = LivenessOptions()
    _leading: bool = False
    _services: dict[str, _Seen] = field(default_factory=dict)
    _sidecars: dict[str, _Seen] = field(default_factory=dict)
    _members: dict[tuple[str, str], _Seen] = field(default_factory=dict)
    _held: tuple[HeldExpiry, ...] = ()
    _held_since_ms: int | None = None
    _confirmed: bool = False
    _released: bool = False
    _renewed_ms: int = 0

    @property
    def leading(self) -> bool:
        """Whether `begin` has been called without a later `end`."""
        return self._leading

    @property
    def held(self) -> tuple[HeldExpiry, ...]:
        """The expiries that the mass expiry guard is currently delaying."""
        return self._held

    def begin(self, state: RouterState, now_ms: int) -> None:
        """Start tracking as the new leader, and grant every lease in full from `now_ms`."""
        self.end()
        self._leading = True
        self._renewed_ms = now_ms
        self._follow(state, now_ms)

    def end(self) -> None:
        """Stop tracking and discard all data, because this node is no longer the leader."""
        self._leading = False
        self._services.clear()
        self._sidecars.clear()
        self._members.clear()
        self._drop_guard()

    # Heartbeats

    def beat_service(self, service_id: str, now_ms: int, registered_revision: int = 0) -> None:
        """Record a service's heartbeat. The caller must check that it is registered.

        Without `registered_revision`, a new registration's lease starts at the next `decide`.
        """
        _note(self._services, service_id, now_ms)
        if registered_revision:
            self._services[service_id].registered_revision = registered_revision

    def beat_sidecar(self, sidecar_id: str, now_ms: int) -> None:
        """Record a sidecar's heartbeat. The caller must check that its boot ID is current."""
        _note(self._sidecars, sidecar_id, now_ms)

    def beat_member(self, group_id: str, member_id: str, now_ms: int) -> None:
        """Record a group member's heartbeat."""
        _note(self._members, (group_id, member_id), now_ms)

    def renew_member(self, group_id: str, member: GroupMemberRecord, now_ms: int) -> bool:
        """Renew a cooperative member's lease, unless it is being evicted or overdue to release.

        The member relies on a renewal, so none is granted while an eviction may still commit.
        """
        seen = self._members.setdefault((group_id, member.member_id), _Seen(now_ms))
        seen.revoked_at_ms = {one: seen.revoked_at_ms.get(one, now_ms) for one in member.revoking}
        waited_ms = now_ms - min(seen.revoked_at_ms.values(), default=now_ms)
        if seen.evicted or waited_ms > member.revoke_timeout_ms:
            return False
        self.beat_member(group_id, member.member_id, now_ms)
        return True

    def excuse(self, ms: int, now_ms: int) -> None:
        """Extend every lease by `ms`, the time for which this leader was stalled."""
        for memory in (self._services, self._sidecars, self._members):
            for seen in memory.values():
                seen.at_ms = min(seen.at_ms + ms, now_ms)

    def silent_ms(self, now_ms: int, *, sidecar_id: str = "", service_id: str = "") -> int | None:
        """Return the time since the last heartbeat, or None if this leader has seen none."""
        seen = self._sidecars.get(sidecar_id) if sidecar_id else self._services.get(service_id)
        return None if seen is None or not seen.spoke else max(0, now_ms - seen.at_ms)

    # Mass expiry guard

    def confirm_quorum(self) -> None:
        """Record that a proposal was committed, which proves that the leader has a quorum."""
        if self._held_since_ms is not None:
            self._confirmed = True

    def release(self) -> None:
        """Let the delayed expiries proceed, because an operator has confirmed them."""
        self._released = True

    # Decisions

    def decide(
        self, state: RouterState, now_ms: int, wall_ms: int | None = None
    ) -> list[RouterCommand]:
        """Return the commands to propose now: health changes, expiries and renewals.

        Args:
            state: The replicated state.
            now_ms: The monotonic time, as in all other calls.
            wall_ms: The wall-clock time at the same moment. With None, last heartbeat times are not
                replicated.
        """
        if not self._leading:
            return []
        self._follow(state, now_ms)
        commands = self._sidecar_commands(state, now_ms)
        commands += self._service_commands(state, now_ms)
        commands += self._member_commands(state, now_ms)
        if wall_ms is not None:
            commands += self._renewals(now_ms, wall_ms)
        return commands

    def _follow(self, state: RouterState, now_ms: int) -> None:
        own = {key: row for key, row in state.services.items() if not row.sidecar_id}
        _follow(self._services, own, now_ms)
        _follow(self._sidecars, state.sidecars, now_ms)
        members = {(g.group_id, m.member_id) for g in state.groups.values() for m in g.members}
        for gone in [key for key in self._members if key not in members]:
            del self._members[gone]
        for key in members:
            self._members.setdefault(key, _Seen(now_ms))

    def _sidecar_commands(self, state: RouterState, now_ms: int) -> list[RouterCommand]:
        leases = _leases(self._sidecars, state.sidecars, now_ms)
        spared = self._guard(leases, now_ms)
        verdicts = [v for v in map(judge, leases) if v is not None and v.id not in spared]
        commands: list[RouterCommand] = [
            RouterCommand.UpdateSidecarHealth(
                sidecar_id=verdict.id,
                health=_HEALTH[verdict.step],
                reason=verdict.reason,
                registered_revision=state.sidecars[verdict.id].registered_revision,
            )
            for verdict in verdicts
            if verdict.step != REMOVED
        ]
        ended = _expiries(verdicts, state.sidecars)
        if ended:
            commands.append(RouterCommand.ExpireSidecars(sidecars=ended))
        return commands

    def _service_commands(self, state: RouterState, now_ms: int) -> list[RouterCommand]:
        own = {key: row for key, row in state.services.items() if not row.sidecar_id}
        verdicts = [
            verdict
            for verdict in map(judge, _leases(self._services, own, now_ms))
            if verdict is not None and (verdict.step != HEALTHY or lease_expired(own[verdict.id]))
        ]
        commands: list[RouterCommand] = [
            RouterCommand.UpdateServiceHealth(
                service_id=verdict.id, health=_HEALTH[verdict.step], reason=verdict.reason
            )
            for verdict in verdicts
            if verdict.step != REMOVED
        ]
        ended = _expiries(verdicts, own)
        if ended:
            commands.append(RouterCommand.ExpireServices(services=ended))
        return commands

    def _member_commands(self, state: RouterState, now_ms: int) -> list[RouterCommand]:
        silent: dict[str, list[str]] = {}
        for group_id, group in sorted(state.groups.items()):
            for member in group.members:
                seen = self._members[group_id, member.member_id]
                if now_ms - seen.at_ms >= (member.lease_ms or self.options.member_lease_ms):
                    seen.evicted = True
                    silent.setdefault(group_id, []).append(member.member_id)
        return [leaving(state.groups[group_id], ids) for group_id, ids in silent.items()]

    def _guard(self, leases: list[Lease], now_ms: int) -> frozenset[str]:
        fresh = suspects(leases)
        # A held sidecar stays held until it sends a heartbeat or the guard is released.
        before = {one.sidecar_id for one in self._held}
        held = [one for one in leases if one.silent_ms >= one.lease_ms and one.id in before]
        silent = {one.id: one for one in (*held, *fresh)}
        count = len(silent) + len(overdue(leases)) if silent else 0
        if not is_mass_expiry(count, len(leases)):
            self._drop_guard()
            return frozenset()
        if self._held_since_ms is None:
            self._held_since_ms = now_ms
        wait_ms = max(one.lease_ms for one in silent.values())
        if self._released or (self._confirmed and now_ms - self._held_since_ms >= wait_ms):
            self._held = ()
            return frozenset()
        why = (
            f"{count} of {len(leases)} sidecars stopped sending heartbeats within one lease "
            "period; expiry is delayed until a quorum confirms the leader and another lease "
            "period has passed"
        )
        self._held = tuple(
            HeldExpiry(one.id, one.silent_ms, f"{silence(one)}; {why}")
            for _, one in sorted(silent.items())
        )
        return frozenset(silent)

    def _drop_guard(self) -> None:
        self._held, self._held_since_ms = (), None
        self._confirmed = self._released = False

    def _renewals(self, now_ms: int, wall_ms: int) -> list[RouterCommand]:
        interval = self.options.renewal_interval_ms
        if not interval or now_ms - self._renewed_ms < interval:
            return []
        since, self._renewed_ms = self._renewed_ms, now_ms

        def heard(memory: Mapping[str, _Seen]) -> list[LeaseRenewal]:
            return [
                LeaseRenewal(id=key, at_ms=max(0, wall_ms - (now_ms - seen.at_ms)))
                for key, seen in sorted(memory.items())
                if seen.spoke and seen.at_ms > since
            ]

        services, sidecars = heard(self._services), heard(self._sidecars)
        commands: list[RouterCommand] = []
        for part in _slices(services):
            commands.append(RouterCommand.RenewLeases(services=part))
        for part in _slices(sidecars):
            commands.append(RouterCommand.RenewLeases(sidecars=part))
        return commands


_HEALTH: Mapping[str, ServiceHealth] = {
    UNHEALTHY: ServiceHealth.UNHEALTHY,
    HEALTHY: ServiceHealth.HEALTHY,
}


def _note(memory: dict[K, _Seen], key: K, now_ms: int) -> None:
    seen = memory.setdefault(key, _Seen(now_ms))
    seen.at_ms, seen.spoke = max(seen.at_ms, now_ms), True


def _follow(memory: dict[str, _Seen], records: Mapping[str, T], now_ms: int) -> None:
    for gone in [key for key in memory if key not in records]:
        del memory[gone]
    for key, record in records.items():
        seen = memory.get(key)
        if seen is None:
            # An unhealthy record has used up the first of its three lease periods.
            used = record.lease_ms if record.health is ServiceHealth.UNHEALTHY else 0
            memory[key] = _Seen(now_ms - used, registered_revision=record.registered_revision)
        elif seen.registered_revision != record.registered_revision:
            seen.registered_revision = record.registered_revision
            seen.at_ms = now_ms


def _leases(memory: Mapping[str, _Seen], records: Mapping[str, T], now_ms: int) -> list[Lease]:
    return [
        Lease(
            id=key,
            lease_ms=records[key].lease_ms,
            silent_ms=max(0, now_ms - seen.at_ms),
            spoke=seen.spoke,
            unhealthy=records[key].health is ServiceHealth.UNHEALTHY,
        )
        for key, seen in sorted(memory.items())
        if key in records
    ]


def _expiries(verdicts: Iterable[LeaseDecision], records: Mapping[str, T]) -> tuple[Expiry, ...]:
    return tuple(
        Expiry(
            id=verdict.id,
            registered_revision=records[verdict.id].registered_revision,
            reason=verdict.reason,
        )
        for verdict in verdicts
        if verdict.step == REMOVED
    )


def _slices(renewals: list[LeaseRenewal]) -> list[tuple[LeaseRenewal, ...]]:
    return [
        tuple(renewals[start : start + RENEWALS_MAX])
        for start in range(0, len(renewals), RENEWALS_MAX)
    ]

"""Preserve the health that a service reported until it reports a different one.

The leader resolves this before it proposes a command, so the state machine applies every log
exactly as earlier releases do. Only the leader's own verdict, that a lease has expired, is cleared
by any sign of life.
"""

from __future__ import annotations

from conveyor_raft.router import ServiceHealth, ServiceRecord
from conveyor_raft.router.commands import RegisterService
from conveyor_registry.core.leases import SILENCE_PREFIX


def lease_expired(record: ServiceRecord) -> bool:
    """Return whether the leader marked the service unhealthy because it sent no heartbeats."""
    unhealthy = record.health is ServiceHealth.UNHEALTHY
    return unhealthy and record.health_reason.startswith(SILENCE_PREFIX)


def keeping_health(command: RegisterService, known: ServiceRecord | None) -> RegisterService:
    """Return the registration with the health that the service last reported."""
    if known is None or lease_expired(known):
        return command
    return command.model_copy(update={"health": known.health, "health_reason": known.health_reason})

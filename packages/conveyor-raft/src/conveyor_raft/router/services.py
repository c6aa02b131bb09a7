"""The rules for services.

A service that a sidecar registered belongs to that sidecar. Only the sidecar's registration or
expiry can remove it, not a direct registration or the service's own expiry. Health changes only
through recorded decisions with a reason. A registration is healthy by default, because its sender
has just made contact.
"""

from __future__ import annotations

from dataclasses import fields, replace
from operator import attrgetter

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router.commands import (
    DeregisterService,
    ExpireServices,
    RegisterService,
    RenewLease,
    RenewLeases,
    UpdateServiceHealth,
    UpdateSidecarHeartbeat,
)
from conveyor_raft.router.outcome import Moment, Outcome, Refusal, RefusalCode
from conveyor_raft.router.parts import LeaseRenewal, ServiceOffer
from conveyor_raft.router.records import ServiceRecord, SidecarRecord
from conveyor_raft.router.state import RouterState

SERVICES_MAX = 100_000
_OF_EACH_REGISTRATION = {"last_heartbeat_ms", "registered_revision"}
_SAID = {
    kind: attrgetter(*(one.name for one in fields(kind) if one.name not in _OF_EACH_REGISTRATION))
    for kind in (ServiceRecord, SidecarRecord)
}
"""For each record type, a getter of the fields that do not change with every registration."""


def record_of(
    offer: ServiceOffer,
    state: RouterState,
    moment: Moment,
    *,
    lease_ms: int,
    sidecar_id: str = "",
) -> ServiceRecord:
    """Build a service's record. A re-registered service keeps its first registration time."""
    old = state.services.get(offer.service_id)
    return ServiceRecord(
        service_id=offer.service_id,
        service_name=offer.service_name,
        service_type=offer.service_type,
        endpoint=offer.endpoint,
        sidecar_id=sidecar_id,
        namespace=offer.namespace,
        version=offer.version,
        labels=dict(sorted(offer.labels.items())),
        group_id=offer.group_id,
        grpc_services=offer.grpc_services,
        partitions=offer.partitions,
        stable_offsets=offer.stable_offsets,
        bounded=offer.bounded,
        idempotent=offer.idempotent,
        transactional=offer.transactional,
        prepared_timeout_ms=offer.prepared_timeout_ms,
        database=offer.database,
        accepts_tables=offer.accepts_tables,
        no_partitions=offer.no_partitions,
        origin=offer.origin,
        hears_early=offer.hears_early,
        hears_of_end=offer.hears_of_end,
        needs_order=offer.needs_order,
        needs_partition_order=offer.needs_partition_order,
        needs_stable_offsets=offer.needs_stable_offsets,
        config_digest=offer.config_digest,
        problem=offer.problem,
        database_problem=offer.database_problem,
        uses_local_paths=offer.uses_local_paths,
        takes_ticks=offer.takes_ticks,
        push=offer.push,
        concurrency_max=offer.concurrency_max,
        batch_records_max=offer.batch_records_max,
        batch_bytes_max=offer.batch_bytes_max,
        call_timeout_ms=offer.call_timeout_ms,
        described=offer.described,
        lease_ms=lease_ms,
        health=offer.health,
        health_reason=offer.health_reason,
        registered_ms=moment.timestamp_ms if old is None else old.registered_ms,
        last_heartbeat_ms=moment.timestamp_ms,
        registered_revision=moment.index,
    )


def put_registration(state: RouterState, record: ServiceRecord | SidecarRecord) -> None:
    """Store a registration. An unchanged one needs no reaction and keeps the revision."""
    old: ServiceRecord | SidecarRecord | None
    if isinstance(record, ServiceRecord):
        old = state.services.get(record.service_id)
    else:
        old = state.sidecars.get(record.sidecar_id)
    said = _SAID[type(record)]
    state.put(record, quiet=old is not None and said(old) == said(record))


def register_service(state: RouterState, command: RegisterService, moment: Moment) -> Outcome:
    """Register a service, unless it belongs to a sidecar."""
    old = state.services.get(command.service_id)
    if old is not None and old.sidecar_id:
        raise CommandRejected(
            "taken",
            f"service {command.service_id!r} belongs to sidecar {old.sidecar_id!r};"
            " register under another id, or stop that sidecar",
        )
    if old is None and len(state.services) >= SERVICES_MAX:
        raise CommandRejected("full", f"{SERVICES_MAX} services are registered; remove some first")
    put_registration(state, record_of(command, state, moment, lease_ms=command.lease_ms))
    return Outcome()


def deregister_service(state: RouterState, command: DeregisterService, moment: Moment) -> Outcome:
    """Remove a service if it exists."""
    old = state.services.get(command.service_id)
    if old is None:
        return Outcome()
    if old.sidecar_id:
        raise CommandRejected(
            "taken",
            f"service {command.service_id!r} belongs to sidecar {old.sidecar_id!r},"
            " which registers its services itself",
        )
    state.drop(old)
    return Outcome()


def update_service_health(
    state: RouterState, command: UpdateServiceHealth, moment: Moment
) -> Outcome:
    """Record a service's health and the reason for it."""
    old = state.services.get(command.service_id)
    if old is None:
        raise CommandRejected("unknown", f"no service {command.service_id!r} is registered")
    state.put(replace(old, health=command.health, health_reason=command.reason))
    return Outcome()


def renew_lease(state: RouterState, command: RenewLease, moment: Moment) -> Outcome:
    """Record a service's heartbeat, or reject it if the service is not registered."""
    if command.service_id not in state.services:
        raise CommandRejected("unknown", f"no service {command.service_id!r} is registered")
    renewal = LeaseRenewal(id=command.service_id, at_ms=moment.timestamp_ms)
    return renew_leases(state, RenewLeases(services=(renewal,)), moment)


def update_sidecar_heartbeat(
    state: RouterState, command: UpdateSidecarHeartbeat, moment: Moment
) -> Outcome:
    """Record a sidecar's heartbeat, or reject it so that the sidecar registers again."""
    if command.sidecar_id not in state.sidecars:
        raise CommandRejected("unknown", f"no sidecar {command.sidecar_id!r} is registered")
    renewal = LeaseRenewal(id=command.sidecar_id, at_ms=moment.timestamp_ms)
    return renew_leases(state, RenewLeases(sidecars=(renewal,)), moment)


def renew_leases(state: RouterState, command: RenewLeases, moment: Moment) -> Outcome:
    """Record heartbeats, ignoring services and sidecars that are not registered."""
    for renewal in command.services:
        service = state.services.get(renewal.id)
        if service is not None and renewal.at_ms > service.last_heartbeat_ms:
            state.put(replace(service, last_heartbeat_ms=renewal.at_ms), quiet=True)
    for renewal in command.sidecars:
        sidecar = state.sidecars.get(renewal.id)
        if sidecar is not None and renewal.at_ms > sidecar.last_heartbeat_ms:
            state.put(replace(sidecar, last_heartbeat_ms=renewal.at_ms), quiet=True)
    return Outcome()


def expire_services(state: RouterState, command: ExpireServices, moment: Moment) -> Outcome:
    """Remove services whose leases have expired, judging each separately."""
    refused = []
    for position, expiry in enumerate(command.services):
        old = state.services.get(expiry.id)
        if old is None:
            refused.append(
                Refusal(position, expiry.id, RefusalCode.UNKNOWN, "it is not registered")
            )
        elif old.sidecar_id:
            message = f"it belongs to sidecar {old.sidecar_id!r}"
            refused.append(Refusal(position, expiry.id, RefusalCode.INVALID, message))
        elif old.registered_revision != expiry.registered_revision:
            message = "it was registered again since"
            refused.append(Refusal(position, expiry.id, RefusalCode.OUTDATED, message))
        else:
            state.drop(old, expiry.reason)
    return Outcome(refused=tuple(refused))

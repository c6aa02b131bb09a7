"""Converts sidecar registrations and records to and from messages."""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_grpc.convert.connectors import host_message, host_offer
from conveyor_grpc.convert.services import (
    MESSAGE_OF_HEALTH,
    check_endpoint,
    local_offer,
    timestamp,
)
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_raft.router import PoisonousRecord, RouterCommand, SidecarRecord
from conveyor_raft.router.commands import RegisterSidecar
from conveyor_registry import model


def register_command(request: wire.RegisterSidecarRequest, lease_ms: int) -> RegisterSidecar:
    """Convert a registration request to a command.

    Raises:
        InvalidRequestError: A service has no kind, or an address is not allowed.
        pydantic.ValidationError: A field is out of bounds.
    """
    check_endpoint(request.endpoint, "endpoint")
    namespace = request.namespace or model.DEFAULT_NAMESPACE
    return RegisterSidecar(
        sidecar_id=request.sidecar_id,
        endpoint=request.endpoint,
        services=tuple(local_offer(service, namespace) for service in request.services),
        boot_id=request.boot_id,
        pod_name=request.pod_name,
        namespace=namespace,
        labels=dict(request.labels),
        version=request.version,
        lease_ms=lease_ms,
        worker_of=request.worker_of,
        host=host_offer(request.connectors) if request.HasField("connectors") else None,
    )


def quarantine_command(request: wire.QuarantineRecordsRequest) -> RouterCommand:
    """Convert a quarantine request to a command.

    Raises:
        pydantic.ValidationError: A field is out of bounds.
    """
    return RouterCommand.QuarantineRecords(
        pipeline_id=request.pipeline,
        records=tuple(
            PoisonousRecord(
                stage=record.stage,
                fingerprint=record.fingerprint.hex(),
                size=record.size,
                reason=record.reason[:1_024],
            )
            for record in request.records
        ),
    )


def sidecar_message(
    record: SidecarRecord,
    *,
    last_heartbeat_ms: int = 0,
    table_confirmed_ms: int = 0,
    revision_applied: int = 0,
    load: float = 0.0,
    dead_letters: Sequence[wire.DeadLetterCount] = (),
) -> wire.Sidecar:
    """Return the message for a registered sidecar, including data from its heartbeats."""
    return wire.Sidecar(
        sidecar_id=record.sidecar_id,
        boot_id=record.boot_id,
        endpoint=record.endpoint,
        pod_name=record.pod_name,
        namespace=record.namespace,
        labels=record.labels,
        version=record.version,
        worker_of=record.worker_of,
        connectors=host_message(record.host) if record.host else None,
        service_ids=record.service_ids,
        health=MESSAGE_OF_HEALTH[record.health],
        health_reason=record.health_reason,
        draining=record.draining,
        registered_at=timestamp(record.registered_ms),
        last_heartbeat=timestamp(max(last_heartbeat_ms, record.last_heartbeat_ms)),
        revision_applied=revision_applied,
        table_confirmed_at=timestamp(table_confirmed_ms),
        load=load,
        dead_letters=dead_letters,
    )

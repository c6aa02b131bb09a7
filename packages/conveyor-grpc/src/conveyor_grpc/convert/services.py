"""Converts service descriptions and records to and from messages."""

from __future__ import annotations

from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_grpc.errors import InvalidRequestError
from conveyor_grpc.wire import registry_pb2 as wire
from conveyor_grpc.wire import sidecar_pb2 as sidecar_wire
from conveyor_raft.router import ServiceHealth, ServiceOffer, ServiceRecord, ServiceType
from conveyor_registry import model
from conveyor_registry.model.addresses import check_address
from conveyor_sdk.wire import info_pb2

NO_PARTITIONS = "the source has no partitions yet"
"""The reason with which a sidecar registers a source without partitions as unhealthy.

Routers before 0.3.0 would otherwise assign it a partition "0". Later routers support
`no_partitions`, and record the source as healthy.
"""

TYPE_OF_KIND = {
    info_pb2.KIND_SOURCE: ServiceType.SOURCE,
    info_pb2.KIND_TRANSFORM: ServiceType.TRANSFORM,
    info_pb2.KIND_SINK: ServiceType.SINK,
    info_pb2.KIND_LOOKUP: ServiceType.LOOKUP,
}
KIND_OF_TYPE = {service_type: kind for kind, service_type in TYPE_OF_KIND.items()}

_HEALTH_OF_MESSAGE = {
    wire.SERVICE_HEALTH_UNSPECIFIED: ServiceHealth.HEALTHY,
    wire.SERVICE_HEALTH_HEALTHY: ServiceHealth.HEALTHY,
    wire.SERVICE_HEALTH_DEGRADED: ServiceHealth.DEGRADED,
    wire.SERVICE_HEALTH_UNHEALTHY: ServiceHealth.UNHEALTHY,
}
MESSAGE_OF_HEALTH = {
    ServiceHealth.HEALTHY: wire.SERVICE_HEALTH_HEALTHY,
    ServiceHealth.DEGRADED: wire.SERVICE_HEALTH_DEGRADED,
    ServiceHealth.UNHEALTHY: wire.SERVICE_HEALTH_UNHEALTHY,
    ServiceHealth.UNKNOWN: wire.SERVICE_HEALTH_UNKNOWN,
}


def health_of(value: wire.ServiceHealth.ValueType) -> ServiceHealth:
    """Convert a health value. Values from a later release become UNKNOWN."""
    return _HEALTH_OF_MESSAGE.get(value, ServiceHealth.UNKNOWN)


def duration(milliseconds: int) -> Duration:
    """Return a duration message."""
    return Duration(seconds=milliseconds // 1_000, nanos=milliseconds % 1_000 * 1_000_000)


def timestamp(milliseconds: int) -> Timestamp | None:
    """Return a timestamp message for milliseconds since 1970; None for 0, which means never."""
    if not milliseconds:
        return None
    return Timestamp(seconds=milliseconds // 1_000, nanos=milliseconds % 1_000 * 1_000_000)


def check_endpoint(address: str, path: str, *, beside: bool = False) -> None:
    """Validate an address that other processes will connect to.

    With `beside`, only the service's own sidecar will connect to it.

    Raises:
        InvalidRequestError: The address is not allowed. The message starts with `path`.
    """
    try:
        check_address(address, beside=beside)
    except ValueError as error:
        raise InvalidRequestError(f"{path}: {error}") from None


def offer_of(
    *,
    service_id: str,
    description: info_pb2.ServiceDescription,
    endpoint: str,
    namespace: str,
    group_id: str = "",
    health: wire.ServiceHealth.ValueType = wire.SERVICE_HEALTH_HEALTHY,
    health_reason: str = "",
    grpc_services: tuple[str, ...] = (),
    described: bool = True,
) -> ServiceOffer:
    """Validate a service description and convert it to an offer.

    Raises:
        InvalidRequestError: The description has no kind.
        pydantic.ValidationError: A name or number is out of bounds.
    """
    service_type = TYPE_OF_KIND.get(description.kind)
    if service_type is None:
        raise InvalidRequestError(
            f"service {service_id!r} has no kind, or a kind that this release does not support; "
            "it must be a source, transform, sink or lookup"
        )
    if description.no_partitions and health_reason == NO_PARTITIONS:
        health, health_reason = wire.SERVICE_HEALTH_HEALTHY, ""
    return ServiceOffer(
        service_id=service_id,
        service_type=service_type,
        endpoint=endpoint,
        service_name=description.name,
        namespace=namespace or model.DEFAULT_NAMESPACE,
        version=description.version,
        labels=dict(description.labels),
        group_id=group_id,
        grpc_services=grpc_services,
        partitions=tuple(description.partitions),
        stable_offsets=description.stable_offsets,
        bounded=description.bounded,
        idempotent=description.idempotent,
        transactional=description.transactional,
        database=description.database,
        prepared_timeout_ms=description.prepared_timeout.ToMilliseconds(),
        accepts_tables=description.accepts_tables,
        no_partitions=description.no_partitions,
        origin=description.origin,
        hears_early=description.hears_early,
        hears_of_end=description.hears_of_end and service_type is ServiceType.SINK,
        needs_order=description.needs_order,
        needs_partition_order=description.needs_partition_order,
        needs_stable_offsets=description.needs_stable_offsets,
        config_digest=description.config_digest,
        problem=description.problem[:1_024],
        database_problem=description.database_problem[:1_024],
        uses_local_paths=description.uses_local_paths,
        takes_ticks=description.takes_ticks,
        push=description.push,
        concurrency_max=description.concurrency_max,
        batch_records_max=description.batch_records_max,
        batch_bytes_max=description.batch_bytes_max,
        call_timeout_ms=description.call_timeout.ToMilliseconds(),
        described=described,
        health=health_of(health),
        health_reason=health_reason,
    )


def local_offer(service: sidecar_wire.LocalService, namespace: str) -> ServiceOffer:
    """Validate a service that a sidecar discovered and convert it to an offer.

    Raises:
        InvalidRequestError: The service has no kind, or its address is not allowed.
        pydantic.ValidationError: A name or number is out of bounds.
    """
    check_endpoint(service.endpoint, f"endpoint of {service.service_id!r:.80}", beside=True)
    return offer_of(
        service_id=service.service_id,
        description=service.description,
        endpoint=service.endpoint,
        namespace=namespace,
        group_id=service.group_id,
        health=service.health,
        health_reason=service.reason,
        grpc_services=tuple(service.grpc_services),
        described=not service.undescribed,
    )


def description_message(record: ServiceRecord) -> info_pb2.ServiceDescription:
    """Return the description of a registered service."""
    message = info_pb2.ServiceDescription(
        name=record.service_name,
        kind=KIND_OF_TYPE[record.service_type],
        version=record.version,
        labels=record.labels,
        batch_records_max=record.batch_records_max,
        batch_bytes_max=record.batch_bytes_max,
        concurrency_max=record.concurrency_max,
        partitions=record.partitions,
        stable_offsets=record.stable_offsets,
        bounded=record.bounded,
        idempotent=record.idempotent,
        transactional=record.transactional,
        database=record.database,
        accepts_tables=record.accepts_tables,
        no_partitions=record.no_partitions,
        origin=record.origin,
        hears_early=record.hears_early,
        hears_of_end=record.hears_of_end,
        needs_order=record.needs_order,
        needs_partition_order=record.needs_partition_order,
        needs_stable_offsets=record.needs_stable_offsets,
        config_digest=record.config_digest,
        problem=record.problem,
        database_problem=record.database_problem,
        uses_local_paths=record.uses_local_paths,
        takes_ticks=record.takes_ticks,
        push=record.push,
    )
    if record.call_timeout_ms:
        message.call_timeout.FromMilliseconds(record.call_timeout_ms)
    if record.prepared_timeout_ms:
        message.prepared_timeout.FromMilliseconds(record.prepared_timeout_ms)
    return message


def service_message(record: ServiceRecord, last_heartbeat_ms: int = 0) -> wire.Service:
    """Return the message for a recorded service; `last_heartbeat_ms` comes from the leader."""
    return wire.Service(
        service_id=record.service_id,
        description=description_message(record),
        endpoint=record.endpoint,
        health=MESSAGE_OF_HEALTH[record.health],
        health_reason=record.health_reason,
        group_id=record.group_id,
        sidecar_id=record.sidecar_id,
        registered_at=timestamp(record.registered_ms),
        last_heartbeat=timestamp(max(last_heartbeat_ms, record.last_heartbeat_ms)),
        lease=duration(record.lease_ms),
        namespace=record.namespace,
        grpc_services=record.grpc_services,
        undescribed=not record.described,
    )

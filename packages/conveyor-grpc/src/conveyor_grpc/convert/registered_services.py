"""Converts service messages to the views that `LoadBalancer` selects from."""

from datetime import UTC

from conveyor_grpc.convert.services import TYPE_OF_KIND, health_of
from conveyor_grpc.wire.registry_pb2 import Service
from conveyor_registry import RegisteredService


def registered_service(message: Service) -> RegisteredService:
    """Return the view of a listed service."""
    registered, heard = message.registered_at, message.last_heartbeat
    return RegisteredService(
        service_id=message.service_id,
        service_name=message.description.name,
        service_type=TYPE_OF_KIND[message.description.kind],
        endpoint=message.endpoint,
        labels=dict(message.description.labels),
        health=health_of(message.health),
        group_id=message.group_id or None,
        registered_at=registered.ToDatetime(UTC) if registered.seconds else None,
        last_heartbeat=heard.ToDatetime(UTC) if heard.seconds else None,
        lease_duration=message.lease.ToTimedelta(),
        health_reason=message.health_reason,
        sidecar_id=message.sidecar_id or None,
        namespace=message.namespace,
    )

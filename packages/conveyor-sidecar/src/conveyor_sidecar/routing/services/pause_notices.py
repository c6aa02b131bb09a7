"""Tells a service that its stage is paused, so that it stops in the middle of a batch."""

from __future__ import annotations

from conveyor_registry.model import ServiceKind
from conveyor_sdk.carrier.exchange import PROCESS_METHOD, WRITE_METHOD
from conveyor_sdk.wire import lookup_pb2, record_pb2, sink_pb2, transform_pb2
from conveyor_sidecar.core.effects import PauseService
from conveyor_sidecar.routing.routing_table import RoutingTable
from conveyor_sidecar.routing.services.lookups import FIND_METHOD
from conveyor_sidecar.routing.services.service_connections import ServiceConnections

_REQUESTS = {
    ServiceKind.TRANSFORM: (PROCESS_METHOD, transform_pb2.TransformRequest),
    ServiceKind.SINK: (WRITE_METHOD, sink_pb2.SinkRequest),
    ServiceKind.LOOKUP: (FIND_METHOD, lookup_pb2.LookupRequest),
}


def send_pause(table: RoutingTable, connections: ServiceConnections, effect: PauseService) -> None:
    """Send the pause as a call without records, on the connection that only the SDK accepts."""
    service = table.routes.services.get(effect.service_id)
    if service is None or (connection := connections.line(service.endpoint)) is None:
        return
    pipeline, stage, _ = effect.instance
    call = record_pb2.Call(
        service=service.name,
        pipeline=pipeline,
        stage=table.routes.call_names(pipeline, stage)[0],
        pause_ms=effect.duration_ms,
        pause_reason=effect.reason,
    )
    method, request = _REQUESTS[service.kind]
    connection.call(method, request(call=call).SerializeToString(), answered=lambda *_: None)

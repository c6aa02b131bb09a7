"""Registers this sidecar and its local services with the routers.

A registration replaces all of the sidecar's services atomically. It is resent whenever a scan finds
a change or the routers report that they do not know the sidecar. The routers omit any service that
another live sidecar registered first, and list it in the response. Such a conflict is logged once
per holder and does not block the other services. Neither does a service with an invalid name or
value: if the routers reject a registration, the sidecar runs their validation locally and omits the
services that fail it.

A service's ID is `<sidecar id>/<port>/<name>`, which is stable across restarts of either process.
If a process has two services with one name, such as a source and a sink, the last part is
`<name>.<kind>`. A process without `ServiceInfo` is registered once per listed kind, as
`<kind>-<port>` with its reflection results, so that a manifest can bind it with `match`.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from conveyor_config import SidecarSettings
from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.convert.connectors import host_offer
from conveyor_grpc.convert.failures import to_control_error
from conveyor_grpc.convert.services import NO_PARTITIONS, local_offer
from conveyor_grpc.errors import InvalidRequestError
from conveyor_grpc.wire import registry_pb2
from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_sdk.wire import info_pb2
from conveyor_sidecar.core.options import EngineOptions
from conveyor_sidecar.discovery import DescribedService, FoundProcess, connector_host
from conveyor_sidecar.worker import ALONE, Worker

logger = logging.getLogger(__name__)

_KIND = {
    "source": info_pb2.KIND_SOURCE,
    "transform": info_pb2.KIND_TRANSFORM,
    "sink": info_pb2.KIND_SINK,
    "lookup": info_pb2.KIND_LOOKUP,
}
SECOND_CHANCE_S = 30.0
"""A withdrawn service is retried after this time, as its process may have been replaced."""
_GRPC_SERVICES_MAX = 64
_GRPC_SERVICE_CHARACTERS_MAX = 253


@dataclass(frozen=True, slots=True)
class SidecarIdentity:
    """The sidecar's own details in a registration."""

    sidecar_id: str
    boot_id: str
    pod_name: str = "unknown"
    namespace: str = "default"
    version: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    worker: Worker = ALONE


class Registrar:
    """Sends registrations, and tracks withdrawn, invalid and conflicting services."""

    def __init__(self, client: SidecarClient, identity: SidecarIdentity) -> None:
        self._client = client
        self._identity = identity
        self._withdrawn: dict[str, tuple[str, float]] = {}
        self._unfit: dict[str, str] = {}
        self._registered_s = 0.0
        self.conflicts: dict[str, str] = {}
        self.is_incomplete = False
        """Whether the routers recorded only part of the services' descriptions."""
        self.registrations_total = 0

    def withdraw(self, service_id: str, reason: str) -> None:
        """Report a service as unhealthy, with this reason, from the next registration on."""
        self._withdrawn[service_id] = reason, asyncio.get_running_loop().time()

    def restore(self, service_id: str) -> bool:
        """Clear a service's withdrawal. Return True if it had been withdrawn."""
        return self._withdrawn.pop(service_id, None) is not None

    @property
    def second_chances(self) -> list[str]:
        """The services that have been withdrawn long enough to be retried."""
        before = asyncio.get_running_loop().time() - SECOND_CHANCE_S
        return [one for one, (_, since) in self._withdrawn.items() if since <= before]

    @property
    def age_s(self) -> float:
        """The seconds since the latest registration."""
        return asyncio.get_running_loop().time() - self._registered_s

    async def register(
        self, endpoint: str, processes: Iterable[FoundProcess]
    ) -> wire.RegisterSidecarResponse:
        """Replace the routers' record of this sidecar and its services.

        Raises:
            ControlError: The registration failed or its outcome is unknown; retry it.
        """
        identity = self._identity
        processes = tuple(processes)
        offer = self._offer(processes)
        found = [one for each in processes for one in local_services(identity.sidecar_id, each)]
        services = identity.worker.part_of(found)
        for service in services:
            if service.service_id in self._withdrawn:
                service.health = registry_pb2.SERVICE_HEALTH_UNHEALTHY
                service.reason = self._withdrawn[service.service_id][0][:256]
            elif service.description.problem:
                service.health = registry_pb2.SERVICE_HEALTH_UNHEALTHY
                service.reason = service.description.problem[:256]
            elif service.description.no_partitions:
                service.health = registry_pb2.SERVICE_HEALTH_UNHEALTHY
                service.reason = NO_PARTITIONS
        if self._unfit or len({service.service_id for service in services}) < len(services):
            services = self._fit(services)
        try:
            response = await self._send(endpoint, services, offer)
        except InvalidRequestError:
            services = self._fit(services)
            response = await self._send(endpoint, services, offer)
        self.registrations_total += 1
        self._registered_s = asyncio.get_running_loop().time()
        logger.info(
            "registered at revision %d with %d services",
            response.revision,
            len(services) - len(response.conflicts),
        )
        self._note_conflicts(response.conflicts)
        self.is_incomplete = response.incomplete
        return response

    async def _send(
        self,
        endpoint: str,
        services: list[wire.LocalService],
        offer: info_pb2.ConnectorOffer | None,
    ) -> wire.RegisterSidecarResponse:
        identity = self._identity
        return await self._client.register_sidecar(
            wire.RegisterSidecarRequest(
                sidecar_id=identity.sidecar_id,
                boot_id=identity.boot_id,
                endpoint=endpoint,
                pod_name=identity.pod_name,
                namespace=identity.namespace,
                labels=identity.labels,
                version=identity.version,
                services=services,
                worker_of=identity.worker.worker_of,
                connectors=offer,
            )
        )

    def _offer(self, processes: Iterable[FoundProcess]) -> info_pb2.ConnectorOffer | None:
        """Return the offer of the connector host, which belongs to the first worker."""
        host = connector_host(processes)
        if host is None or self._identity.worker.number != 1:
            return None
        offer = info_pb2.ConnectorOffer.FromString(host.connectors or b"")
        try:
            host_offer(offer)
        except ValueError as error:
            logger.warning("skipping the connector host: %s", to_control_error(error))
            return None
        return offer

    def _fit(self, services: list[wire.LocalService]) -> list[wire.LocalService]:
        """Return the valid services, and log the reason for each invalid one once."""
        fit: dict[str, wire.LocalService] = {}
        unfit: dict[str, str] = {}
        for service in services:
            reason = "" if service.service_id not in fit else "its process describes it twice"
            try:
                local_offer(service, self._identity.namespace)
            except (InvalidRequestError, ValueError) as error:
                reason = str(to_control_error(error))
            if not reason:
                fit[service.service_id] = service
                continue
            unfit[service.service_id] = reason
            if self._unfit.get(service.service_id) != reason:
                text = "skipping service %s, which cannot be registered: %s"
                logger.warning(text, service.service_id, reason)
        self._unfit = unfit
        return list(fit.values())

    def _note_conflicts(self, conflicts: Iterable[wire.ServiceConflict]) -> None:
        present = {}
        for item in conflicts:
            item_id, holder = item.service_id, item.held_by_sidecar_id
            present[item_id] = item.reason or holder
            if self.conflicts.get(item_id) == present[item_id]:
                continue
            if item.reason:
                logger.warning("service %s is not registered for now: %s", item_id, item.reason)
            else:
                logger.warning(
                    "service %s is already registered by sidecar %s, which keeps it; narrow "
                    "DISCOVERY_START_PORT..DISCOVERY_END_PORT on one of the two sidecars",
                    item_id,
                    holder,
                )
        self.conflicts = present


def service_id(sidecar_id: str, endpoint: str, name: str) -> str:
    """Return a local service's ID, which is stable across restarts of both processes."""
    return f"{sidecar_id}/{place_of(endpoint)}/{name}"


def place_of(endpoint: str) -> str:
    """Return the port or socket name that identifies a local process."""
    return endpoint.rpartition("/" if endpoint.startswith("unix:") else ":")[2]


def local_services(sidecar_id: str, found: FoundProcess) -> list[wire.LocalService]:
    """Return the registration entries for one process."""
    listed = [name for name in found.listed if len(name) <= _GRPC_SERVICE_CHARACTERS_MAX]
    if found.described:
        kinds = Counter(name for name, _ in {(one.name, one.kind) for one in found.services})
        return [
            wire.LocalService(
                service_id=service_id(
                    sidecar_id,
                    found.endpoint,
                    service.name if kinds[service.name] == 1 else f"{service.name}.{service.kind}",
                ),
                description=description(service),
                endpoint=found.endpoint,
                grpc_services=listed[:_GRPC_SERVICES_MAX],
            )
            for service in found.services
        ]
    place = re.sub("[^a-z0-9]+", "-", place_of(found.endpoint).lower()).strip("-")[:50]
    return [
        wire.LocalService(
            service_id=service_id(sidecar_id, found.endpoint, kind),
            description=info_pb2.ServiceDescription(name=f"{kind}-{place}", kind=_KIND[kind]),
            endpoint=found.endpoint,
            grpc_services=listed[:_GRPC_SERVICES_MAX],
            undescribed=True,
        )
        for kind in found.kinds
    ]


def description(service: DescribedService) -> info_pb2.ServiceDescription:
    """Convert a service's description to the message sent to the routers."""
    message = info_pb2.ServiceDescription(
        name=service.name,
        kind=_KIND[service.kind],
        version=service.version,
        labels=dict(service.labels),
        batch_records_max=service.batch_records_max,
        batch_bytes_max=service.batch_bytes_max,
        concurrency_max=service.concurrency_max,
        partitions=service.partitions,
        stable_offsets=service.stable_offsets,
        bounded=service.hears_of_end if service.kind == "transform" else service.bounded,
        hears_of_end=service.hears_of_end and service.kind == "sink",
        idempotent=service.idempotent,
        transactional=service.transactional,
        database=service.database,
        no_partitions=service.no_partitions,
        push=service.push,
        accepts_tables=service.accepts_tables,
        origin=service.origin,
        hears_early=service.hears_early,
        needs_order=service.needs_order,
        needs_partition_order=service.needs_partition_order,
        needs_stable_offsets=service.needs_stable_offsets,
        database_problem=service.database_problem,
        config_digest=service.config_digest,
        problem=service.problem,
        uses_local_paths=service.uses_local_paths,
        takes_ticks=service.takes_ticks,
    )
    if service.call_timeout_ms:
        message.call_timeout.FromMilliseconds(service.call_timeout_ms)
    if service.prepared_timeout_ms:
        message.prepared_timeout.FromMilliseconds(service.prepared_timeout_ms)
    return message


def engine_options(
    settings: SidecarSettings,
    identity: SidecarIdentity,
    response: wire.RegisterSidecarResponse,
) -> EngineOptions:
    """Build the engine's options from the settings and any limits that the cluster sets."""
    options = EngineOptions(
        sidecar_id=identity.sidecar_id,
        boot_id=identity.boot_id,
        cluster_id=response.cluster_id,
        retained_bytes_max=settings.data_plane.retained_bytes_max,
        resume_ms=settings.data_plane.resume_timeout_ms,
        fast_path=settings.data_plane.fast_path,
    )
    limits = response.buffer
    return replace(
        options,
        records_max=limits.total_records_max or options.records_max,
        stage_records_max=limits.stage_records_max or options.stage_records_max,
        backpressure_threshold=limits.backpressure_threshold or options.backpressure_threshold,
    )

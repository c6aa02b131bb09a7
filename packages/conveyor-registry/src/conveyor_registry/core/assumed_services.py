"""The services that a forecast assumes connector hosts will build.

Only a host can tell what a configuration is capable of. A forecast assumes that the host accepts
it, and that the service supports the pipeline's guarantee.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from conveyor_raft.router import RouterState, ServiceRecord, ServiceType
from conveyor_registry.core.hosting import PipelineHosts
from conveyor_registry.core.load import Load
from conveyor_registry.core.matching import Matcher, config_digest, parsed_pipeline
from conveyor_registry.model import DocumentRefused, StageConnector


def assumed_services(state: RouterState) -> Iterator[tuple[str, str, ServiceRecord]]:
    """Yield the pipeline, stage and service for every service that a host has yet to build."""
    records = [one for one in state.pipelines.values() if one.hosts and not one.deleting]
    if not records:
        return
    matcher = Matcher(state)
    for record in records:
        try:
            pipeline = parsed_pipeline(record.manifest)
        except DocumentRefused:
            continue
        hosts = PipelineHosts(state, record, pipeline, matcher, Load(state))
        for stage, one in hosts.stages.items():
            digest = config_digest(record, stage, one.connector)
            for sidecar_id in one.starting:
                service = _service(state, sidecar_id, one.connector)
                yield record.pipeline_id, stage, replace(service, config_digest=digest, origin="")


def _service(state: RouterState, sidecar_id: str, connector: StageConnector) -> ServiceRecord:
    """Return the service of the stage's previous configuration, or else a capable one."""
    sidecar = state.sidecars[sidecar_id]
    for old in filter(None, map(state.services.get, sidecar.service_ids)):
        if old.service_name == connector.service and not old.problem:
            return old
    return ServiceRecord(
        service_id=f"{sidecar_id}/{connector.service}",
        service_name=connector.service,
        service_type=ServiceType(connector.kind),
        endpoint=sidecar.endpoint,
        sidecar_id=sidecar_id,
        namespace=sidecar.namespace,
        no_partitions=True,
        stable_offsets=True,
        idempotent=True,
        transactional=True,
    )

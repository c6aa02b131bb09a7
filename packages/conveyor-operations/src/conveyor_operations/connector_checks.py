"""Check the connector stages of manifests from the hosts that could run them.

The manifests need not be applied, and nothing is changed. The routers list the hosts. Each host's
sidecar is then called directly and resolves the secrets, so the caller never sees them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from conveyor_grpc.clients import ConnectorChecksClient, RouterAdminClient
from conveyor_grpc.convert.connectors import offer_fits
from conveyor_grpc.errors import ControlError, DeniedError, UnauthenticatedError
from conveyor_grpc.wire.connector_checks_pb2 import CheckConnectorRequest
from conveyor_grpc.wire.sidecar_pb2 import Sidecar
from conveyor_operations.dead_letters.sidecars import Connect
from conveyor_registry.model import (
    Document,
    Pipeline,
    ServiceDocument,
    StageConnector,
    connector_of,
    parse_document,
)
from conveyor_sdk.wire import info_pb2
from conveyor_sdk.wire.connectors_pb2 import ConnectorFinding

AT_ONCE_MAX = 4
_KINDS = ("Source", "Transform", "Sink")


@dataclass(frozen=True, slots=True)
class StageCheck:
    """The result of checking one stage from one host.

    Attributes:
        pipeline: The pipeline, as `namespace/name`.
        stage: The stage's ID.
        connector: The connector's name.
        host: The ID of the host's sidecar, or an empty string if no host fits the stage.
        findings: At least one finding, with `subject`, `status`, `message` and `remedy`.
    """

    pipeline: str
    stage: str
    connector: str
    host: str
    findings: tuple[ConnectorFinding, ...]

    @property
    def failed(self) -> bool:
        """Whether a finding is an error."""
        return any(finding.status == "error" for finding in self.findings)


async def check_connectors(
    client: RouterAdminClient, documents: Sequence[Document], connect: Connect
) -> list[StageCheck]:
    """Check each connector stage of the pipelines in `documents`, from every host that fits it.

    Args:
        client: The routers' client.
        documents: The manifests. Service documents that they lack are read from the cluster.
        connect: Returns a channel to a sidecar.

    Raises:
        ControlError: The routers are unavailable, or the caller is not an operator of a namespace.
    """
    pipelines = [one for one in documents if isinstance(one, Pipeline)]
    slots, results = asyncio.Semaphore(AT_ONCE_MAX), []
    for namespace in dict.fromkeys(one.metadata.namespace for one in pipelines):
        services = await _service_documents(client, namespace, documents)
        sidecars = [
            r.sidecar for r in (await client.list("Sidecar", namespace=namespace)).resources
        ]
        hosts = [one for one in sidecars if one.HasField("connectors") and not one.draining]
        checks = [
            _check(name, stage, connector, host, connect, slots=slots)
            for pipeline in pipelines
            if pipeline.metadata.namespace == namespace
            for name, stage, connector in _connectors(pipeline, services)
            for host in _fitting(hosts, connector)
        ]
        for result in await asyncio.gather(*checks, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            results.append(result)
    return results


async def _service_documents(
    client: RouterAdminClient, namespace: str, given: Sequence[Document]
) -> dict[tuple[str, str], ServiceDocument]:
    listings = [await client.list(kind, namespace=namespace) for kind in _KINDS]
    applied = [parse_document(one.document) for listing in listings for one in listing.resources]
    return {
        (one.kind, one.metadata.name): one
        for one in (*applied, *given)
        if isinstance(one, ServiceDocument) and one.metadata.namespace == namespace
    }


def _connectors(
    pipeline: Pipeline, services: Mapping[tuple[str, str], ServiceDocument]
) -> list[tuple[str, str, StageConnector]]:
    name = f"{pipeline.metadata.namespace}/{pipeline.metadata.name}"
    return [
        (name, stage.id, connector)
        for stage in pipeline.stages
        if (connector := connector_of(name, stage, services.get((stage.kind, stage.service))))
    ]


def _kind(connector: StageConnector) -> info_pb2.Kind.ValueType:
    return info_pb2.Kind.Value(f"KIND_{connector.kind.upper()}")


def _fitting(hosts: Sequence[Sidecar], connector: StageConnector) -> Sequence[Sidecar | None]:
    """Return the hosts that can run a stage, else those that can say why not, else `[None]`."""
    fitting = [one for one in hosts if offer_fits(one.connectors, connector)]
    runnable = info_pb2.OfferedConnector(name=connector.name, kind=_kind(connector))
    if not fitting:
        return [None]
    return [one for one in fitting if runnable in one.connectors.types] or fitting


async def _check(
    pipeline: str,
    stage: str,
    connector: StageConnector,
    host: Sidecar | None,
    connect: Connect,
    *,
    slots: asyncio.Semaphore,
) -> StageCheck:
    result = partial(StageCheck, pipeline, stage, connector.name)
    failure = partial(ConnectorFinding, subject="host", status="error")
    if host is None:
        labels = ", ".join(map("=".join, sorted(connector.labels.items())))
        message = f"no connector host of the namespace offers the {connector}"
        message += f" with the labels {labels}" if labels else ""
        return result("", (failure(message=message, remedy="Start `conveyor-connectors`."),))
    request = CheckConnectorRequest(
        pipeline=pipeline,
        stage=stage,
        service=connector.service,
        connector=connector.name,
        kind=_kind(connector),
        config=connector.config,
    )
    try:
        async with slots, connect(host.endpoint) as channel:
            findings = await ConnectorChecksClient(channel).check(request)
    except (DeniedError, UnauthenticatedError):
        raise
    except ControlError as error:
        remedy = f"Check that the host is running, and that {host.endpoint} is reachable from here."
        findings = [failure(message=str(error), remedy=remedy)]
    return result(host.sidecar_id, tuple(findings))

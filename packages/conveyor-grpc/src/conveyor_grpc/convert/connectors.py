"""Converts connector hosts' offers, and reads the stages to host from a routing table."""

from __future__ import annotations

import logging

from conveyor_grpc.convert.services import KIND_OF_TYPE, TYPE_OF_KIND
from conveyor_grpc.wire import table_pb2
from conveyor_raft.router.parts import CONNECTORS_MAX, HostOffer, OfferedConnector
from conveyor_raft.router.records import HostRecord, ServiceType
from conveyor_registry import model
from conveyor_registry.core.matching import parsed_document, parsed_pipeline
from conveyor_sdk.wire import connectors_pb2, info_pb2

_log = logging.getLogger(__name__)


def host_offer(offer: info_pb2.ConnectorOffer) -> HostOffer:
    """Validate a host's offer. Connectors of a kind that this release lacks are omitted.

    Raises:
        pydantic.ValidationError: A name or label is out of bounds.
    """
    known = [one for one in offer.types if one.kind in TYPE_OF_KIND][:CONNECTORS_MAX]
    return HostOffer(
        connectors=tuple(
            OfferedConnector(name=one.name, kind=TYPE_OF_KIND[one.kind], problem=one.problem[:512])
            for one in known
        ),
        labels=dict(offer.labels),
    )


def host_message(host: HostRecord) -> info_pb2.ConnectorOffer:
    """Return the offer of a registered host."""
    return info_pb2.ConnectorOffer(
        types=[
            info_pb2.OfferedConnector(
                name=one.name, kind=KIND_OF_TYPE[one.kind], problem=one.problem
            )
            for one in host.connectors
        ],
        labels=host.labels,
    )


def offer_fits(offer: info_pb2.ConnectorOffer, connector: model.StageConnector) -> bool:
    """Return whether a host has a stage's labels and lists its type, even with a problem."""
    wanted = connector.name, KIND_OF_TYPE[ServiceType(connector.kind)]
    return connector.fits(offer.labels) and any((o.name, o.kind) == wanted for o in offer.types)


def hosted_stages(table: table_pb2.SidecarTable) -> list[connectors_pb2.ConnectorStage]:
    """Return the stages that the host of the table's sidecar must run.

    The caller resolves `written_config` and fills in `config`, `secrets` and `problem`.
    """
    found = []
    for entry in table.pipelines:
        if own := [one for one in entry.hosted if table.sidecar_id in one.sidecar_ids]:
            try:
                found += _stages(entry, own)
            except model.DocumentRefused as error:
                _log.warning("the connectors of %s cannot run here: %s", entry.pipeline, error)
    return found


def _stages(
    entry: table_pb2.TablePipeline, own: list[table_pb2.HostedStage]
) -> list[connectors_pb2.ConnectorStage]:
    pipeline = parsed_pipeline(entry.manifest)
    documents = {(one.kind, one.name): parsed_document(one.document) for one in entry.documents}
    found = []
    for hosted in own:
        stage = pipeline.stage(hosted.stage)
        document = documents.get((stage.kind, stage.service))
        found.append(
            connectors_pb2.ConnectorStage(
                pipeline=entry.pipeline,
                stage=stage.id,
                service=hosted.service,
                connector=stage.connector(document) or "",
                kind=KIND_OF_TYPE[ServiceType(stage.kind)],
                config_digest=hosted.config_digest,
                written_config=stage.resolved(document).config,
                storage_id=entry.storage_ids.get(stage.id, stage.id),
                incarnation=entry.incarnation,
            )
        )
    return found

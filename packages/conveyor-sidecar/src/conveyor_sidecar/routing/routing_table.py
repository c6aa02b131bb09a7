"""Translates the routers' table into this sidecar's routes and swaps them atomically.

The routers send a complete `conveyor.control.v1.SidecarTable`. `translate` converts it to an
immutable `Routes`, which holds the engine's table (stages, edges with compiled conditions,
instances and partitions) and the data needed to perform effects (service addresses, which stages
have keyed edges, and dead-letter limits). `RoutingTable` holds the current routes. A swap is a
single assignment, so a partial table is never visible.

A pipeline whose manifests cannot be parsed, for example because a newer release wrote them, is
skipped with a warning. The other pipelines still run.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from conveyor_grpc.convert.positions import cuts_of
from conveyor_grpc.wire import table_pb2
from conveyor_registry import model
from conveyor_registry.core.shadows import Shadow, shadow_of
from conveyor_registry.model.storage_ids import identity
from conveyor_sidecar.core import table as routes
from conveyor_sidecar.core.stage.quarantine import Quarantine
from conveyor_sidecar.dead_letters import DeadLetterLimits
from conveyor_sidecar.routing.rate_limits import with_rate_limits
from conveyor_sidecar.routing.services.record_inspector import RecordInspector
from conveyor_sidecar.routing.services.secrets import text_config
from conveyor_sidecar.routing.services.static_endpoints import StaticEndpoint
from conveyor_sidecar.routing.table_outputs import table_output

logger = logging.getLogger(__name__)

_RUNNING_PHASES = frozenset({"Running", "Draining"})
_KINDS = {
    model.ServiceKind.SOURCE: routes.StageKind.SOURCE,
    model.ServiceKind.TRANSFORM: routes.StageKind.TRANSFORM,
    model.ServiceKind.SINK: routes.StageKind.SINK,
    # To the engine a lookup is a transform with one output per input.
    model.ServiceKind.LOOKUP: routes.StageKind.TRANSFORM,
}


@dataclass(frozen=True, slots=True)
class LocalService:
    """A service to which the routing table assigns work through this sidecar.

    For a service that is only declared in a manifest, `static` is set and `endpoint` is the name of
    that static endpoint.
    """

    service_id: str
    endpoint: str
    name: str
    kind: model.ServiceKind
    concurrency_max: int = 1
    batch_records_max: int = 0
    batch_bytes_max: int = 0
    push: bool = False
    transactional: bool = False
    static: StaticEndpoint | None = None
    hears_early: bool = False


@dataclass(frozen=True, slots=True)
class StageFacts:
    """The properties of a stage that its calls need and the engine does not."""

    kind: model.ServiceKind
    service: str
    keyed: bool = False
    stable_offsets: bool = False
    cache_ms: int = 0
    miss: model.Miss = model.Miss.PASS
    incarnation: int = 0
    """The pipeline's incarnation."""
    database: str = ""
    """The database that the service must use, or an empty string for any."""
    seeks: int = 0
    """Increases with each seek of an upstream source."""
    storage_id: str = ""
    """The stage name sent in calls, or an empty string for the stage ID."""
    identity: str = ""
    """The name under which its dead letters are stored, or an empty string for the stage ID."""
    renamed: Mapping[str, str] = field(default_factory=dict)
    """Maps previous stage IDs to current ones, for routes in outputs stored before a rename."""
    table_output: routes.TableOutput = routes.TableOutput.ROWS
    origin: str = ""
    """For a source, the input to which its positions belong, or an empty string if unknown."""
    shadow: Shadow | None = None


@dataclass(frozen=True, slots=True)
class Routes:
    """A translated routing table."""

    table: routes.Table = field(default_factory=routes.Table)
    services: Mapping[str, LocalService] = field(default_factory=dict)
    stages: Mapping[tuple[str, str], StageFacts] = field(default_factory=dict)
    dead_letters: Mapping[str, DeadLetterLimits] = field(default_factory=dict)
    records: RecordInspector = field(default_factory=RecordInspector)
    parts: Mapping[str, Part] = field(default_factory=dict, repr=False)
    """The translation of each running pipeline, for reuse with the next table."""

    def call_names(self, pipeline: str, stage: str) -> tuple[str, str]:
        """Return `stage` and `manifest_stage` for the calls of a stage."""
        facts = self.stages.get((pipeline, stage))
        return (facts.storage_id, stage) if facts and facts.storage_id else (stage, "")

    @property
    def peer_endpoints(self) -> frozenset[str]:
        """The sidecar addresses that this table allows connections to."""
        return frozenset(
            instance.endpoint
            for pipeline in self.table.pipelines.values()
            for instance in pipeline.instances
        )

    @property
    def service_endpoints(self) -> frozenset[str]:
        """The service addresses that this table allows connections to."""
        return frozenset(service.endpoint for service in self.services.values())


class RoutingTable:
    """Holds the current routes, which map pipeline stages to endpoints."""

    def __init__(self) -> None:
        self.routes = Routes()

    def endpoints(self, pipeline: str, stage: str) -> tuple[str, ...]:
        """Return the endpoints of a stage's stable instances; empty if the stage is unknown."""
        found = self.routes.table.pipelines.get(pipeline)
        return tuple(item.endpoint for item in found.stable_instances_of(stage)) if found else ()

    def swap(self, new: Routes) -> Routes:
        """Replace the routes and return the previous ones."""
        old, self.routes = self.routes, new
        return old


@dataclass(frozen=True, slots=True)
class Part:
    """One pipeline's share of a table."""

    entry: bytes
    """The serialized table entry, used to detect changes."""
    pipeline: routes.Pipeline
    services: Mapping[str, LocalService]
    stages: Mapping[tuple[str, str], StageFacts]
    dead_letters: DeadLetterLimits


def translate(table: table_pb2.SidecarTable, before: Routes | None = None) -> Routes:
    """Translate a table from the routers, reusing unchanged pipelines from `before`."""
    before = before or Routes()
    records = before.records
    parts: list[Part] = []
    for entry in table.pipelines:
        if entry.phase not in _RUNNING_PHASES or _only_hosts(entry, table.sidecar_id):
            continue
        known = before.parts.get(entry.pipeline)
        if known is not None and known.entry == _bytes_of(entry):
            parts.append(known)
            continue
        try:
            parts.append(_part(entry, table.sidecar_id, records, before.services))
        except (model.DocumentRefused, model.PredicateError, KeyError) as error:
            logger.warning("pipeline %s cannot run here: %s", entry.pipeline, error)
    running = {part.pipeline.name: part.pipeline for part in parts}
    return Routes(
        table=routes.Table(
            revision=table.revision,
            pipelines=running,
            idle={
                routes.PartitionKey(entry.pipeline, one.stage, one.partition): one.term
                for entry in table.pipelines
                if entry.pipeline not in running
                for one in _partitions(entry, table.sidecar_id)
            },
        ),
        services={key: value for part in parts for key, value in part.services.items()},
        stages={key: value for part in parts for key, value in part.stages.items()},
        dead_letters={part.pipeline.name: part.dead_letters for part in parts},
        records=records,
        parts={part.pipeline.name: part for part in parts},
    )


def _only_hosts(entry: table_pb2.TablePipeline, sidecar_id: str) -> bool:
    """Return whether a pipeline is in the table only so that its connectors are configured."""
    return bool(entry.hosted) and all(one.sidecar_id != sidecar_id for one in entry.instances)


def _bytes_of(entry: table_pb2.TablePipeline) -> bytes:
    return entry.SerializeToString(deterministic=True)


def _part(
    entry: table_pb2.TablePipeline,
    sidecar_id: str,
    records: RecordInspector,
    before: Mapping[str, LocalService],
) -> Part:
    pipeline = model.Pipeline.parse(entry.manifest)
    documents = {(o.kind, o.name): model.ServiceDocument.parse(o.document) for o in entry.documents}
    offers = {item.stage: item for item in entry.instances if not item.canary}
    keyed = {edge.from_stage for edge in pipeline.edges if edge.order is model.Order.KEY}
    spilling = [edge.from_stage for edge in pipeline.edges if edge.slow is model.Slow.SPILL]
    graph = model.Graph.of(pipeline)
    spills, seeks = graph.ancestors(spilling), _seeks(entry, pipeline, graph)
    stages: dict[str, routes.Stage] = {}
    facts: dict[tuple[str, str], StageFacts] = {}
    renamed = _renamed(entry, pipeline)
    for stage in pipeline.stages:
        document = documents.get((stage.kind.value, stage.service))
        stages[stage.id] = built = replace(
            _stage(stage, document, offers.get(stage.id)),
            spills=stage.id in spills,
            trial=entry.trials.get(stage.id, 0),
            canary_share=stage.canary.share if stage.canary and stage.id in entry.trials else 0,
            quarantine=_quarantine(entry, stage.id),
            identity=_identity(entry, stage.id),
            table_output=table_output(pipeline, stage.id, entry.table_stages),
            seeks=seeks[stage.id],
        )
        facts[entry.pipeline, stage.id] = StageFacts(
            kind=stage.kind,
            service=stage.service,
            keyed=stage.id in keyed,
            stable_offsets=built.stable_offsets,
            cache_ms=stage.cache_ms or 0,
            miss=stage.on_miss,
            incarnation=entry.incarnation,
            database=entry.databases.get(stage.id, ""),
            seeks=seeks[stage.id],
            storage_id=entry.storage_ids.get(stage.id, ""),
            identity=built.identity,
            renamed=renamed,
            table_output=built.table_output,
            origin=entry.origins.get(stage.id, ""),
            shadow=shadow_of(stage, document, entry.incarnation),
        )
    letters = pipeline.spec.dead_letters
    return Part(
        entry=_bytes_of(entry),
        pipeline=_pipeline(entry, sidecar_id, pipeline, stages, records),
        services=_local_services(entry, sidecar_id, pipeline, documents, before),
        stages=facts,
        dead_letters=DeadLetterLimits(letters.bytes, letters.keep_ms),
    )


def _pipeline(
    entry: table_pb2.TablePipeline,
    sidecar_id: str,
    pipeline: model.Pipeline,
    stages: dict[str, routes.Stage],
    records: RecordInspector,
) -> routes.Pipeline:
    built = routes.Pipeline(
        name=entry.pipeline,
        version=entry.version,
        stages=stages,
        edges=tuple(_edge(edge, records) for edge in pipeline.edges),
        instances=tuple(_instance(item) for item in entry.instances),
        partitions=_partitions(entry, sidecar_id),
        stage_sizes=dict(entry.stage_sizes),
        is_exactly_once=pipeline.delivery is model.Delivery.EXACTLY_ONCE,
        incarnation=entry.incarnation,
    )
    return with_rate_limits(pipeline, built)


def _local_services(
    entry: table_pb2.TablePipeline,
    sidecar_id: str,
    pipeline: model.Pipeline,
    documents: Mapping[tuple[str, str], model.ServiceDocument],
    before: Mapping[str, LocalService],
) -> dict[str, LocalService]:
    services: dict[str, LocalService] = {}
    for item in entry.instances:
        if item.sidecar_id == sidecar_id:
            stage = pipeline.stage(item.stage)
            document = documents.get((stage.kind.value, stage.service))
            static = _static(item, document, before.get(_service_id(item)))
            services[_service_id(item)] = _service(item, stage, static)
    return services


def _renamed(entry: table_pb2.TablePipeline, pipeline: model.Pipeline) -> dict[str, str]:
    """Map original and previous stage IDs that are no longer in use to current IDs."""
    ids = {stage.id for stage in pipeline.stages}
    first = {identity(entry.storage_ids, stage): stage for stage in ids}
    previous = {stage.renamed_from: stage.id for stage in pipeline.stages if stage.renamed_from}
    return {old: new for old, new in (first | previous).items() if old not in ids}


def _seeks(
    entry: table_pb2.TablePipeline, pipeline: model.Pipeline, graph: model.Graph
) -> Counter[str]:
    """Return, for each stage, the sum of the seek counters of its upstream sources."""
    seeks: Counter[str] = Counter()
    for stage in pipeline.stages:
        if stage.kind is model.ServiceKind.SOURCE and stage.id in entry.seeks:
            seeks.update(dict.fromkeys(graph.descendants([stage.id]), entry.seeks[stage.id]))
    return seeks


def _identity(entry: table_pb2.TablePipeline, stage: str) -> str:
    """Return a stage's name in record IDs; empty if it was never renamed or reset."""
    return identity(entry.storage_ids, stage) if stage in entry.storage_ids else ""


def _quarantine(entry: table_pb2.TablePipeline, stage_id: str) -> Quarantine:
    """Return the records that must not reach a stage's service."""
    return Quarantine.of(
        (record.fingerprint, record.size) for record in entry.quarantine if record.stage == stage_id
    )


def _stage(
    stage: model.Stage,
    document: model.ServiceDocument | None,
    instance: table_pb2.StageInstance | None,
) -> routes.Stage:
    resolved = stage.resolved(document)
    timeout_ms = resolved.timeout_ms
    stable = has_windows = False
    if instance is not None:
        said = instance.capabilities
        stable = said.stable_offsets
        has_windows = said.bounded and stage.kind is model.ServiceKind.TRANSFORM
        by_manifest = stage.timeout_ms is not None or (
            document is not None and document.spec.timeout_ms is not None
        )
        if said.HasField("call_timeout") and not by_manifest:
            timeout_ms = said.call_timeout.ToMilliseconds() or timeout_ms
    if document is not None and document.spec.declares is not None:
        stable = stable or document.spec.declares.stable_offsets
    watermark = stage.watermark or model.WatermarkPolicy()
    return routes.Stage(
        name=stage.id,
        kind=_KINDS[stage.kind],
        retry=routes.RetryPolicy(
            attempts=stage.retry.attempts,
            backoff_ms=stage.retry.backoff_ms,
            backoff_max_ms=stage.retry.max_ms,
            jitter=stage.retry.jitter,
        ),
        batch=routes.BatchPolicy(*resolved.batch),
        timeout_ms=timeout_ms,
        # A connector receives its config, with its secrets, once from its host.
        config=text_config({} if stage.connector(document) else dict(resolved.config)),
        stable_offsets=stable,
        watermark=routes.WatermarkPolicy(
            disorder_ms=watermark.max_out_of_orderness_ms, idle_ms=watermark.idle_timeout_ms
        ),
        has_windows=has_windows,
        breaker=stage.breaker,
        retry_budget=stage.retry_budget,
        slow_start_ms=stage.slow_start.window_ms if stage.slow_start else 0,
        load_balancing=stage.load_balancing,
    )


def _edge(edge: model.Edge, records: RecordInspector) -> routes.Edge:
    return routes.Edge(
        producer=edge.from_stage,
        consumer=edge.to_stage,
        order=routes.Order(edge.order.value),
        slow=routes.Slow(edge.slow.value),
        spill_bytes=edge.spill_bytes_max,
        timeout_ms=edge.wait_timeout_ms,
        condition=None
        if edge.when is None
        else records.condition(model.parse_predicate(edge.when)),
    )


def _service_id(item: table_pb2.StageInstance) -> str:
    """Return the service's ID, or derive one for a service with a static endpoint."""
    return item.service_id or f"{item.service_endpoint}/{item.capabilities.name or item.stage}"


def _instance(item: table_pb2.StageInstance) -> routes.Instance:
    return routes.Instance(
        stage=item.stage,
        index=item.index,
        term=item.term,
        sidecar_id=item.sidecar_id,
        endpoint=item.sidecar_endpoint,
        service_id=_service_id(item),
        boot_id=item.boot_id,
        leaving=item.leaving,
        deserted=item.deserted,
        canary=item.canary,
        zone=item.zone,
        weight=item.weight if item.HasField("weight") else 1,
    )


def _partitions(
    entry: table_pb2.TablePipeline, sidecar_id: str
) -> tuple[routes.SourcePartition, ...]:
    """Return this sidecar's source partitions of a pipeline, including pushed ones."""
    pushed = [
        routes.pushed_partition(_instance(item), entry.phase == "Draining")
        for item in entry.instances
        if item.sidecar_id == sidecar_id and item.capabilities.push
    ]
    found = (*map(_partition, entry.partitions), *pushed)
    if entry.origins and (other := _other_origins(entry, sidecar_id)):
        found = tuple(replace(one, draining=True) if one.stage in other else one for one in found)
    if not entry.storage_ids:
        return found
    return tuple(replace(one, identity=_identity(entry, one.stage)) for one in found)


def _other_origins(entry: table_pb2.TablePipeline, sidecar_id: str) -> set[str]:
    """Return the sources whose local service may no longer read the input of their positions.

    The routers revoke their partitions too, but only with a later table.
    """
    digests = {one.stage: one.config_digest for one in entry.hosted}
    return {
        item.stage
        for item in entry.instances
        if item.sidecar_id == sidecar_id and item.stage in entry.origins
        if item.capabilities.origin not in {"", entry.origins[item.stage]}
        or item.capabilities.config_digest != digests.get(item.stage, "")
    }


def _partition(item: table_pb2.SourcePartition) -> routes.SourcePartition:
    return routes.SourcePartition(
        stage=item.stage,
        index=item.instance,
        partition=item.partition,
        term=item.term,
        replay_term=item.replay_term,
        resume=item.resume_position,
        from_start=not item.HasField("resume_position"),
        next_ordinal=item.next_ordinal,
        finished=item.finished,
        draining=item.draining,
        cut_plan=routes.CutPlan(cuts_of(item.cut_plan), item.cut_plan.horizon),
    )


def _static(
    item: table_pb2.StageInstance,
    document: model.ServiceDocument | None,
    before: LocalService | None,
) -> StaticEndpoint | None:
    """Return the static endpoint of a service that no sidecar has registered.

    The address and the secrets come from the same manifest, so a token is never sent to another
    manifest's address. An instance that outlives its manifest keeps its previous endpoint.
    """
    if item.service_id:
        return None
    if document is not None and document.spec.endpoint is not None:
        return StaticEndpoint(document.spec.endpoint, document.spec.tls, document.spec.token)
    return (before and before.static) or StaticEndpoint(item.service_endpoint)


def _service(
    item: table_pb2.StageInstance, stage: model.Stage, static: StaticEndpoint | None
) -> LocalService:
    said = item.capabilities
    return LocalService(
        service_id=_service_id(item),
        endpoint=item.service_endpoint if static is None else static.name,
        name=said.name or stage.service,
        kind=stage.kind,
        concurrency_max=said.concurrency_max or 1,
        batch_records_max=said.batch_records_max,
        batch_bytes_max=said.batch_bytes_max,
        push=said.push,
        transactional=said.transactional,
        static=static,
        hears_early=said.hears_early,
    )

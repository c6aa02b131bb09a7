"""Compute a sidecar's routing table from the replicated state.

A table is complete and sorted, so a sidecar can swap it atomically and equal inputs give equal
tables. It has every pipeline in which the sidecar runs an instance, with the instances of all its
stages, because the sidecar must know where to send records and from whom to accept them. It also
has the source partitions that the sidecar reads, with their resume positions, and every pipeline
for which the sidecar's connector host runs a stage.

Comparisons ignore `revision`, so two tables are equal if nothing has changed for the sidecar. They
also ignore positions, which are read only when a partition is assigned.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace

from conveyor_raft.router.records import (
    InstanceAssignment,
    PartitionOwner,
    PipelinePhase,
    PipelineRecord,
    QuarantinedRecord,
    ServiceHealth,
    ServiceRecord,
    ServiceType,
    SidecarRecord,
)
from conveyor_raft.router.state import RouterState
from conveyor_registry.core.matching import (
    applied_document,
    config_digest,
    effective,
    parsed_pipeline,
)
from conveyor_registry.core.stage_versions import canary_version, departing
from conveyor_registry.model import DocumentRefused, Pipeline, ServiceDocument, connector_of
from conveyor_registry.model.load_balancing import weight_in, zone_in


@dataclass(frozen=True, slots=True)
class TableDocument:
    """A Source, Transform, Sink or Lookup document that a stage refers to."""

    kind: str
    name: str
    document: bytes


@dataclass(frozen=True, slots=True)
class TableInstance:
    """One instance of a stage, on any sidecar."""

    stage: str
    index: int
    term: int
    sidecar_id: str
    boot_id: str
    sidecar_endpoint: str
    """The address on which the instance's sidecar receives frames."""
    service_id: str
    service_endpoint: str
    """The service's address, as seen from its own sidecar."""
    service: ServiceRecord
    """The service's capabilities, without registration times. The document's `declares` applies if
    the service does not describe itself.
    """
    health: ServiceHealth
    leaving: bool = False
    """Whether it is draining or surplus. It then takes no work that another instance can take."""
    deserted: bool = False
    """Whether its service has disappeared and has not been replaced yet."""
    zone: str = ""
    weight: int = 1
    canary: bool = False


@dataclass(frozen=True, slots=True)
class TablePartition:
    """A source partition that is assigned to the table's sidecar."""

    stage: str
    partition: str
    number: int
    term: int
    instance: int
    replay_term: int
    """Distinguishes records that are reread after a seek. 0 if there has been no seek."""
    draining: bool
    """Whether the sidecar must stop reading, drain in-flight records and commit."""
    resume_position: bytes | None = field(compare=False)
    """The position to resume from, or None to start from the beginning."""
    next_ordinal: int = field(compare=False)
    finished: bool = field(compare=False)
    cuts: tuple[tuple[int, int], ...] = field(default=(), compare=False)
    """With `cut_horizon`, the cut plan. See `PositionRecord`."""
    cut_horizon: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class TableHosting:
    """A connector stage, with the sidecars whose hosts must run its service."""

    stage: str
    service: str
    config_digest: str
    sidecar_ids: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TablePipeline:
    """A pipeline in which the sidecar runs an instance or hosts a connector."""

    pipeline_id: str
    version: int
    manifest: bytes
    phase: PipelinePhase
    documents: tuple[TableDocument, ...]
    instances: tuple[TableInstance, ...]
    partitions: tuple[TablePartition, ...]
    quarantine: tuple[QuarantinedRecord, ...] = ()
    """The poison records that must not be delivered to any service of the pipeline."""
    table_stages: tuple[str, ...] = ()
    """The stages that accept tables."""
    hosted: tuple[TableHosting, ...] = ()


@dataclass(frozen=True, slots=True)
class SidecarTable:
    """The routing table of one sidecar."""

    sidecar_id: str
    boot_id: str
    """The boot ID of the sidecar's registration, or an empty string if it is not registered."""
    pipelines: tuple[TablePipeline, ...]
    revision: int = field(compare=False)
    """The table revision of the state from which the table was computed."""


def table_for(state: RouterState, sidecar_id: str) -> SidecarTable:
    """Return a sidecar's table, which is empty if it has no work."""
    sidecar = state.sidecars.get(sidecar_id)
    ids = {row.pipeline_id for row in state.instances_on(sidecar_id)}
    ids.update(
        record.pipeline_id
        for record in state.pipelines.values()
        if record.hosts and any(sidecar_id in hosts for hosts in record.hosts.values())
    )
    return SidecarTable(
        sidecar_id=sidecar_id,
        boot_id="" if sidecar is None else sidecar.boot_id,
        pipelines=tuple(
            _pipeline(state, state.pipelines[pipeline_id], sidecar_id)
            for pipeline_id in sorted(ids)
            if pipeline_id in state.pipelines
        ),
        revision=state.table_revision,
    )


@dataclass(frozen=True, slots=True)
class StageFacts:
    """The kind, service name and service document of one stage."""

    kind: ServiceType
    service: str
    document: ServiceDocument | None
    canary_version: str | None = None


_UNREADABLE = StageFacts(ServiceType.TRANSFORM, "", None)
"""The placeholder for a stage whose document this release cannot parse."""


@dataclass(frozen=True, slots=True)
class InstanceFacts:
    """The inputs of a `TableInstance`. Equal inputs give equal instances."""

    row: InstanceAssignment
    sidecar: SidecarRecord
    service: ServiceRecord | None
    stage: StageFacts
    leaving: bool

    @property
    def canary(self) -> bool:
        """Whether the instance runs a canary that has not been promoted."""
        return self.service is not None and self.service.version == self.stage.canary_version

    @property
    def deserted(self) -> bool:
        """Whether the instance has lost its service. A static endpoint never has one to lose."""
        return self.service is None and bool(self.row.service_id)


class PipelineFacts:
    """The inputs that one pipeline contributes to the tables of its sidecars.

    The constructor and methods both read the state, so finish using the object before the state
    changes.
    """

    def __init__(self, state: RouterState, record: PipelineRecord) -> None:
        self._state = state
        self.record = record
        try:
            self._pipeline: Pipeline | None = parsed_pipeline(record.manifest)
        except DocumentRefused:
            self._pipeline = None
        self._stages = {} if self._pipeline is None else _stage_facts(state, record, self._pipeline)

    @property
    def document_keys(self) -> frozenset[tuple[str, str, str]]:
        """The `(kind, namespace, name)` of each stage's service document, applied or not."""
        if self._pipeline is None:
            return frozenset()
        namespace = self._pipeline.namespace
        return frozenset(
            (facts.kind.value, namespace, facts.service) for facts in self._stages.values()
        )

    @property
    def documents(self) -> tuple[TableDocument, ...]:
        """The service documents of the stages that have been applied, sorted."""
        manifests = self._state.manifests
        return tuple(
            TableDocument(key[0], key[2], manifests[key].document)
            for key in sorted(self.document_keys)
            if key in manifests
        )

    @property
    def hosted(self) -> tuple[TableHosting, ...]:
        """The connector stages that have hosts, in document order."""
        record, found = self.record, []
        for stage in self._pipeline.stages if self._pipeline and record.hosts else ():
            connector = connector_of(record.pipeline_id, stage, self._stages[stage.id].document)
            if connector is not None and (hosts := record.hosts.get(stage.id)):
                digest = config_digest(record, stage.id, connector)
                found.append(TableHosting(stage.id, connector.service, digest, hosts))
        return tuple(found)

    @property
    def neighbours(self) -> dict[str, frozenset[str]]:
        """The adjacent stages of each stage. Empty if the document is unreadable."""
        edges = () if self._pipeline is None else self._pipeline.edges
        near: dict[str, set[str]] = {stage: set() for stage in self._stages}
        for edge in edges:
            near.setdefault(edge.from_stage, set()).add(edge.to_stage)
            near.setdefault(edge.to_stage, set()).add(edge.from_stage)
        return {stage: frozenset(others) for stage, others in near.items()}

    def instances(self) -> Iterator[InstanceFacts]:
        """Yield the instances on registered sidecars, ordered by stage and index."""
        state = self._state
        sidecars = state.sidecars
        rows = [
            row for row in state.instances_of(self.record.pipeline_id) if row.sidecar_id in sidecars
        ]
        surplus: Collection[tuple[str, int]] = ()
        if self._pipeline is not None:
            surplus = departing(state, self.record, self._pipeline, rows)
        for row in rows:
            yield self._instance(row, (row.stage, row.index) in surplus)

    def some(self, names: Iterable[tuple[str, int]]) -> Iterator[InstanceFacts] | None:
        """Like `instances`, but only for the given `(stage, index)` pairs.

        Returns None if a stage has a `parallelism` or `version`. Whether an instance is leaving
        then depends on the others, so the caller must use `instances`.
        """
        stages = () if self._pipeline is None else self._pipeline.stages
        if any(stage.parallelism or stage.version is not None for stage in stages):
            return None
        state, pipeline_id = self._state, self.record.pipeline_id
        rows = [state.instances.get((pipeline_id, *name)) for name in names]
        return (
            self._instance(row, surplus=False)
            for row in rows
            if row is not None and row.sidecar_id in state.sidecars
        )

    def _instance(self, row: InstanceAssignment, surplus: bool) -> InstanceFacts:
        sidecar = self._state.sidecars[row.sidecar_id]
        return InstanceFacts(
            row,
            sidecar,
            self._state.services.get(row.service_id),
            self._stages.get(row.stage, _UNREADABLE),
            sidecar.draining or surplus,
        )


def _pipeline(state: RouterState, record: PipelineRecord, sidecar_id: str) -> TablePipeline:
    facts = PipelineFacts(state, record)
    return TablePipeline(
        pipeline_id=record.pipeline_id,
        version=record.version,
        manifest=record.manifest,
        phase=record.phase,
        documents=facts.documents,
        instances=tuple(table_instance(one) for one in facts.instances()),
        partitions=tuple(
            table_partition(state, row, record.phase)
            for row in state.partitions_of(record.pipeline_id)
            if row.sidecar_id == sidecar_id
        ),
        quarantine=tuple(state.quarantine_of(record.pipeline_id)),
        table_stages=record.table_stages,
        hosted=facts.hosted,
    )


def instances_of(state: RouterState, pipeline_id: str) -> list[TableInstance]:
    """Return all instances of a pipeline as they appear in tables, or an empty list."""
    record = state.pipelines.get(pipeline_id)
    if record is None:
        return []
    return [table_instance(one) for one in PipelineFacts(state, record).instances()]


def seeks_of(state: RouterState, pipeline_id: str) -> dict[str, int]:
    """Return a number that increases with each seek, for each stage that has had one."""
    seeks: dict[str, int] = {}
    for row in state.partitions_of(pipeline_id):
        if row.replay_term:
            seeks[row.stage] = seeks.get(row.stage, 0) + row.replay_term
    return seeks


def _stage_facts(
    state: RouterState, record: PipelineRecord, pipeline: Pipeline
) -> dict[str, StageFacts]:
    facts = {}
    for stage in pipeline.stages:
        kind, service = stage.kind, stage.service
        document = applied_document(state.manifests, pipeline.namespace, kind, service)
        facts[stage.id] = StageFacts(
            ServiceType(kind.value), service, document, canary_version(record, stage)
        )
    return facts


def table_instance(facts: InstanceFacts) -> TableInstance:
    """Build the table entry of an instance."""
    row, sidecar, service = facts.row, facts.sidecar, facts.service
    if service is None:
        service = ServiceRecord(
            service_id=row.service_id,
            service_name=facts.stage.service,
            service_type=facts.stage.kind,
            endpoint=row.endpoint,
            sidecar_id=row.sidecar_id,
            described=False,
        )
    health = service.health
    if sidecar.health is ServiceHealth.UNHEALTHY:
        health = sidecar.health
    return TableInstance(
        stage=row.stage,
        index=row.index,
        term=row.term,
        sidecar_id=row.sidecar_id,
        boot_id=row.boot_id,
        sidecar_endpoint=sidecar.endpoint,
        service_id=row.service_id,
        service_endpoint=row.endpoint,
        service=replace(
            effective(service, facts.stage.document),
            health_reason="",
            registered_ms=0,
            last_heartbeat_ms=0,
            registered_revision=0,
        ),
        health=health,
        leaving=facts.leaving,
        deserted=facts.deserted,
        canary=facts.canary,
        zone=zone_in(service.labels, sidecar.labels),
        weight=weight_in(service.labels, sidecar.labels),
    )


def table_partition(
    state: RouterState, row: PartitionOwner, phase: PipelinePhase
) -> TablePartition:
    """Build the table entry of a partition. `phase` is the phase of its pipeline."""
    position = state.positions.get((row.pipeline_id, row.stage, row.partition))
    return TablePartition(
        stage=row.stage,
        partition=row.partition,
        number=row.number,
        term=row.term,
        instance=row.index,
        replay_term=row.replay_term,
        draining=phase is PipelinePhase.DRAINING or row.revoked_ms is not None,
        resume_position=None if position is None else position.position,
        next_ordinal=0 if position is None else position.ordinal,
        finished=position is not None and position.finished,
        cuts=() if position is None else position.cuts,
        cut_horizon=0 if position is None else position.cut_horizon,
    )

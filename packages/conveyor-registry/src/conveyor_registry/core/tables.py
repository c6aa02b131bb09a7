"""What one sidecar has to know, computed from the agreed state.

A table is whole and sorted: a sidecar swaps it in one step, and equal facts make equal tables. It
holds every pipeline in which the sidecar runs an instance, with all instances of all its stages
(the sidecar must know whom to send to and whom to accept), and the source partitions that the
sidecar itself reads, with where to go on.

`revision` takes no part in comparisons: two tables are equal if nothing changed for the sidecar.
Positions do not change a table either; they are read when a partition gets its owner.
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
from conveyor_registry.core.handover import surplus_of
from conveyor_registry.core.matching import (
    applied_document,
    effective,
    parsed_pipeline,
)
from conveyor_registry.model import DocumentRefused, Pipeline, ServiceDocument


@dataclass(frozen=True, slots=True)
class TableDocument:
    """A Source, Transform, Sink or Lookup document that a stage refers to."""

    kind: str
    name: str
    document: bytes


@dataclass(frozen=True, slots=True)
class TableInstance:
    """One instance of a stage, wherever it runs."""

    stage: str
    index: int
    term: int
    sidecar_id: str
    boot_id: str
    sidecar_endpoint: str
    """Where its sidecar takes frames."""
    service_id: str
    service_endpoint: str
    """As its own sidecar reaches the service."""
    service: ServiceRecord
    """What it can do; with the document's word where the service does not describe itself, and
    without the times of its registration."""
    health: ServiceHealth
    leaving: bool = False
    """Its sidecar drains, or its stage has one too many: where another instance can, it begins
    nothing more."""
    deserted: bool = False
    """Its service has gone, and nobody has taken its place yet."""


@dataclass(frozen=True, slots=True)
class TablePartition:
    """One source partition of the table's own sidecar."""

    stage: str
    partition: str
    number: int
    term: int
    instance: int
    replay_term: int
    """Told apart by it, records come again after somebody has put the partition back; 0: never."""
    draining: bool
    """Stop reading, end what was read, commit it."""
    resume_position: bytes | None = field(compare=False)
    """None: from the beginning."""
    next_ordinal: int = field(compare=False)
    finished: bool = field(compare=False)


@dataclass(frozen=True, slots=True)
class TablePipeline:
    """One pipeline in which the sidecar takes part."""

    pipeline_id: str
    version: int
    manifest: bytes
    phase: PipelinePhase
    documents: tuple[TableDocument, ...]
    instances: tuple[TableInstance, ...]
    partitions: tuple[TablePartition, ...]
    quarantine: tuple[QuarantinedRecord, ...] = ()
    """Records that no service of the pipeline may get."""


@dataclass(frozen=True, slots=True)
class SidecarTable:
    """Everything that one sidecar needs."""

    sidecar_id: str
    boot_id: str
    """Of the registration that the table answers; empty: the sidecar is not registered."""
    pipelines: tuple[TablePipeline, ...]
    revision: int = field(compare=False)
    """The state's table revision that it was computed at."""


def table_for(state: RouterState, sidecar_id: str) -> SidecarTable:
    """The table of one sidecar; an empty one if it is not registered or has nothing to do."""
    sidecar = state.sidecars.get(sidecar_id)
    ids = sorted({row.pipeline_id for row in state.instances_on(sidecar_id)})
    return SidecarTable(
        sidecar_id=sidecar_id,
        boot_id="" if sidecar is None else sidecar.boot_id,
        pipelines=tuple(
            _pipeline(state, state.pipelines[pipeline_id], sidecar_id)
            for pipeline_id in ids
            if pipeline_id in state.pipelines
        ),
        revision=state.table_revision,
    )


@dataclass(frozen=True, slots=True)
class StageFacts:
    """What the documents say of one stage."""

    kind: ServiceType
    service: str
    document: ServiceDocument | None


_UNREADABLE = StageFacts(ServiceType.TRANSFORM, "", None)
"""A stage of a document of another release: its assignments speak for themselves."""


@dataclass(frozen=True, slots=True)
class InstanceFacts:
    """All that an instance in a table is made of: equal facts make equal instances."""

    row: InstanceAssignment
    sidecar: SidecarRecord
    service: ServiceRecord | None
    stage: StageFacts
    leaving: bool

    @property
    def deserted(self) -> bool:
        """Whether it has lost its service; one that only a document names is not registered."""
        return self.service is None and bool(self.row.service_id)


class PipelineFacts:
    """One pipeline at this moment: what the tables of all its sidecars are made of.

    It reads the state when it is made, and `instances` reads it again: use it up before the
    state goes on.
    """

    def __init__(self, state: RouterState, record: PipelineRecord) -> None:
        self._state = state
        self.record = record
        try:
            self._pipeline: Pipeline | None = parsed_pipeline(record.manifest)
        except DocumentRefused:
            self._pipeline = None
        self._stages = {} if self._pipeline is None else _stage_facts(state, self._pipeline)

    @property
    def document_keys(self) -> frozenset[tuple[str, str, str]]:
        """The documents that its stages refer to, applied or not, by kind, namespace and name."""
        if self._pipeline is None:
            return frozenset()
        namespace = self._pipeline.namespace
        return frozenset(
            (facts.kind.value, namespace, facts.service) for facts in self._stages.values()
        )

    @property
    def documents(self) -> tuple[TableDocument, ...]:
        """Those of them that were applied, sorted."""
        manifests = self._state.manifests
        return tuple(
            TableDocument(key[0], key[2], manifests[key].document)
            for key in sorted(self.document_keys)
            if key in manifests
        )

    @property
    def neighbours(self) -> dict[str, frozenset[str]]:
        """For each stage those it exchanges records with; empty if the document is unreadable."""
        edges = () if self._pipeline is None else self._pipeline.edges
        near: dict[str, set[str]] = {stage: set() for stage in self._stages}
        for edge in edges:
            near.setdefault(edge.from_stage, set()).add(edge.to_stage)
            near.setdefault(edge.to_stage, set()).add(edge.from_stage)
        return {stage: frozenset(others) for stage, others in near.items()}

    def instances(self) -> Iterator[InstanceFacts]:
        """The instances on registered sidecars, by stage and index."""
        state = self._state
        sidecars = state.sidecars
        rows = [
            row for row in state.instances_of(self.record.pipeline_id) if row.sidecar_id in sidecars
        ]
        surplus: Collection[tuple[str, int]] = ()
        if self._pipeline is not None:
            surplus = surplus_of(self._pipeline, rows, sidecars)
        for row in rows:
            yield self._instance(row, (row.stage, row.index) in surplus)

    def some(self, names: Iterable[tuple[str, int]]) -> Iterator[InstanceFacts] | None:
        """Those of `instances` that have one of these names (stage and index).

        None: whether one leaves depends on the others of its stage, so all have to be looked at.
        """
        stages = () if self._pipeline is None else self._pipeline.stages
        if any(stage.parallelism for stage in stages):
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
    )


def instances_of(state: RouterState, pipeline_id: str) -> list[TableInstance]:
    """All instances of one pipeline as its sidecars' tables have them; empty if there is none."""
    record = state.pipelines.get(pipeline_id)
    if record is None:
        return []
    return [table_instance(one) for one in PipelineFacts(state, record).instances()]


def seeks_of(state: RouterState, pipeline_id: str) -> dict[str, int]:
    """For each stage that has had a seek, a number that rises with each of them."""
    seeks: dict[str, int] = {}
    for row in state.partitions_of(pipeline_id):
        if row.replay_term:
            seeks[row.stage] = seeks.get(row.stage, 0) + row.replay_term
    return seeks


def _stage_facts(state: RouterState, pipeline: Pipeline) -> dict[str, StageFacts]:
    facts = {}
    for stage in pipeline.stages:
        kind, service = stage.kind, stage.service
        document = applied_document(state.manifests, pipeline.namespace, kind, service)
        facts[stage.id] = StageFacts(ServiceType(kind.value), service, document)
    return facts


def table_instance(facts: InstanceFacts) -> TableInstance:
    """One instance with everything that is known of its service."""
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
    )


def table_partition(
    state: RouterState, row: PartitionOwner, phase: PipelinePhase
) -> TablePartition:
    """What the owner of a partition is told; `phase` is its pipeline's."""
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
    )

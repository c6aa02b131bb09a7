"""Builds `PipelineStatus` responses, for one pipeline or many.

Data that all pipelines share is computed once, so listing many statuses has little overhead.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import Counter, defaultdict
from functools import cached_property, lru_cache

from conveyor_grpc.convert.positions import position_message
from conveyor_grpc.convert.problems import problem_message
from conveyor_grpc.convert.services import timestamp
from conveyor_grpc.convert.table import instance_message
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_raft.router import (
    InstanceAssignment,
    PipelineRecord,
    PositionRecord,
    RouterState,
)
from conveyor_registry import Matcher, instances_of, model, parsed_pipeline
from conveyor_registry.core.tick_partitions import is_tick_partition
from conveyor_registry.model.connectors import service_name
from conveyor_router.control_plane import IMBALANCE_SHOWN_MS, ControlPlane
from conveyor_router.operators.apply import service_names
from conveyor_router.operators.policy_status import stage_policies
from conveyor_router.operators.resources import pipeline_resource, summary_message
from conveyor_router.operators.silent_sidecars import SilentSidecars
from conveyor_router.operators.status import audit_spans

PAGE_BYTES = 1_000_000
"""A page ends with the status that reaches this size."""
SLICE_S = 0.005
CHECKED_MAX = 4_096
"""The number of documents whose stage order and static problems are cached."""


class PipelineStatuses:
    """Builds the statuses of the pipelines in one state.

    The state may advance between calls, but the shared data stays as it was on first use.
    """

    def __init__(self, plane: ControlPlane, state: RouterState) -> None:
        self._plane = plane
        self._state = state
        self._since_ms = plane.wall_ms() - IMBALANCE_SHOWN_MS

    @cached_property
    def _matcher(self) -> Matcher:
        return Matcher(self._state)

    @cached_property
    def _names(self) -> model.ServiceNames:
        return service_names(self._state, self._matcher.documents)

    @cached_property
    def _positions(self) -> dict[str, list[PositionRecord]]:
        found: defaultdict[str, list[PositionRecord]] = defaultdict(list)
        for position in self._state.positions.values():
            if not is_tick_partition(position.partition):
                found[position.pipeline_id].append(position)
        return found

    @cached_property
    def _dead_letters_kept(self) -> Counter[str]:
        return self._plane.counters.dead_letters_kept()

    @cached_property
    def _silent(self) -> SilentSidecars:
        return SilentSidecars(self._plane, self._state)

    @cached_property
    def _unbalanced(self) -> dict[str, list[str]]:
        return self._plane.audit.unbalanced(self._since_ms)

    def status(
        self, record: PipelineRecord, *, problems: bool = True
    ) -> wire.PipelineStatusResponse:
        """Return the full status of a pipeline, with validation problems if `problems` is set."""
        plane, state, pipeline_id = self._plane, self._state, record.pipeline_id
        rows: defaultdict[str, list[InstanceAssignment]] = defaultdict(list)
        for row in state.instances_of(pipeline_id):
            rows[row.stage].append(row)
        found = instances_of(state, pipeline_id) if rows else ()
        messages = {(one.stage, one.index): instance_message(one) for one in found}
        owned: defaultdict[tuple[str, int], int] = defaultdict(int)
        numbers: dict[tuple[str, str], int] = {}
        for partition in state.partitions_of(pipeline_id):
            numbers[partition.stage, partition.partition] = partition.number
            if partition.owned and not is_tick_partition(partition.partition):
                owned[partition.stage, partition.index] += 1
        positions = sorted(
            self._positions.get(pipeline_id, ()),
            key=lambda one: (
                one.stage,
                numbers.get((one.stage, one.partition), len(numbers)),
                one.partition,
            ),
        )
        status = self.totals(record)
        status.positions.extend(position_message(position) for position in positions)
        for stage in status.stages:
            stage.instances.extend(
                wire.InstanceStatus(
                    instance=messages.get((stage.stage, row.index)),
                    counters=plane.counters.at(row.sidecar_id, pipeline_id, stage.stage),
                    partitions=owned.get((stage.stage, row.index), 0),
                )
                for row in rows[stage.stage]
            )
        if problems:
            wrong = self._problems(record.manifest, parsed_pipeline(record.manifest))
            status.problems.extend(problem_message(one, f"Pipeline {pipeline_id}") for one in wrong)
        return status

    def totals(self, record: PipelineRecord) -> wire.PipelineStatusResponse:
        """Return a status without the expensive parts: instances, positions and problems."""
        plane, pipeline_id = self._plane, record.pipeline_id
        pipeline = parsed_pipeline(record.manifest)
        since_ms, complete = plane.counters.counted_since(pipeline_id, record.created_ms)
        silent, now_ms = self._silent.of(pipeline_id), plane.now_ms()
        unknown = {stage for one in silent for stage in one.stages}
        policies = stage_policies(plane, self._state, record, (one.id for one in pipeline.stages))
        return wire.PipelineStatusResponse(
            revision=self._state.revision,
            pipeline=pipeline_id,
            version=record.version,
            summary=summary_message(record),
            stages=[
                wire.StageStatus(
                    stage=stage.id,
                    kind=stage.kind.value,
                    service_name=stage.service,
                    connector_service=(
                        service_name(pipeline_id, stage.id) if stage.id in record.hosts else ""
                    ),
                    hosts=record.hosts.get(stage.id, ()),
                    wanted=stage.parallelism or int(stage.id in record.hosts),
                    database=record.databases.get(stage.id, ""),
                    origin=record.origins.get(stage.id, ""),
                    total=plane.counters.total(pipeline_id, stage.id),
                    records_per_second=(
                        None
                        if stage.id in unknown
                        else plane.counters.rate(pipeline_id, stage.id, now_ms)
                    ),
                    policies=policies.get(stage.id),
                    recent=plane.counters.recent(pipeline_id, stage.id, now_ms),
                )
                for stage in _stages_in_order(record.manifest)
            ],
            counters_since=timestamp(since_ms),
            counters_complete=complete,
            edges=[plane.audit.total(pipeline_id, edge.id) for edge in pipeline.edges],
            imbalances=self._imbalances(pipeline_id, pipeline),
            dead_letters_kept=self._dead_letters_kept[pipeline_id],
            checkpoints=plane.checkpoints.of(record, now_ms),
            silent_sidecars=silent,
        )

    def _imbalances(self, pipeline_id: str, pipeline: model.Pipeline) -> list[wire.AuditSpan]:
        """Return the recent audit mismatches."""
        if pipeline_id not in self._unbalanced:
            return []
        spans = audit_spans(self._plane, pipeline_id, pipeline, self._since_ms)
        return [span for span in spans if span.verdict == wire.AUDIT_VERDICT_UNBALANCED]

    def _problems(self, manifest: bytes, pipeline: model.Pipeline) -> list[model.Problem]:
        """Return the problems of a pipeline's document and of its missing services."""
        matcher = self._matcher
        named = [
            matcher.document(pipeline.namespace, stage.kind, stage.service)
            for stage in pipeline.stages
        ]
        documents = [document for document in named if document is not None]
        offers = matcher.offers(pipeline)
        found = model.check_services(pipeline, offers, documents, self._names)
        return [*_own_problems(manifest), *found]


@lru_cache(maxsize=CHECKED_MAX)
def _stages_in_order(manifest: bytes) -> tuple[model.Stage, ...]:
    """Return the stages of a pipeline in topological order."""
    pipeline = parsed_pipeline(manifest)
    return tuple(map(pipeline.stage, model.Graph.of(pipeline).order()))


@lru_cache(maxsize=CHECKED_MAX)
def _own_problems(manifest: bytes) -> tuple[model.Problem, ...]:
    """Return the problems that depend only on the document."""
    return tuple(model.check(parsed_pipeline(manifest)))


async def page_of_statuses(
    plane: ControlPlane, state: RouterState, request: wire.ListRequest
) -> wire.ListResponse:
    """Return one page of pipelines with their statuses, yielding to the event loop at times."""
    loop = asyncio.get_running_loop()
    statuses = PipelineStatuses(plane, state)
    prefix = f"{request.namespace}/" if request.namespace else ""
    wanted = sorted(one for one in state.pipelines if one.startswith(prefix))
    brief = 0 < request.in_full_max < len(wanted)
    answer = wire.ListResponse(revision=state.revision)
    slice_ends_s, size = loop.time() + SLICE_S, 0
    for pipeline_id in wanted[bisect_right(wanted, request.after) :]:
        if size >= PAGE_BYTES:
            answer.next = f"{answer.resources[-1].namespace}/{answer.resources[-1].name}"
            break
        record = state.pipelines.get(pipeline_id)
        if record is None:  # Deleted while this page was being built.
            continue
        if brief:
            status = statuses.totals(record)
        else:
            status = statuses.status(record, problems=not request.without_problems)
        # Append copies, so add the status after.
        answer.resources.append(pipeline_resource(record))
        answer.resources[-1].status.CopyFrom(status)
        size += answer.resources[-1].ByteSize()
        if loop.time() >= slice_ends_s:
            await asyncio.sleep(0)
            slice_ends_s = loop.time() + SLICE_S
    return answer

"""Derives the autoscaler's samples from the sidecars' heartbeats."""

from __future__ import annotations

from collections import defaultdict
from statistics import fmean
from typing import NamedTuple

from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse, StageStatus
from conveyor_operations.overview.policies import restraints
from conveyor_operations.overview.silence import unknown_stages
from conveyor_operations.overview.why import is_stuck
from conveyor_raft.router import PipelineRecord, RouterState
from conveyor_registry import parsed_pipeline
from conveyor_registry.core.autoscaler import LoadSample
from conveyor_registry.core.stage_versions import canary_version
from conveyor_registry.model import Pipeline
from conveyor_registry.model.load_balancing import weight_in
from conveyor_registry.model.policies import Order, Slow
from conveyor_router.sidecars.counters import CountersBook

RETRIED_SHARE = 0.5
"""With this many retries for each record completed, a service is failing rather than overloaded."""


class LoadUnknownError(Exception):
    """A stage's load cannot be measured now. The message says why."""


class _Reading(NamedTuple):
    """The cumulative figures of a stage on one sidecar."""

    at_ms: int
    busy_ms: int
    completed: int
    retried: int


class _Process(NamedTuple):
    """One boot of a sidecar. The workers of a sidecar belong to the same replica."""

    replica: str
    sidecar_id: str
    boot_id: str


class LoadSampler:
    """Compares successive heartbeats about one stage."""

    def __init__(self, counters: CountersBook, stage_id: str) -> None:
        self._counters = counters
        self._stage_id = stage_id
        self._previous: dict[_Process, _Reading] = {}

    def sample(
        self, state: RouterState, record: PipelineRecord, status: PipelineStatusResponse
    ) -> LoadSample | None:
        """Return the load since the last sample, or None until every sidecar has reported again.

        Raises:
            LoadUnknownError: Figures are missing. The next sample will not span this gap.
        """
        pipeline = parsed_pipeline(record.manifest)
        canary = canary_version(record, pipeline.stage(self._stage_id))
        previous, self._previous = self._previous, {}
        self._previous, services = self._read(state, status, canary)
        if previous.keys() != self._previous.keys():
            return None
        changes = {
            process: _Reading(*(new - old for new, old in zip(now, previous[process], strict=True)))
            for process, now in self._previous.items()
        }
        if any(min(change) < 0 for change in changes.values()):  # The counters were reset.
            return None
        if not all(change.at_ms for change in changes.values()):
            self._previous = previous
            return None
        busy: defaultdict[str, float] = defaultdict(float)
        for process, change in changes.items():
            busy[process.replica] += change.busy_ms / change.at_ms / len(services[process.replica])
        total = _Reading(*map(sum, zip(*changes.values(), strict=True)))
        stage = next(one for one in status.stages if one.stage == self._stage_id)
        starved = {o.edge for o in status.edges if o.lanes_starved or o.lanes_open < o.lanes}
        waiting = [edge for edge in pipeline.edges if edge.id in starved]
        orders = {edge.order for edge in pipeline.edges if edge.to_stage == stage.stage}
        return LoadSample(
            duration_ms=total.at_ms // len(changes),
            replicas=len(busy),
            utilization=fmean(min(1, share) for share in busy.values()),
            rate=sum(change.completed * 1_000 / change.at_ms for change in changes.values()),
            backlog=_backlog(pipeline, status, stage),
            unread=_unread(pipeline, status, stage),
            is_saturated=any(edge.to_stage == stage.stage for edge in waiting),
            is_backpressured=any(
                edge.from_stage == stage.stage and edge.slow is Slow.BLOCK for edge in waiting
            ),
            held_by=_held_by(stage, total),
            busiest=0 if orders == {Order.NONE} else min(1, max(busy.values())),
        )

    def _read(
        self, state: RouterState, status: PipelineStatusResponse, canary: str | None
    ) -> tuple[dict[_Process, _Reading], dict[str, set[str]]]:
        """Return the latest readings, and the addresses of each replica's services."""
        if status.summary.phase != "Running":
            raise LoadUnknownError("the pipeline is not running")
        if unknown_stages(status):
            raise LoadUnknownError("a sidecar of the pipeline is not reporting")
        readings: dict[_Process, _Reading] = {}
        standbys: dict[_Process, _Reading] = {}
        services: defaultdict[str, set[str]] = defaultdict(set)
        for row in state.instances_of(status.pipeline):
            if row.stage != self._stage_id or (sidecar := state.sidecars[row.sidecar_id]).draining:
                continue
            if (service := state.services.get(row.service_id)) and service.version == canary:
                continue  # A canary runs in another workload than the one that is scaled.
            report = self._counters.report(row.sidecar_id)
            found = self._counters.at(row.sidecar_id, status.pipeline, row.stage)
            if report is None or found is None:
                raise LoadUnknownError(
                    f"sidecar {row.sidecar_id} has not reported on the stage yet"
                )
            if not found.HasField("busy_ms"):
                raise LoadUnknownError(
                    f"sidecar {row.sidecar_id} must be upgraded to 0.3.0 or later"
                )
            replica = sidecar.worker_of or row.sidecar_id
            services[replica].add(row.endpoint)
            weight = weight_in(service.labels if service else {}, sidecar.labels)
            group = readings if weight else standbys
            group[_Process(replica, row.sidecar_id, report.boot_id)] = _Reading(
                report.heard_ms, found.busy_ms, found.settled, found.retried
            )
        if not (readings or standbys):
            raise LoadUnknownError("the stage has no instance")
        return readings or standbys, services


def _held_by(stage: StageStatus, change: _Reading) -> str:
    if policies := restraints(stage):
        return f"`{policies[0].policy}`"
    is_failing = change.retried > RETRIED_SHARE * change.completed or is_stuck(stage.total)
    return "a failing or busy service" if is_failing or stage.total.deserted else ""


def _backlog(pipeline: Pipeline, status: PipelineStatusResponse, stage: StageStatus) -> float:
    """Estimate the records that wait on a stage's incoming edges."""
    outstanding = {edge.edge: edge.outstanding for edge in status.edges}
    incoming = sum(outstanding[one.id] for one in pipeline.edges if one.to_stage == stage.stage)
    outgoing = [outstanding[one.id] for one in pipeline.edges if one.from_stage == stage.stage]
    # A record stays outstanding until its outputs are acknowledged.
    return max(0, incoming - max(outgoing, default=0))


def _unread(pipeline: Pipeline, status: PipelineStatusResponse, stage: StageStatus) -> float:
    """Estimate the records for a stage that its sources have yet to read."""
    upstream = {stage.stage}
    for one in reversed(status.stages):
        if one.stage in upstream:
            upstream.update(o.from_stage for o in pipeline.edges if o.to_stage == one.stage)
    sources = [one.total for one in status.stages if one.kind == "Source" and one.stage in upstream]
    # Filters and fan-out decide how many of a source's records reach this stage.
    share = stage.total.records_in / max(1, sum(one.records_in for one in sources))
    return share * sum(o.backlog for o in sources)

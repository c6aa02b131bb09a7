"""Keeps the desired replicas of the stages that have an `autoscale` policy.

The result is only published, as a policy report and a metric. It is not replicated: a new leader
publishes no number until it has measured the stage, and starts from the replicas that it finds.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import dataclass

from conveyor_operations.overview.figures import counted
from conveyor_raft.router import PipelineRecord, RouterState
from conveyor_registry import parsed_pipeline
from conveyor_registry.core.autoscaler import Autoscaler
from conveyor_registry.model import DocumentRefused
from conveyor_router.control_plane import ControlPlane
from conveyor_router.operators.pipeline_status import PipelineStatuses
from conveyor_router.sidecars.stage_load import LoadSampler, LoadUnknownError
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport

POLICY = "autoscale"
DESIRED = "desired_replicas"


@dataclass(slots=True)
class _ScaledStage:
    sampler: LoadSampler
    scaler: Autoscaler
    unknown_because: str = ""


class Autoscaling:
    """The leader's duty that samples the load once per heartbeat interval."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._pipelines: dict[tuple[str, int], dict[str, _ScaledStage]] = {}
        plane.policy_reporters[POLICY] = self._reports

    async def run(self) -> None:
        """Sample while this node is the leader."""
        try:
            while True:
                await self._sample_all(await self._plane.node.state())
                await asyncio.sleep(self._plane.options.sidecar_heartbeat_ms / 1_000)
        finally:
            self._pipelines.clear()

    async def _sample_all(self, state: RouterState) -> None:
        statuses, sampled = PipelineStatuses(self._plane, state), {}
        for record in [one for one in state.pipelines.values() if b'"autoscale"' in one.manifest]:
            with contextlib.suppress(DocumentRefused):
                sampled[_key(record)] = dict(self._sample(state, record, statuses))
            await asyncio.sleep(0)
        self._pipelines = sampled

    def _sample(
        self, state: RouterState, record: PipelineRecord, statuses: PipelineStatuses
    ) -> Iterator[tuple[str, _ScaledStage]]:
        pipeline, status = parsed_pipeline(record.manifest), statuses.totals(record)
        known = self._pipelines.get(_key(record), {})
        for stage in status.stages:
            policy = pipeline.stage(stage.stage).autoscale
            if policy is None:
                continue
            scaled = known.get(stage.stage) or _ScaledStage(
                LoadSampler(self._plane.counters, stage.stage), Autoscaler(policy)
            )
            usable = min(policy.max, stage.wanted or policy.max)
            scaled.scaler.policy = policy.model_copy(update={"max": usable})
            try:
                if sample := scaled.sampler.sample(state, record, status):
                    scaled.scaler.observe(sample)
                scaled.unknown_because = ""
            except LoadUnknownError as reason:
                scaled.unknown_because = str(reason)
            yield stage.stage, scaled

    def _reports(self, _: RouterState, record: PipelineRecord) -> list[tuple[str, PolicyReport]]:
        stages = self._pipelines.get(_key(record), {})
        return [(name, _report(one.scaler, one.unknown_because)) for name, one in stages.items()]


def _key(record: PipelineRecord) -> tuple[str, int]:
    return record.pipeline_id, record.created_ms


def _report(scaler: Autoscaler, unknown_because: str) -> PolicyReport:
    desired, load = scaler.desired, scaler.load
    if unknown_because:
        message = f"the load is unknown: {unknown_because}"
        return PolicyReport(
            POLICY, "unknown", message, gauges={DESIRED: desired} if desired else {}
        )
    if desired is None or load is None:
        return PolicyReport(POLICY, "measuring", "the load is being measured")
    replicas, impact, remedy = counted(desired, "replica"), Impact.NONE, ""
    if load.held_by:
        state, message = "held", f"stays at {replicas}, because {load.held_by} sets the pace"
    elif scaler.is_capped:
        state, message = "capped", f"is falling behind at its maximum of {replicas}"
        impact, remedy = Impact.WARNING, "raise `autoscale.max`, and `parallelism` if it is lower"
    elif load.is_behind and load.utilization < scaler.policy.utilization:
        state = "underused"
        message = f"stays at {replicas}: it is behind, but only {load.utilization:.0%} busy"
    else:
        state = "steady" if desired == load.replicas else "scaling"
        message = f"wants {replicas} and has {load.replicas}, {load.utilization:.0%} busy"
    gauges = {
        DESIRED: desired,
        "replicas": load.replicas,
        "backlog_records": round(load.backlog + load.unread),
    }
    peaks = {"utilization_ratio": round(load.utilization, 3)}
    return PolicyReport(POLICY, state, message, impact, remedy, gauges=gauges, peaks=peaks)

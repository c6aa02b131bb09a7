"""The leader's duty that starts the trials of canaries and records their verdicts.

Only the start and the verdict enter the log. A new leader recovers the counts from the sidecars'
cumulative heartbeats, and measures the trial's duration again.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterator
from dataclasses import replace

from conveyor_grpc.convert.call_tallies import trial_tally
from conveyor_grpc.errors import RefusedError
from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import PipelinePhase, PipelineRecord, RouterCommand, RouterState
from conveyor_raft.router.records import CanaryPhase, CanaryRecord, ServiceRecord
from conveyor_registry.core.matching import Matcher, applied_document, parsed_pipeline
from conveyor_registry.core.stage_versions import trial_of, with_version
from conveyor_registry.model import DocumentRefused, Stage
from conveyor_registry.model.canary import CanaryPolicy, Promotion
from conveyor_router.control_plane import ControlPlane
from conveyor_router.duties.canaries.judge import Judge, Observation
from conveyor_router.duties.canaries.reports import (
    POLICY,
    progress_report,
    verdict_report,
    waiting_report,
)
from conveyor_sdk.carrier.policy_report import PolicyReport
from conveyor_sdk.carrier.requests import OVERTIME

INTERVAL_S = 0.25
STUCK_MIN_MS = 30_000

_log = logging.getLogger(__name__)


class CanaryTrials:
    """Judges all canaries while this router is the leader."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self._judges: dict[tuple[str, str, int], Judge] = {}
        """The judges by pipeline, stage and trial."""
        plane.policy_reporters[POLICY] = self.reports

    async def run(self) -> None:
        """Review the pipelines with canaries until cancelled."""
        self._judges.clear()
        revision, watched = -1, list[str]()
        while True:
            state = await self._plane.node.state()
            if state.table_revision != revision:
                revision = state.table_revision
                watched = [
                    of for of, one in state.pipelines.items() if one.canaries or _canaries(one)
                ]
                running = {
                    (of, stage, trial.started_ms)
                    for of in watched
                    for stage, trial in state.pipelines[of].canaries.items()
                }
                self._judges = {key: one for key, one in self._judges.items() if key in running}
            for of in watched:
                if record := state.pipelines.get(of):
                    await self._review(state, record)
            await asyncio.sleep(INTERVAL_S)

    def reports(
        self, state: RouterState, record: PipelineRecord
    ) -> Iterator[tuple[str, PolicyReport]]:
        """Yield the state of each canary of a pipeline, with its stage."""
        for stage, policy in _canaries(record):
            trial = trial_of(record, stage)
            is_running = record.phase is PipelinePhase.RUNNING
            if trial and trial.phase is not CanaryPhase.RUNNING:
                yield stage.id, verdict_report(trial)
            elif is_running and not _serving(state, record, stage, policy.version):
                found = Matcher(state).candidates_in(record, with_version(stage, policy.version))
                stable = _serving(state, record, stage, stage.version)
                pipeline = parsed_pipeline(record.manifest)
                yield stage.id, waiting_report(pipeline, policy.version, found, stable)
            else:
                key = (record.pipeline_id, stage.id, trial.started_ms if trial else 0)
                yield stage.id, progress_report(policy, self._judges.get(key) or Judge())

    async def _review(self, state: RouterState, record: PipelineRecord) -> None:
        of = record.pipeline_id
        trials = {
            one.id: self._next(state, record, one, policy) for one, policy in _canaries(record)
        }
        if trials == record.canaries:
            return
        command = RouterCommand.SetStageCanaries(
            pipeline_id=of, expected_version=record.version, canaries=trials
        )
        try:
            await self._plane.propose(command)
        except (CommandRejected, RefusedError) as error:
            _log.info("cannot record the canaries of %s yet: %s", of, error)
            return
        for stage, trial in trials.items():
            if trial.phase is not CanaryPhase.RUNNING and trial != record.canaries.get(stage):
                _log.warning("pipeline %s, stage %s: %s", of, stage, verdict_report(trial).message)

    def _next(
        self, state: RouterState, record: PipelineRecord, stage: Stage, policy: CanaryPolicy
    ) -> CanaryRecord:
        """Return the record that a stage's trial should have now."""
        trial = trial_of(record, stage)
        if trial is None:
            now_ms = self._plane.wall_ms()
            return CanaryRecord(
                stable=stage.version or "", version=policy.version, started_ms=now_ms
            )
        if trial.phase is not CanaryPhase.RUNNING:
            return trial
        judge = self._judges.setdefault((record.pipeline_id, stage.id, trial.started_ms), Judge())
        judge.observe(self._observe(state, record, stage, trial))
        if reason := judge.objection(policy):
            return replace(trial, phase=CanaryPhase.ROLLED_BACK, reason=reason)
        if policy.promotion is Promotion.MANUAL or judge.awaited(policy):
            return trial
        reason = f"it failed {judge.total.canary.failed} of {judge.total.canary.records} records"
        return replace(trial, phase=CanaryPhase.PROMOTED, reason=reason)

    def _observe(
        self, state: RouterState, record: PipelineRecord, stage: Stage, trial: CanaryRecord
    ) -> Observation:
        key = record.pipeline_id, stage.id
        reports = {
            (sidecar_id, report.boot_id): report.stages[key]
            for sidecar_id, report in self._plane.counters.reporters(*key).items()
            if report.stages[key].trial.trial == trial.started_ms
        }
        peaks = [o.peaks for one in reports.values() for o in one.policies if o.policy == POLICY]
        canary_ms, stable_ms = (
            1_000 * max((one.get(f"{name}_stalled_seconds", 0.0) for one in peaks), default=0.0)
            for name in ("canary", "stable")
        )
        canaries = _serving(state, record, stage, trial.version)
        namespace = record.pipeline_id.partition("/")[0]
        document = applied_document(state.manifests, namespace, stage.kind, stage.service)
        timeouts = [stage.resolved(document).timeout_ms, *(one.call_timeout_ms for one in canaries)]
        return Observation(
            self._plane.now_ms(),
            {boot: trial_tally(one.trial) for boot, one in reports.items()},
            is_serving=bool(canaries) and record.phase is PipelinePhase.RUNNING,
            is_stuck=canary_ms > max(STUCK_MIN_MS, OVERTIME * max(timeouts), 2 * stable_ms),
        )


def _canaries(record: PipelineRecord) -> list[tuple[Stage, CanaryPolicy]]:
    """Return the stages that name a canary, without parsing most documents."""
    if b'"canary"' in record.manifest:
        with contextlib.suppress(DocumentRefused):
            return [
                (one, one.canary) for one in parsed_pipeline(record.manifest).stages if one.canary
            ]
    return []


def _serving(
    state: RouterState, record: PipelineRecord, stage: Stage, version: str | None
) -> list[ServiceRecord]:
    """Return the services of one version that run a stage."""
    rows = state.instances_of(record.pipeline_id, stage.id)
    services = (state.services.get(row.service_id) for row in rows)
    return [one for one in services if one is not None and one.version == version]

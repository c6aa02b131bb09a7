"""Describes a canary for status, `why`, metrics and the dashboard."""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_raft.router.records import CanaryPhase, CanaryRecord, ServiceRecord
from conveyor_registry.core.canary_admission import canary_objection
from conveyor_registry.core.matching import Candidate
from conveyor_registry.model import Pipeline
from conveyor_registry.model.canary import CanaryPolicy, format_percent
from conveyor_registry.model.canary_checks import USE_A_SWITCH
from conveyor_router.duties.canaries.judge import Judge
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport

POLICY = "canary"


def verdict_report(trial: CanaryRecord) -> PolicyReport:
    """Describe a trial that is over."""
    if trial.phase is CanaryPhase.PROMOTED:
        message = f"canary {trial.version!r} was promoted: {trial.reason}"
        return PolicyReport(POLICY, trial.phase, message, remedy=_adopt(trial.version))
    message = f"canary {trial.version!r} was rolled back: {trial.reason}"
    remedy = "deploy a fix under a new version and name it in `canary`, or remove `canary`"
    return PolicyReport(POLICY, trial.phase, message, Impact.WARNING, remedy)


def waiting_report(
    pipeline: Pipeline, version: str, found: Sequence[Candidate], stable: Sequence[ServiceRecord]
) -> PolicyReport:
    """Explain why a canary has no instance, given the services of its version."""
    if not found:
        reason = "no instance reports that version"
        remedy = f"start an instance with CONVEYOR_SERVICE_VERSION={version}, or remove `canary`"
    elif reason := canary_objection(pipeline, found[0].service, stable):
        remedy = USE_A_SWITCH if stable else "start an instance of the stage's `version`"
    else:
        reason, remedy = found[0].obstacle or "its instances are not assigned yet", ""
    message = f"canary {version!r} gets no records: {reason}"
    return PolicyReport(POLICY, "waiting", message, Impact.WARNING, remedy)


def progress_report(policy: CanaryPolicy, judge: Judge) -> PolicyReport:
    """Describe a running trial."""
    canary, awaited = judge.total.canary, judge.awaited(policy)
    versions = (("canary", canary), ("stable", judge.total.stable))
    return PolicyReport(
        POLICY,
        "running" if awaited else "passed",
        f"canary {policy.version!r} has a share of {format_percent(policy.share)}, has failed"
        f" {canary.failed} of {canary.records} records, and "
        + (f"needs {awaited}" if awaited else "has passed"),
        remedy="" if awaited else _adopt(policy.version),
        counters={f"{name}_records": one.records for name, one in versions}
        | {f"{name}_failed_records": one.failed for name, one in versions},
        peaks={f"{name}_record_seconds": one.record_ms / 1_000 for name, one in versions},
    )


def _adopt(version: str) -> str:
    return f'set `version: "{version}"` on the stage and remove `canary`'

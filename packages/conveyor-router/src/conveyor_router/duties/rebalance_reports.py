"""Reports what the `rebalance` policies of a pipeline are deferring."""

from __future__ import annotations

from collections.abc import Iterator

from conveyor_operations.overview.figures import counted
from conveyor_raft.router import PipelineRecord, RouterState
from conveyor_registry import Replanner, parsed_pipeline
from conveyor_registry.core.rebalancing import Deferral
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport

_STATES = {
    "starting": (
        "the first assignment of {} waits for more instances",
        "shorten `rebalance.delay`",
    ),
    "delayed": ("{} will move after the new owner's start-up delay", ""),
    "pacing": ("{} will move in later rounds", ""),
    "frozen": ("rebalancing is frozen; {} would move otherwise", ""),
    "balanced": ("no partition is waiting to move", ""),
}
"""The message and the remedy for each state."""


def rebalance_reports(
    replanner: Replanner, _: RouterState, record: PipelineRecord
) -> Iterator[tuple[str, PolicyReport]]:
    """Yield a report for each stage that has the policy."""
    if b'"rebalance"' not in record.manifest:
        return
    deferrals = replanner.deferrals(record.pipeline_id)
    for stage in parsed_pipeline(record.manifest).stages:
        if stage.rebalance is None:
            continue
        idle = Deferral("frozen" if stage.rebalance.freeze else "balanced", 0)
        deferral = deferrals.get(stage.id, idle)
        message, remedy = _STATES[deferral.state]
        report = PolicyReport(
            policy="rebalance",
            state=deferral.state,
            message=message.format(counted(deferral.partitions, "partition")),
            impact=Impact.SLOWS if deferral.state == "starting" else Impact.NONE,
            remedy=remedy,
            gauges={"deferred_partitions": deferral.partitions},
        )
        yield stage.id, report

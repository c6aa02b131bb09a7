"""Combines the leader's reports on routing policies with those of the sidecars."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from conveyor_grpc.convert.policy_reports import policy_messages, policy_report
from conveyor_grpc.wire import policy_report_pb2 as wire
from conveyor_raft.router import PipelineRecord, RouterState
from conveyor_router.control_plane import ControlPlane
from conveyor_sdk.carrier.policy_report import PolicyReport


def stage_policies(
    plane: ControlPlane, state: RouterState, record: PipelineRecord, stages: Iterable[str]
) -> dict[str, list[wire.PolicyReport]]:
    """Return the merged reports of each stage that has any."""
    found: defaultdict[str, list[PolicyReport]] = defaultdict(list)
    for reporter in plane.policy_reporters.values():
        for stage, report in reporter(state, record):
            found[stage].append(report)
    for stage in stages:
        for message in plane.counters.policies(record.pipeline_id, stage, plane.now_ms()):
            found[stage].append(policy_report(message))
    return {stage: policy_messages(reports) for stage, reports in found.items()}

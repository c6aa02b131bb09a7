"""The metrics of routing policies. Only the leader has samples, which cover all instances."""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client.core import GaugeMetricFamily, Metric

from conveyor_grpc.wire.policy_report_pb2 import PolicyReport
from conveyor_registry import parsed_pipeline
from conveyor_registry.model import DocumentRefused
from conveyor_router.control_plane import ControlPlane
from conveyor_router.duties import autoscaling
from conveyor_router.operators.policy_status import stage_policies

_LABELS = ("pipeline", "stage", "policy", "subject")


def policy_metrics(plane: ControlPlane) -> Iterator[Metric]:
    """Yield the state and figures of every policy, and the desired replicas."""
    impact = GaugeMetricFamily(
        "conveyor_router_policy_impact",
        "Impact of a routing policy: 0 none, 1 needs attention, 2 slows the stage, 3 blocks it",
        labels=_LABELS,
    )
    state = GaugeMetricFamily(
        "conveyor_router_policy_state",
        "1 for the current state of a routing policy",
        labels=(*_LABELS, "state"),
    )
    values = GaugeMetricFamily(
        "conveyor_router_policy_value",
        "Figures of a routing policy, over the current instances",
        labels=(*_LABELS, "figure"),
    )
    desired = GaugeMetricFamily(
        "conveyor_router_desired_replicas",
        "Replicas that a stage with an autoscale policy needs; absent until it has been measured",
        labels=("pipeline", "stage"),
    )
    for pipeline, stage, report in _reports(plane):
        labels = pipeline, stage, report.policy, report.subject
        impact.add_metric(labels, report.impact)
        state.add_metric((*labels, report.state), 1)
        for name, value in {**report.gauges, **report.peaks, **report.counters}.items():
            values.add_metric((*labels, name), value)
        if report.policy == autoscaling.POLICY and autoscaling.DESIRED in report.gauges:
            desired.add_metric((pipeline, stage), report.gauges[autoscaling.DESIRED])
    yield from (impact, state, values, desired)


def _reports(plane: ControlPlane) -> Iterator[tuple[str, str, PolicyReport]]:
    state = plane.feed.state
    for record in state.pipelines.values() if plane.leading else ():
        try:
            stages = [stage.id for stage in parsed_pipeline(record.manifest).stages]
        except DocumentRefused:
            continue
        for stage, reports in stage_policies(plane, state, record, stages).items():
            yield from ((record.pipeline_id, stage, report) for report in reports)

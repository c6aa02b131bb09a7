"""Reports each stage's load balancing, and the zones and weights that cannot take effect."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase

from conveyor_raft.router import PipelineRecord, RouterState
from conveyor_registry.core.matching import parsed_pipeline
from conveyor_registry.model import DocumentRefused, Order, Pipeline, Stage
from conveyor_registry.model.load_balancing import (
    WEIGHT_LABEL,
    WEIGHT_MAX,
    LoadBalancing,
    Strategy,
    parse_weight,
    weight_in,
    zone_in,
)
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport

POLICY = "loadBalancing"
_Labels = Sequence[tuple[str, Mapping[str, str]]]
"""The sidecar and the effective labels of each instance of a stage."""


def balancing_reports(
    state: RouterState, record: PipelineRecord
) -> Iterator[tuple[str, PolicyReport]]:
    """Yield a report for each stage that has a policy or a problem."""
    try:
        pipeline = parsed_pipeline(record.manifest)
    except DocumentRefused:
        return
    labels: dict[str, list[tuple[str, Mapping[str, str]]]] = defaultdict(list)
    for row in state.instances_of(record.pipeline_id):
        if sidecar := state.sidecars.get(row.sidecar_id):
            service = state.services.get(row.service_id)
            labels[row.stage].append(
                (row.sidecar_id, {**sidecar.labels, **(service.labels if service else {})})
            )
    for stage in pipeline.stages:
        policy, own = stage.load_balancing, labels[stage.id]
        reports = [*_weight_problems(pipeline, stage, own)]
        if policy is not None:
            rows = state.partitions_of(pipeline.id, stage.id) if policy.partition_zones else ()
            reports += _zone_problems(policy, own, [row.partition for row in rows])
            reports.append(PolicyReport(POLICY, "active", policy.describe()))
        if reports:
            yield stage.id, reports[0]


def _weight_problems(pipeline: Pipeline, stage: Stage, labels: _Labels) -> Iterator[PolicyReport]:
    if not any(WEIGHT_LABEL in some for _, some in labels):
        return
    for sidecar, some in labels:
        if parse_weight(text := some.get(WEIGHT_LABEL, "1")) is None:
            yield _warning(
                "invalid-weight",
                f"the instance on {sidecar} has the invalid weight {text!r}, which counts as 1",
                f"set the service's label `weight` to an integer from 0 to {WEIGHT_MAX}",
            )
    weights = {weight_in(some) for _, some in labels}
    if weights == {0}:
        yield _warning(
            "standby",
            "every instance has weight 0, so they share the work equally",
            "start an instance with a positive weight",
        )
    policy = stage.load_balancing
    hashes = policy is not None and policy.strategy is Strategy.CONSISTENT_HASH
    orders = {edge.order for edge in pipeline.edges if edge.to_stage == stage.id}
    if len(weights) > 1 and orders - {Order.NONE} and not hashes:
        yield _warning(
            "unweighted",
            "its instances have different weights, which its ordered edges ignore",
            "set `loadBalancing: {strategy: consistent-hash}` on the stage",
        )


def _zone_problems(
    policy: LoadBalancing, labels: _Labels, partitions: Sequence[str]
) -> Iterator[PolicyReport]:
    known = {zone_in(some) for _, some in labels} - {""}
    patterns = policy.partition_zones or {}
    unknown = {*(policy.zones or ()), *patterns.values()} - known
    if labels and unknown:
        found = f"its instances are in {', '.join(sorted(known))}" if known else "none has a zone"
        yield _warning(
            "unknown-zone",
            f"no instance is in zone {', '.join(sorted(unknown))} ({found}), so others do the work",
            "correct the zone in `loadBalancing`, or start an instance with that CONVEYOR_ZONE",
        )
    for pattern in patterns if partitions else ():
        if not any(name == pattern or fnmatchcase(name, pattern) for name in partitions):
            yield _warning(
                "unknown-partition",
                f"no partition matches {pattern!r}; the first one is named {partitions[0]!r}",
                "correct `loadBalancing.partitionZones`",
            )


def _warning(state: str, message: str, remedy: str) -> PolicyReport:
    return PolicyReport(POLICY, state, message, Impact.WARNING, remedy)

"""Reports of several instances are merged, and `why` ranks them by their impact."""

from dataclasses import replace

from conveyor_grpc.convert.policy_reports import REPORTS_MAX, policy_messages
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2 import StageCounters
from conveyor_operations.overview.data import status_data
from conveyor_operations.overview.why import explain
from conveyor_sdk.carrier.policy_report import Impact, PolicyReport

CLOSED = PolicyReport("gate", "closed", "calls pass", counters={"trips": 1}, peaks={"wait": 0.5})
OPEN = replace(CLOSED, state="open", message="calls stop", impact=Impact.BLOCKS, remedy="fix it")


def status_of(*reports: PolicyReport, **counters: int) -> wire.PipelineStatusResponse:
    stage = wire.StageStatus(
        stage="out",
        instances=[wire.InstanceStatus()],
        total=StageCounters(**counters),
        policies=policy_messages(reports),
    )
    return wire.PipelineStatusResponse(
        summary=wire.PipelineSummary(phase="Running"), stages=[stage]
    )


def test_a_blocking_policy_replaces_its_symptoms() -> None:
    found = explain(status_of(CLOSED, OPEN, CLOSED, stalled_ms=60_000, put_off=3))
    assert (found.sentence, found.blocks) == ("stage out: calls stop (gate: open)", True)
    assert (found.evidence, found.others) == (("fix it", "wait: 0.5; trips: 3"), ())


def test_a_throttled_stage_is_stuck_only_if_its_calls_fail() -> None:
    slows = replace(OPEN, impact=Impact.SLOWS)
    assert not explain(status_of(slows, stalled_ms=60_000)).blocks
    assert "is stuck" in explain(status_of(slows, stalled_ms=60_000, put_off=1)).sentence


def test_harmless_policies_are_mentioned_but_not_blamed() -> None:
    found = explain(status_of(CLOSED, replace(OPEN, impact=Impact.WARNING, subject="b")))
    assert not found.culprit
    assert "stage out: calls pass (gate: closed)" in found.policies
    assert [one.sentence for one in found.others] == [
        "stage out: calls stop; fix it (gate b: open)"
    ]


def test_reports_are_bounded_and_valid_json() -> None:
    many = [replace(CLOSED, subject=str(number)) for number in range(100)]
    worst = replace(OPEN, subject="z", gauges={"ratio": float("nan")})
    policies = status_data(status_of(*many, worst))["stages"][0]["policies"]
    assert len(policies) == REPORTS_MAX
    assert (policies[0]["impact"], policies[0]["figures"]) == ("blocks", {"wait": 0.5, "trips": 1})

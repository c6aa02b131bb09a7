"""Which versions of a service get instances, before and after a canary's verdict."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conveyor_raft.router import RouterCommand, ServiceOffer
from conveyor_raft.router.records import CanaryPhase, CanaryRecord
from conveyor_registry.core.stage_versions import running_trials
from conveyor_registry.core.tables import instances_of
from conveyor_registry.model import DocumentRefused, Pipeline
from conveyor_registry.model.canary import CanaryPolicy
from conveyor_registry.model.validate import check

P = "default/p"
CANARY = {"version": "1", "canary": {"version": "2"}}


def stages(**keys: dict) -> list[dict]:
    kinds = {"src": "source", "mid": "transform", "out": "sink"}
    return [{"id": name, kind: name, **keys.get(name, {})} for name, kind in kinds.items()]


def start(world, name: str, version: str, **traits) -> None:
    offer = ServiceOffer(
        service_id=f"{name}/mid",
        service_name="mid",
        service_type="Transform",
        endpoint=f"{name}:1",
        version=version,
        **traits,
    )
    world.raft.apply(
        RouterCommand.RegisterSidecar(sidecar_id=name, endpoint=f"{name}:2", services=(offer,))
    )


def decide(world, phase: CanaryPhase) -> None:
    trials = {"mid": CanaryRecord(stable="1", version="2", started_ms=7, phase=phase)}
    version = world.state.pipelines[P].version
    world.raft.apply(
        RouterCommand.SetStageCanaries(pipeline_id=P, expected_version=version, canaries=trials)
    )


def roles(world) -> dict[str, str]:
    world.settle()
    return {
        one.sidecar_id: "leaving " * one.leaving + ("canary" if one.canary else "stable")
        for one in instances_of(world.state, P)
        if one.stage == "mid"
    }


@pytest.fixture
def trial(world):
    world.pipeline(stages=stages(mid=CANARY))
    world.sidecar("ends", "source:src", "sink:out")
    for version in "123":
        start(world, f"v{version}", version)
    decide(world, CanaryPhase.RUNNING)
    assert roles(world) == {"v1": "stable", "v2": "canary"}
    assert running_trials(world.state.pipelines[P]) == {"mid": 7}
    return world


def test_a_rolled_back_canary_drains_and_stays_out_when_either_version_scales(trial) -> None:
    trial.busy = True
    decide(trial, CanaryPhase.ROLLED_BACK)
    assert roles(trial) == {"v1": "stable", "v2": "leaving canary"}
    trial.busy = False
    start(trial, "more1", "1")
    start(trial, "more2", "2")
    trial.pipeline(update=True, stages=stages(mid=CANARY | {"timeout": "5s"}))
    assert roles(trial) == {"v1": "stable", "more1": "stable"}


def test_promotion_drains_the_old_version_and_adoption_moves_nothing(trial) -> None:
    trial.busy = True
    decide(trial, CanaryPhase.PROMOTED)
    assert roles(trial) == {"v1": "leaving stable", "v2": "stable"}
    trial.busy = False
    assert roles(trial) == {"v2": "stable"}
    trial.pipeline(update=True, stages=stages(mid={"version": "2"}))
    assert not trial.settle()


@pytest.mark.parametrize("phase", CanaryPhase)
def test_another_canary_replaces_the_first_and_does_not_inherit_its_verdict(trial, phase) -> None:
    decide(trial, phase)
    trial.pipeline(update=True, stages=stages(mid=CANARY | {"canary": {"version": "3"}}))
    assert roles(trial) == {"v1": "stable", "v3": "canary"}


def test_parallelism_applies_to_each_version(trial) -> None:
    start(trial, "more1", "1")
    start(trial, "more2", "2")
    assert len(roles(trial)) == 4
    trial.pipeline(update=True, stages=stages(mid=CANARY | {"parallelism": 1}))
    assert roles(trial) == {"v1": "stable", "v2": "canary"}


def test_a_canary_does_not_stand_in_for_the_stable_version(trial) -> None:
    trial.raft.apply(RouterCommand.DeregisterSidecar(sidecar_id="v1"))
    assert roles(trial) == {}
    assert "has version '1' (registered: '2', '3')" in trial.phase()[1]


@pytest.mark.parametrize("trait", ["transactional", "bounded", "accepts_tables", "needs_order"])
def test_an_unsafe_canary_is_left_out_and_the_pipeline_runs(trial, trait: str) -> None:
    start(trial, "v2", "2", **{trait: True})
    assert (roles(trial), trial.phase()) == ({"v1": "stable"}, ("Running", ""))


def test_a_verdict_follows_a_rename(trial) -> None:
    trial.raft.apply(
        RouterCommand.SetStageStorage(
            pipeline_id=P, expected_version=1, storage_ids={}, renames={"mid": "new"}
        )
    )
    assert list(trial.state.pipelines[P].canaries) == ["new"]


def parse(keys: dict, edge: dict) -> Pipeline:
    edges = [{"from": "src", "to": "mid", **edge}, {"from": "mid", "to": "out", **edge}]
    spec = {"stages": stages(**keys), "edges": edges}
    return Pipeline.of(
        {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "p"}, "spec": spec}
    )


@pytest.mark.parametrize(
    ("keys", "edge", "words"),
    [
        ({"src": CANARY}, {}, "a source"),
        ({"mid": CANARY | {"version": None}}, {}, "needs a stable version"),
        ({"mid": CANARY | {"version": "2"}}, {}, "already the stage's version"),
        ({"mid": CANARY | {"transform": "connector/sql"}}, {}, "has no versions"),
        ({"mid": CANARY}, {"slow": "dead-letter"}, "would cost records"),
        ({"out": CANARY}, {"order": "key"}, "is ordered"),
    ],
)
def test_unsafe_manifests_are_rejected(keys: dict, edge: dict, words: str) -> None:
    (problem,) = check(parse(keys, edge))
    assert words in problem.message


@pytest.mark.parametrize("share", ["101%", "100.1%", "0%", "-5%", "10", 0.1, "nan%"])
def test_invalid_shares_are_rejected(share: object) -> None:
    with pytest.raises(DocumentRefused, match="0%"):
        parse({"mid": {"version": "1", "canary": {"version": "2", "share": share}}}, {})


@given(st.integers(1, 100_000))
def test_a_share_survives_its_canonical_form(thousandths: int) -> None:
    policy = CanaryPolicy(version="2", share=f"{thousandths / 1_000}%")
    assert CanaryPolicy.model_validate_json(policy.model_dump_json()) == policy

"""The incremental planner matches the full plan, and replans only affected pipelines."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import PipelinePhase, RouterCommand
from conveyor_registry import Replanner, plan
from conveyor_registry.core import matching

C = RouterCommand
SIDECARS = ("a", "b", "c", "d")
PIPELINES = ("p", "q", "r")
SERVICES = (
    "source:src",
    "source:feed",
    "transform:mid",
    "transform:midd",
    "transform:other",
    "sink:out",
)
SPECS = (
    {"source": "src", "steps": ["mid"], "sink": "out"},
    {"source": "feed", "steps": ["mid", "other"], "sink": "out"},
    {"source": "src", "steps": [], "sink": "out", "delivery": "effectively-once"},
    {
        "stages": [
            {"id": "src", "source": "src"},
            {"id": "mid", "transform": "mid", "parallelism": 1},
            {"id": "out", "sink": "out", "parallelism": 2},
        ]
    },
)
DOCUMENTS = (
    {},
    {"match": {"port": 50_052}},
    {"match": {"labels": {"colour": "red"}}},
    {"endpoint": "10.0.0.1:50051"},
)
sidecars, pipelines = st.sampled_from(SIDECARS), st.sampled_from(PIPELINES)
history = st.lists(
    st.one_of(
        st.tuples(
            st.just("register"),
            sidecars,
            st.lists(st.sampled_from(SERVICES), max_size=4),
            st.sampled_from(["1", "2"]),
            st.sampled_from(["default", "default", "default", "prod"]),
            st.booleans(),
        ),
        st.tuples(
            st.just("register"),
            sidecars,
            st.just(SERVICES),
            *[st.just(one) for one in ("1", "default", True)],
        ),
        st.tuples(st.sampled_from(["gone", "silent", "heard", "drain", "stay"]), sidecars),
        st.tuples(st.just("pipeline"), pipelines, st.sampled_from(SPECS)),
        st.tuples(st.sampled_from(["enable", "disable", "delete", "finish", "seek"]), pipelines),
        st.tuples(st.just("document"), st.sampled_from(["mid", "out"]), st.sampled_from(DOCUMENTS)),
        st.tuples(st.just("forget"), st.sampled_from(["mid", "out"])),
        st.tuples(st.sampled_from(["wait", "remark", "redrive", "restored"])),
        # The number of planned commands that are proposed before the next event.
        st.tuples(st.just("propose"), st.integers(0, 4)),
        st.tuples(st.just("settle")),
    ),
    min_size=5,
    max_size=40,
)


def act(world, step):
    state = world.state
    match step:
        case ("register", sidecar_id, services, boot, namespace, bounded):
            with suppress(CommandRejected):  # A newer boot has replaced this one.
                world.sidecar(
                    sidecar_id,
                    *services,
                    boot=boot,
                    namespace=namespace,
                    partitions=("1", "2", "3"),
                    bounded=bounded,
                    labels={"colour": "red"} if boot == "2" else {},
                )
        case ("gone", sidecar_id):
            world.raft.apply(C.DeregisterSidecar(sidecar_id=sidecar_id))
        case (("silent" | "heard") as what, sidecar_id) if sidecar_id in state.sidecars:
            health = "Unhealthy" if what == "silent" else "Healthy"
            world.raft.apply(
                C.UpdateSidecarHealth(sidecar_id=sidecar_id, health=health, reason=what)
            )
        case (("drain" | "stay") as what, sidecar_id) if sidecar_id in state.sidecars:
            world.raft.apply(C.DrainSidecar(sidecar_id=sidecar_id, draining=what == "drain"))
        case ("pipeline", name, spec):
            record = state.pipelines.get(f"default/{name}")
            if record is None or not record.deleting:
                world.pipeline(name, update=record is not None, **spec)
        case (("enable" | "disable" | "delete") as what, name):
            record = state.pipelines.get(f"default/{name}")
            if record is not None and not record.deleting:
                command = {"enable": C.EnablePipeline, "disable": C.DisablePipeline}
                world.raft.apply(
                    command.get(what, C.DeletePipeline)(pipeline_id=record.pipeline_id)
                )
        case ("finish", name):
            for pipeline_id, stage, partition in list(state.partitions):
                key = (pipeline_id, stage, partition)
                if pipeline_id == f"default/{name}" and key not in state.positions:
                    world.finish(partition, stage=stage, pipeline_id=pipeline_id)
                    break
        case ("seek", name):
            for pipeline_id, stage, partition in list(state.positions):
                record = state.pipelines[pipeline_id]
                if pipeline_id == f"default/{name}" and not record.deleting:
                    seek = {"partition": partition}
                    world.raft.apply(
                        C.SeekPartitions(pipeline_id=pipeline_id, stage=stage, partitions=(seek,))
                    )
                    break
        case ("document", name, spec):
            world.document("Transform" if name == "mid" else "Sink", name, **spec)
        case ("forget", name):
            kind = "Transform" if name == "mid" else "Sink"
            world.raft.apply(C.DeleteManifest(document_kind=kind, name=name))
        case ("wait",):
            world.raft.now_ms += 30_000
        case ("restored",):
            world.raft.machine.restore(world.raft.machine.snapshot())


def run_step(world, step):
    """Apply an event, compare both planners, and propose their commands if the step says so."""
    act(world, step)
    match step:
        case ("remark",):
            world.remarks = {} if world.remarks else {"default/p": "look here"}
        case ("redrive",):
            world.redriven = frozenset() if world.redriven else frozenset({"default/q"})
    commands = world.plan()
    if step[0] == "propose":
        commands = commands[: step[1]]
    if step[0] in ("propose", "settle"):
        for command in commands:
            world.raft.apply(command)
        world.plan()


@pytest.mark.slow
@settings(max_examples=40, deadline=None, derandomize=True)
@given(steps=history, busy=st.booleans())
def test_what_it_remembers_changes_no_plan(make_world, steps, busy):
    """Both planners agree for any history, even if plans are only partly applied."""
    world = make_world(busy=busy)
    for step in steps:
        run_step(world, step)


def many(world, count):
    """Start `count` pipelines, each with its own services."""
    for n in range(count):
        world.sidecar(f"s{n}", f"source:src{n}", f"sink:out{n}", bounded=True)
        world.pipeline(f"p{n}", source=f"src{n}", steps=[], sink=f"out{n}")
    world.settle()


def cost(world, event):
    """Return how many pipelines are planned after an event until the plan is empty."""
    before = world.replanner.planned
    event()
    world.settle()
    return world.replanner.planned - before


@pytest.mark.parametrize("count", [3, 30])
def test_a_change_costs_what_it_concerns(world, count):
    """The cost of a change does not depend on the number of pipelines.

    An affected pipeline is planned twice: for the change, and again after its plan is applied.
    """
    many(world, count)
    owner = world.state.partitions["default/p1", "src1", "0"]
    commit = {"pipeline_id": "default/p1", "stage": "src1", "partition": "0", "term": owner.term}

    def commits(**more):
        world.raft.apply(C.CommitPositions(commits=({**commit, "ordinal": 5, **more},)))

    changes = {"source": "src1", "steps": [], "sink": "out2"}
    assert cost(world, lambda: None) == 0
    assert cost(world, commits) == 0
    assert cost(world, lambda: world.pipeline("p1", update=True, **changes)) == 2
    assert cost(world, lambda: world.sidecar("s0", "source:src0", "sink:out0", boot="b2")) == 2
    assert cost(world, lambda: world.sidecar("z", "sink:none")) == 0
    assert cost(world, lambda: world.document("Sink", "out2")) == 2, "p1 and p2 write there"
    assert cost(world, lambda: commits(ordinal=6, finished=True)) == 2
    assert world.phase("default/p1")[0] is PipelinePhase.COMPLETED


def test_what_waits_is_planned_for_names_like_its_own(world):
    """A new service replans only the pending pipelines that wait for a similar name."""
    for n in range(9):
        world.pipeline(f"p{n}", source="orders", steps=[], sink="prints" if n < 3 else "ledger")
    world.sidecar("a", "source:orders")
    world.settle()
    assert cost(world, lambda: world.sidecar("b", "sink:something")) == 0
    assert cost(world, lambda: world.sidecar("c", "sink:print")) == 6, "planned, and looked at"
    assert "nearest registered name is 'print'" in world.phase("default/p2")[1]


def test_the_state_may_move_between_two_steps(world):
    """A change during a round affects pipelines not yet planned; the rest wait for the next."""
    many(world, 4)
    planner = Replanner()
    steps = planner.steps(world.state)
    assert [next(steps), next(steps)] == [[], []]
    for name in ("p0", "p3"):
        world.raft.apply(C.DisablePipeline(pipeline_id=f"default/{name}"))
    (left,) = [command for commands in steps for command in commands]
    assert left.pipeline_id == "default/p3"
    assert planner.plan(world.state) == plan(world.state)
    assert [one.pipeline_id for one in plan(world.state)] == ["default/p0", "default/p3"]


@pytest.mark.slow
def test_a_source_with_ten_thousand_partitions_starts(world):
    """The plan for 10,000 partitions is split into entries that fit in the log."""
    world.pipeline(source="src", steps=[], sink="out")
    world.sidecar("a", "source:src", partitions=tuple(map(str, range(10_000))))
    world.sidecar("b", "sink:out")
    commands = plan(world.state)
    assert len(commands) > 1
    for command in commands:
        world.raft.apply(command)
    assert plan(world.state) == []
    assert world.phase()[0] is PipelinePhase.RUNNING
    assert len(world.readers()) == 10_000


def test_a_name_that_was_pointed_out_stays_while_it_is_registered(world):
    """A suggestion does not change for each closer name, because that would fill the log."""
    world.pipeline(source="src", steps=[], sink="prints")
    world.sidecar("a", "source:src")
    world.sidecar("b", "sink:point")
    world.settle()
    assert "nearest registered name is 'point'" in world.phase()[1]
    assert cost(world, lambda: world.sidecar("c", "sink:print")) == 0
    assert cost(world, lambda: world.sidecar("b")) == 2
    assert "nearest registered name is 'print'" in world.phase()[1]


def test_among_many_names_none_is_pointed_out(world, monkeypatch):
    """With too many names there is no suggestion, and a new name causes no replanning."""
    monkeypatch.setattr(matching, "COMPARED_MAX", 2)
    world.pipeline(source="src", steps=[], sink="prints")
    world.sidecar("a", "source:src")
    world.sidecar("b", "sink:x", "sink:y", "sink:z")
    world.settle()
    assert cost(world, lambda: world.sidecar("c", "sink:print")) == 0
    assert world.phase()[1].endswith("no Sink named 'prints' is registered")
    world.sidecar("b", "sink:x")
    world.settle()
    assert "nearest registered name is 'print'" in world.phase()[1]

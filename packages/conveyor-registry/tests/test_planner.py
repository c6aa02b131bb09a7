"""The planner's decisions, checked through the state that they produce."""

from __future__ import annotations

import pytest

from conveyor_raft.router import PipelinePhase, RouterCommand
from conveyor_registry import Observations, plan
from conveyor_registry.model import Pipeline
from conveyor_registry.model.short_pause import label_text, switched

C = RouterCommand
P = "default/p"
RUNNING, PENDING = PipelinePhase.RUNNING, PipelinePhase.PENDING


def trio(world, **capabilities):
    world.sidecar("a", "source:src", **capabilities)
    world.sidecar("b", "transform:mid")
    world.sidecar("c", "sink:out", idempotent=True)


def test_a_pipeline_runs_when_all_its_services_are_there(world):
    """Stages and partitions are assigned atomically, and a second plan is empty."""
    world.pipeline()
    trio(world, partitions=("1", "2"))
    assert world.commands(world.settle()) == [
        "assign_pipeline",
        "assign_pipeline",
        "assign_pipeline",
        "assign_source_partitions",
        "set_pipeline_phase",
    ]
    assert world.phase() == (RUNNING, "")
    assert world.owners("mid") == {0: ("b", 1)}
    assert world.readers() == {"1": "a", "2": "a"}


def test_a_missing_service_is_named_with_the_nearest_one(world):
    """The reason names the missing service; other stages are assigned, but nothing is read."""
    world.pipeline()
    world.sidecar("a", "source:src")
    world.sidecar("b", "transform:midd", "sink:out")
    world.settle()
    assert world.phase() == (
        PENDING,
        "stage 'mid' waits: no Transform named 'mid' is registered;"
        " the nearest registered name is 'midd'",
    )
    assert world.owners("src") == {0: ("a", 1)}
    assert world.readers() == {}
    world.sidecar("d", "transform:mid")
    world.settle()
    assert world.phase() == (RUNNING, "")
    assert world.readers() == {"0": "a"}


def test_a_service_of_another_namespace_is_pointed_out(world):
    """The reason mentions a service that is registered in another namespace."""
    world.pipeline()
    world.sidecar("a", "source:src")
    world.sidecar("b", "sink:out")
    world.sidecar("c", "transform:mid", namespace="prod")
    world.settle()
    assert world.phase() == (
        PENDING,
        "stage 'mid' waits: no Transform named 'mid' is registered in namespace 'default', but in"
        " 'prod'; a pipeline uses the services of its own namespace",
    )


def test_a_document_without_a_match_says_so(world):
    """A document alone does not satisfy a stage, and the reason says so."""
    world.pipeline()
    trio(world)
    world.sidecar("b")
    world.document("Transform", "mid")
    world.settle()
    assert "its document is applied, but no registered service matches it" in world.phase()[1]


def test_all_registered_instances_run_by_default(world):
    """Instances are added and removed with their services, without disturbing the others."""
    world.pipeline()
    trio(world)
    world.sidecar("d", "transform:mid")
    world.settle()
    assert world.owners("mid") == {0: ("b", 1), 1: ("d", 1)}
    world.sidecar("e", "transform:mid")
    world.settle()
    assert world.owners("mid") == {0: ("b", 1), 1: ("d", 1), 2: ("e", 1)}
    world.raft.apply(C.DeregisterSidecar(sidecar_id="b"))
    world.settle()
    assert world.owners("mid") == {1: ("d", 1), 2: ("e", 1)}
    assert world.phase() == (RUNNING, "")


def test_parallelism_is_honoured_and_a_shortage_is_told(world):
    """With parallelism 2, one service causes a shortage reason, and of three only two run."""
    world.pipeline(
        stages=[
            {"id": "src", "source": "src"},
            {"id": "mid", "transform": "mid", "parallelism": 2},
            {"id": "out", "sink": "out"},
        ]
    )
    trio(world)
    world.settle()
    assert world.phase() == (
        RUNNING,
        "stage 'mid' runs 1 of 2 instances: 1 usable services are registered",
    )
    world.sidecar("d", "transform:mid")
    world.sidecar("e", "transform:mid")
    world.settle()
    assert world.phase() == (RUNNING, "")
    assert world.owners("mid") == {0: ("b", 1), 1: ("d", 1)}


def test_a_lost_instance_is_replaced_under_its_index(world):
    """A lost instance moves to another sidecar with the same index and the next term."""
    test_parallelism_is_honoured_and_a_shortage_is_told(world)
    world.raft.apply(C.UpdateSidecarHealth(sidecar_id="b", health="Unhealthy", reason="silent"))
    world.settle()
    assert world.owners("mid") == {0: ("e", 2), 1: ("d", 1)}


def test_instances_spread_over_sidecars(world):
    """A service on another sidecar is preferred to a second one on the same sidecar."""
    world.pipeline(
        stages=[
            {"id": "src", "source": "src"},
            {"id": "mid", "transform": "mid", "parallelism": 2},
            {"id": "out", "sink": "out"},
        ]
    )
    world.sidecar("a", "source:src", "transform:mid", "transform:mid", "sink:out")
    world.sidecar("b", "transform:mid")
    world.settle()
    assert {sidecar for sidecar, _ in world.owners("mid").values()} == {"a", "b"}


def test_partitions_are_even_and_move_as_little_as_possible(world):
    """Twelve partitions stay balanced with minimal movement as instances are added."""
    world.pipeline()
    months = tuple(str(month) for month in range(1, 13))
    trio(world, partitions=months)
    world.settle()
    before = world.readers()
    for sidecar_id, share in (("d", 6), ("e", 4)):
        world.sidecar(sidecar_id, "source:src", partitions=months)
        world.settle()
        after = world.readers()
        moved = {month for month in months if after[month] != before[month]}
        assert len(moved) == share
        assert {after[month] for month in moved} == {sidecar_id}
        assert sorted(list(after.values()).count(one) for one in set(after.values())) == [share] * (
            12 // share
        )
        before = after
    rows = world.state.partitions_of(P)
    assert [row.number for row in rows] == list(range(12))
    assert {row.term for row in rows if row.sidecar_id == "a"} == {1}


def test_a_restart_within_the_lease_moves_nothing(world):
    """A restarted sidecar keeps its partitions under the next term."""
    world.pipeline()
    trio(world, partitions=("1", "2"))
    world.sidecar("d", "source:src", partitions=("1", "2"))
    world.settle()
    before = world.readers()
    world.sidecar("a", "source:src", partitions=("1", "2"), boot="b2")
    assert world.plan() == []
    assert world.readers() == before
    terms = {row.sidecar_id: row.term for row in world.state.partitions_of(P)}
    assert terms == {"a": 2, "d": 1}


def test_a_source_reads_only_the_partitions_that_it_offers(world):
    """A partition is assigned only to an instance that offers it."""
    world.pipeline()
    trio(world, partitions=("x", "y", "z"))
    world.sidecar("d", "source:src", partitions=("z", "w"))
    world.settle()
    readers = world.readers()
    assert (readers["x"], readers["y"], readers["w"]) == ("a", "a", "d")
    assert readers["z"] == "d"
    world.raft.apply(C.DeregisterSidecar(sidecar_id="d"))
    world.settle()
    assert world.readers() == {"x": "a", "y": "a", "z": "a", "w": ""}


def test_a_silent_only_owner_keeps_its_stage(world):
    """An unhealthy instance without a replacement keeps its stage, and the reason says so."""
    world.pipeline()
    trio(world)
    world.settle()
    world.raft.apply(C.UpdateSidecarHealth(sidecar_id="b", health="Unhealthy", reason="silent"))
    assert world.commands(world.settle()) == ["set_pipeline_phase"]
    assert world.owners("mid") == {0: ("b", 1)}
    assert world.phase() == (
        RUNNING,
        "stage 'mid' has no other instance: b/50051/mid is unhealthy (sidecar b: silent)",
    )
    world.raft.apply(
        C.ExpireSidecars(
            sidecars=(
                {"id": "b", "registered_revision": world.state.sidecars["b"].registered_revision},
            )
        )
    )
    world.settle()
    assert world.phase() == (RUNNING, "stage 'mid' waits: no Transform named 'mid' is registered")
    assert world.readers() == {"0": "a"}, "the source goes on with what it has"


def test_a_running_pipeline_goes_on_without_a_stage(world):
    """A running pipeline stays running without one stage, even if its source restarts."""
    world.pipeline()
    trio(world)
    world.settle()
    world.raft.apply(C.DeregisterSidecar(sidecar_id="c"))
    world.raft.apply(C.DeregisterSidecar(sidecar_id="a"))
    world.settle()
    assert world.phase()[0] is RUNNING
    world.sidecar("a", "source:src")
    world.settle()
    assert world.phase() == (RUNNING, "stage 'out' waits: no Sink named 'out' is registered")
    assert world.readers() == {"0": "a"}
    for sidecar_id in ("a", "b"):
        world.raft.apply(C.DeregisterSidecar(sidecar_id=sidecar_id))
    world.settle()
    assert world.phase()[0] is PENDING, "nothing of it runs"


def test_a_source_that_was_read_may_go_before_the_others(world):
    """The pipeline does not wait for the process of a finished source."""
    world.pipeline(
        stages=[
            {"id": "old", "source": "old"},
            {"id": "src", "source": "src"},
            {"id": "out", "sink": "out"},
        ],
        edges=[{"from": "old", "to": "out"}, {"from": "src", "to": "out"}],
    )
    world.sidecar("a", "source:src")
    world.sidecar("b", "source:old", bounded=True)
    world.sidecar("c", "sink:out")
    world.settle()
    world.finish("0", stage="old")
    world.raft.apply(C.DeregisterSidecar(sidecar_id="b"))
    world.settle()
    assert world.phase() == (RUNNING, "")


def test_a_draining_sidecar_gives_what_others_can_take(world):
    """A draining sidecar keeps only the stages that no other sidecar can run."""
    world.pipeline()
    trio(world)
    world.sidecar("d", "transform:mid")
    world.settle()
    world.raft.apply(C.DrainSidecar(sidecar_id="b"))
    world.raft.apply(C.DrainSidecar(sidecar_id="c"))
    world.settle()
    assert world.owners("mid") == {1: ("d", 1)}
    assert world.owners("out") == {0: ("c", 1)}
    assert world.table("b").pipelines == ()


def test_a_stage_goes_on_elsewhere_while_its_old_instance_ends_what_it_has_begun(world):
    """The replacement starts immediately, while the old instance drains and is then removed."""
    out = {"id": "out", "sink": "out", "parallelism": 1}
    world.pipeline(stages=[{"id": "src", "source": "src"}, {"id": "mid", "transform": "mid"}, out])
    trio(world)
    world.settle()
    world.sidecar("d", "sink:out")
    world.settle()
    assert {index: one for index, (one, _) in world.owners("out").items()} == {0: "c"}
    world.busy = True
    world.raft.apply(C.DrainSidecar(sidecar_id="c"))
    world.settle()
    assert {index: one for index, (one, _) in world.owners("out").items()} == {0: "c", 1: "d"}
    leaving = {one.sidecar_id for one in world.table("a").pipelines[0].instances if one.leaving}
    assert leaving == {"c"}
    assert world.phase()[1] == "stage 'out' moves after draining: sidecar c is draining"
    world.busy = False
    world.settle()
    assert {index: one for index, (one, _) in world.owners("out").items()} == {1: "d"}


def test_an_instance_that_a_document_no_longer_wants_ends_what_it_has_begun(world):
    """A surplus instance drains before removal, and stays if it is wanted again meanwhile."""
    stages = [{"id": "src", "source": "src"}, {"id": "mid", "transform": "mid"}]
    out = {"id": "out", "sink": "out"}
    world.pipeline(stages=[*stages, out])
    trio(world)
    world.sidecar("d", "sink:out")
    world.settle()
    before = world.owners("out")
    world.busy = True
    fewer = {"update": True, "stages": [*stages, {**out, "parallelism": 1}]}
    world.pipeline(**fewer)
    assert world.settle() == []
    leaving = {one.sidecar_id for one in world.table("a").pipelines[0].instances if one.leaving}
    assert leaving == {"d"}
    world.pipeline(update=True, stages=[*stages, {**out, "parallelism": 2}])
    assert world.settle() == []
    assert not any(one.leaving for one in world.table("a").pipelines[0].instances)
    world.pipeline(**fewer)
    world.busy = False
    world.settle()
    assert world.owners("out") == {0: before[0]}


def test_a_draining_sidecar_without_its_service_is_not_waited_for(world):
    """An instance whose service is gone has nothing to drain, so it is removed immediately."""
    world.pipeline()
    trio(world)
    world.sidecar("d", "sink:out")
    world.settle()
    world.busy = True
    world.raft.apply(C.DrainSidecar(sidecar_id="c"))
    world.sidecar("c")
    world.settle()
    assert {one for one, _ in world.owners("out").values()} == {"d"}


def test_a_draining_reader_ends_what_it_has_read_before_others_go_on(world):
    """A draining source keeps its partitions until their records are acknowledged."""
    world.pipeline()
    trio(world, partitions=("1", "2"))
    world.sidecar("d", "source:src", partitions=("1", "2"))
    world.settle()
    before = world.readers()
    assert sorted(before.values()) == ["a", "d"]
    world.busy = True
    world.raft.apply(C.DrainSidecar(sidecar_id="a"))
    world.settle()
    assert world.readers() == before
    assert world.phase()[1] == "stage 'src' moves after draining: sidecar a is draining"
    for sidecar_id, draining in (("a", True), ("d", False)):
        (pipeline,) = world.table(sidecar_id).pipelines
        assert [one.draining for one in pipeline.partitions] == [draining]
    world.busy = False
    world.settle()
    assert world.readers() == {"1": "d", "2": "d"}
    assert world.owners("src") == {1: ("d", 1)}
    assert world.phase() == (RUNNING, "")


def test_a_second_reader_gets_what_the_first_has_given_back(world):
    """Only the partitions that move are drained, and each moves after it is released."""
    world.pipeline()
    trio(world, partitions=("1", "2", "3", "4"))
    world.settle()
    world.busy = True
    world.sidecar("d", "source:src", partitions=("1", "2", "3", "4"))
    world.settle()
    assert set(world.readers().values()) == {"a"}
    assert world.phase() == (RUNNING, "")
    (pipeline,) = world.table("a").pipelines
    told = {one.partition for one in pipeline.partitions if one.draining}
    assert told == {"3", "4"}
    one = {(P, "src", "4")}
    for command in plan(world.state, Observations(released=one), world.raft.now_ms):
        world.raft.apply(command)
    assert world.readers() == {"1": "a", "2": "a", "3": "a", "4": "d"}
    assert world.plan() == []
    world.busy = False
    world.settle()
    assert world.readers() == {"1": "a", "2": "a", "3": "d", "4": "d"}
    assert [row.term for row in world.state.partitions_of(P)] == [1, 1, 2, 2]


def test_a_partition_that_is_not_given_back_in_time_moves_all_the_same(world):
    """After the drain timeout a partition moves, and the new term fences the old owner."""
    world.pipeline()
    trio(world, partitions=("1", "2"))
    world.settle()
    world.busy = True
    world.sidecar("d", "source:src", partitions=("1", "2"))
    world.settle()
    world.raft.now_ms += 24_999
    assert world.plan() == []
    world.raft.now_ms += 1
    world.settle()
    assert world.readers() == {"1": "a", "2": "d"}
    late = {"pipeline_id": P, "stage": "src", "partition": "2", "term": 1, "ordinal": 9}
    (refusal,) = world.raft.apply(C.CommitPositions(commits=(late,))).refused
    assert refusal.current_term == 2


def test_an_owner_keeps_what_nobody_else_can_take_any_more(world):
    """If the intended new owner leaves, the old owner resumes reading under the same term."""
    world.pipeline()
    trio(world, partitions=("1", "2"))
    world.settle()
    world.busy = True
    world.sidecar("d", "source:src", partitions=("1", "2"))
    world.settle()
    assert world.state.partitions[(P, "src", "2")].revoked_ms is not None
    world.raft.apply(C.DeregisterSidecar(sidecar_id="d"))
    world.settle()
    (pipeline,) = world.table("a").pipelines
    assert [(one.term, one.draining) for one in pipeline.partitions] == [(1, False)] * 2


def test_what_has_no_reader_or_no_end_is_not_waited_for(world):
    """Finished partitions and those of an unhealthy sidecar are revoked without draining."""
    world.pipeline()
    trio(world, partitions=("1", "2"), bounded=True)
    world.settle()
    world.finish("2")
    world.busy = True
    world.sidecar("d", "source:src", partitions=("1", "2"), bounded=True)
    world.raft.apply(C.DrainSidecar(sidecar_id="a"))
    world.settle()
    assert world.readers() == {"1": "a", "2": ""}
    world.raft.apply(C.UpdateSidecarHealth(sidecar_id="a", health="Unhealthy", reason="silent"))
    world.settle()
    assert world.readers() == {"1": "d", "2": ""}


def test_an_instance_too_many_ends_what_it_has_read(world):
    """A source instance drains before it is scaled away or replaced by another service."""
    spec = [{"id": "src", "source": "src"}, {"id": "out", "sink": "out"}]
    world.pipeline(stages=spec)
    trio(world, partitions=("1", "2"))
    world.sidecar("d", "source:src", partitions=("1", "2"))
    world.sidecar("e", "source:other", partitions=("1", "2"))
    world.settle()
    world.busy = True
    world.pipeline(update=True, stages=[{**spec[0], "parallelism": 1}, spec[1]])
    world.settle()
    assert world.owners("src") == {0: ("a", 1), 1: ("d", 1)}
    assert world.readers() == {"1": "a", "2": "d"}
    world.busy = False
    world.settle()
    assert world.owners("src") == {0: ("a", 1)}
    assert world.readers() == {"1": "a", "2": "a"}
    world.busy = True
    world.pipeline(update=True, stages=[{**spec[0], "source": "other"}, spec[1]])
    world.settle()
    assert world.readers() == {"1": "a", "2": "a"}
    world.busy = False
    world.settle()
    assert world.readers() == {"1": "e", "2": "e"}
    assert [sidecar for sidecar, _ in world.owners("src").values()] == ["e"]


def test_the_only_reader_reads_on_while_its_sidecar_drains(world):
    """A draining source keeps reading until it has a replacement; an unhealthy one moves at
    once.
    """
    world.pipeline()
    trio(world)
    world.settle()
    world.raft.apply(C.DrainSidecar(sidecar_id="a"))
    world.settle()
    (pipeline,) = world.table("a").pipelines
    assert [one.draining for one in pipeline.partitions] == [False]
    world.busy = True
    world.sidecar("d", "source:src")
    world.settle()
    assert world.readers() == {"0": "a"}
    assert world.table("a").pipelines[0].partitions[0].draining
    world.raft.apply(C.UpdateSidecarHealth(sidecar_id="a", health="Unhealthy", reason="silent"))
    world.settle()
    assert world.readers() == {"0": "d"}


def test_a_draining_reader_without_its_service_is_not_waited_for(world):
    """A source that stopped during the drain, as in a terminating pod, is replaced at once."""
    world.pipeline()
    trio(world)
    world.settle()
    world.busy = True
    world.sidecar("d", "source:src")
    world.raft.apply(C.DrainSidecar(sidecar_id="a"))
    world.settle()
    assert world.readers() == {"0": "a"}
    world.sidecar("a")
    (command,) = world.plan()
    world.raft.apply(command)
    assert world.readers() == {"0": "d"}
    assert world.phase() == (RUNNING, "")


def test_a_bounded_pipeline_completes(world):
    """A pipeline completes only when every partition of every source is finished."""
    world.pipeline()
    trio(world, partitions=("1", "2"), bounded=True)
    world.settle()
    world.finish("1")
    assert world.plan() == []
    world.finish("2")
    assert world.commands(world.settle()) == ["revoke_pipeline"] * 3 + ["set_pipeline_phase"]
    assert world.phase() == (
        PipelinePhase.COMPLETED,
        "every partition of every source is finished",
    )
    assert not world.state.instances
    world.sidecar("a", "source:src", partitions=("1", "2", "3"), bounded=True, boot="b2")
    assert world.plan() == [], "it stays completed until it is enabled again"
    world.raft.apply(C.EnablePipeline(pipeline_id=P))
    world.settle()
    assert world.phase() == (RUNNING, "")
    assert world.readers() == {"1": "", "2": "", "3": "a"}


def test_a_redrive_brings_a_completed_pipeline_back(world):
    """A redrive runs a completed pipeline without its sources, and it then completes again."""
    world.pipeline()
    trio(world, bounded=True)
    world.settle()
    world.finish("0")
    world.settle()
    world.raft.apply(C.DeregisterSidecar(sidecar_id="a"))
    redriven = Observations(redriven={P})
    for command in plan(world.state, redriven):
        world.raft.apply(command)
    assert world.phase() == (RUNNING, "")
    assert world.owners("mid").keys() == world.owners("out").keys() == {0}
    assert plan(world.state, redriven) == []
    world.settle()
    assert world.phase()[0] is PipelinePhase.COMPLETED
    assert not world.state.instances


def test_completion_needs_no_process_any_more(world):
    """A pipeline completes even if its source exits right after finishing."""
    world.pipeline()
    trio(world, bounded=True)
    world.settle()
    world.finish("0")
    world.raft.apply(C.DeregisterSidecar(sidecar_id="a"))
    world.settle()
    assert world.phase()[0] is PipelinePhase.COMPLETED


def test_an_unbounded_source_never_completes(world):
    """An unbounded source may add partitions, so finished ones do not complete the pipeline."""
    world.pipeline()
    trio(world)
    world.settle()
    world.finish("0")
    world.settle()
    assert world.phase()[0] is RUNNING


def test_disabling_drains_then_stops(world):
    """A disabled pipeline keeps its assignments until it has drained."""
    world.pipeline()
    trio(world)
    world.settle()
    world.raft.apply(C.DisablePipeline(pipeline_id=P))
    world.settle()
    assert world.phase() == (PipelinePhase.DRAINING, "disabled")
    (pipeline,) = world.table("a").pipelines
    assert [one.draining for one in pipeline.partitions] == [True]
    world.drained = {(P, "a"), (P, "b")}
    assert world.plan() == []
    world.drained.add((P, "c"))
    world.settle()
    assert world.phase() == (PipelinePhase.STOPPED, "disabled")
    assert not world.state.instances
    assert world.readers() == {"0": ""}


def test_draining_is_bounded_in_time(world):
    """A hanging sink delays the stop only until the drain timeout."""
    world.pipeline()
    trio(world)
    world.settle()
    world.raft.apply(C.DisablePipeline(pipeline_id=P))
    world.settle()
    world.raft.now_ms += 24_999
    assert world.plan() == []
    world.raft.now_ms += 1
    world.settle()
    assert world.phase() == (
        PipelinePhase.STOPPED,
        "disabled; it was not drained after 25 s",
    )


def test_a_short_pause_ends_by_itself(world):
    """A timed pause expires in case its requester died, and each renewal restarts the timer."""
    world.pipeline()
    trio(world)
    world.settle()
    applied = Pipeline.parse(world.state.pipelines[P].manifest).plain()

    for renewed in range(2):
        paused = Pipeline.of(switched(applied, enabled=False, pause=label_text(60, "me", renewed)))
        world.raft.apply(
            C.UpdatePipeline(
                pipeline_id=P, manifest=paused.canonical(), digest=paused.digest, enabled=False
            )
        )
        world.drained = {(P, one) for one in "abc"}
        world.settle()
        assert world.phase() == (PipelinePhase.STOPPED, "disabled")
        world.raft.now_ms += 59_999
        assert world.plan() == []
    world.raft.now_ms += 1
    world.settle()
    assert world.phase() == (RUNNING, "")
    assert Pipeline.parse(world.state.pipelines[P].manifest).plain() == applied


def test_a_pushed_source_runs_beside_every_application_and_has_no_partitions(world):
    """A push source has an instance on every sidecar that offers it, and no partitions."""
    world.pipeline()
    world.sidecar("b", "transform:mid", "sink:out")
    world.sidecar("a", "source:src", push=True)
    world.sidecar("d", "source:src", push=True)
    world.settle()
    assert world.phase() == (RUNNING, "")
    assert world.owners("src") == {0: ("a", 1), 1: ("d", 1)}
    assert world.readers() == {}
    assert all(not pipeline.partitions for pipeline in world.table("a").pipelines)


def test_a_pipeline_of_pushed_records_drains_too(world):
    """Pushed records are drained before the stages are revoked."""
    world.pipeline()
    world.sidecar("a", "source:src", push=True)
    world.sidecar("b", "transform:mid", "sink:out")
    world.settle()
    world.raft.apply(C.DisablePipeline(pipeline_id=P))
    world.settle()
    assert world.phase()[0] is PipelinePhase.DRAINING
    world.drained |= {(P, "a"), (P, "b")}
    world.settle()
    assert world.phase()[0] is PipelinePhase.STOPPED


def test_enabling_in_the_middle_of_a_drain_reads_on(world):
    """Enabling during a drain keeps the term, so records in flight are not read again."""
    world.pipeline()
    trio(world)
    world.settle()
    world.raft.apply(C.DisablePipeline(pipeline_id=P))
    world.settle()
    world.raft.apply(C.EnablePipeline(pipeline_id=P))
    world.settle()
    assert world.phase() == (RUNNING, "")
    (row,) = world.state.partitions_of(P)
    assert (row.sidecar_id, row.term) == ("a", 1)
    assert not world.table("a").pipelines[0].partitions[0].draining


def test_a_deleted_pipeline_leaves_nothing(world):
    """A deleted pipeline drains and is purged; a new one starts from scratch with higher terms."""
    world.pipeline()
    trio(world)
    world.settle()
    world.finish("0")
    world.raft.apply(C.DeletePipeline(pipeline_id=P))
    world.raft.now_ms += 60_000
    world.settle()
    assert world.phase()[0] is PipelinePhase.DRAINING
    world.raft.now_ms += 60_000
    world.settle()
    assert not (world.state.pipelines or world.state.instances or world.state.partitions)
    world.pipeline()
    world.settle()
    assert world.owners("src") == {0: ("a", 2)}
    (partition,) = world.table("a").pipelines[0].partitions
    assert (partition.term, partition.resume_position, partition.next_ordinal) == (2, None, 0)


def test_a_pipeline_that_never_ran_goes_at_once(world):
    """A pipeline that never ran stops without draining."""
    world.pipeline()
    world.settle()
    world.raft.apply(C.DisablePipeline(pipeline_id=P))
    world.settle()
    assert world.phase() == (PipelinePhase.STOPPED, "disabled")
    world.raft.apply(C.DeletePipeline(pipeline_id=P))
    world.settle()
    assert not world.state.pipelines


def test_a_new_version_moves_only_what_it_names(world):
    """An update revokes removed stages and assigns new ones; the others keep their terms."""
    world.pipeline()
    trio(world)
    world.sidecar("d", "transform:more")
    world.settle()
    world.pipeline(update=True, source="src", steps=["more"], sink="out")
    assert world.commands(world.settle()) == ["revoke_pipeline", "assign_pipeline"]
    assert world.owners("mid") == {}
    assert world.owners("more") == {0: ("d", 2)}, "above the term of what went"
    assert world.owners("src") == {0: ("a", 1)}
    assert world.table("a").pipelines[0].version == 2


def test_a_promise_that_is_broken_stops_the_beginning(world):
    """An effectively-once pipeline stays pending, with a reason, until its sink is idempotent."""
    spec = {
        "delivery": "effectively-once",
        "stages": [{"id": "src", "source": "src"}, {"id": "out", "sink": "out"}],
    }
    world.pipeline(**spec)
    world.sidecar("a", "source:src", stable_offsets=True)
    world.sidecar("c", "sink:out")
    world.settle()
    phase, reason = world.phase()
    assert phase is PENDING
    assert "declare idempotent" in reason
    assert world.readers() == {}
    world.sidecar("c", "sink:out", idempotent=True)
    world.settle()
    assert world.phase() == (RUNNING, "")


def test_a_remark_of_the_leader_becomes_the_reason_of_a_running_pipeline(world):
    """The leader's remark is recorded once as the reason, and cleared when it is withdrawn."""
    world.pipeline()
    trio(world)
    world.settle()
    seen = Observations(remarks={P: "an edge loses records"})
    (command,) = plan(world.state, seen)
    world.raft.apply(command)
    assert world.phase() == (RUNNING, "an edge loses records")
    assert plan(world.state, seen) == []
    world.settle()
    assert world.phase() == (RUNNING, "")


def test_a_failed_pipeline_has_nothing(world):
    """A failed pipeline loses its instances, and runs again when it is enabled."""
    world.pipeline()
    trio(world)
    world.settle()
    world.raft.apply(C.SetPipelinePhase(pipeline_id=P, phase="Failed", reason="poison"))
    world.settle()
    assert not world.state.instances
    assert world.phase() == (PipelinePhase.FAILED, "poison")
    world.raft.apply(C.EnablePipeline(pipeline_id=P))
    world.settle()
    assert world.phase()[0] is RUNNING


def test_a_document_binds_a_foreign_service(world):
    """A document matches a service that does not describe itself, and declares its traits."""
    world.pipeline()
    trio(world)
    world.document(
        "Source",
        "src",
        match={"port": 50099},
        declares={"partitions": ["k", "l"], "bounded": True},
    )
    world.settle()
    assert world.phase()[0] is PENDING
    world.raft.apply(
        C.RegisterSidecar(
            sidecar_id="f",
            endpoint="f:9091",
            services=(
                {
                    "service_id": "f/50099/source",
                    "service_name": "source-50099",
                    "service_type": "Source",
                    "endpoint": "127.0.0.1:50099",
                    "described": False,
                },
            ),
        )
    )
    world.settle()
    assert world.readers() == {"k": "f", "l": "f"}
    assert all(row.bounded for row in world.state.partitions_of(P))
    instance = world.table("f").pipelines[0].instances[-1]
    assert (instance.stage, instance.service.partitions) == ("src", ("k", "l"))


def test_a_static_endpoint_is_called_by_one_sidecar(world):
    """A static endpoint needs no registration, and gets one instance by default."""
    world.pipeline()
    trio(world)
    world.sidecar("b")
    world.document("Transform", "mid", endpoint="10.0.0.7:50053")
    world.settle()
    assert world.phase() == (RUNNING, "")
    (row,) = world.state.instances_of(P, "mid")
    assert (row.sidecar_id, row.service_id, row.endpoint) == ("b", "", "10.0.0.7:50053")


@pytest.mark.parametrize("namespace", ["other", "default"])
def test_namespaces_do_not_mix(world, namespace):
    """A pipeline uses the services of its own namespace."""
    world.pipeline()
    trio(world)
    world.sidecar("b")
    world.raft.apply(
        C.RegisterSidecar(
            sidecar_id="n",
            endpoint="n:9091",
            namespace=namespace,
            services=(
                {
                    "service_id": "n/mid",
                    "service_name": "mid",
                    "service_type": "Transform",
                    "endpoint": "127.0.0.1:1",
                    "namespace": namespace,
                },
            ),
        )
    )
    world.settle()
    assert (world.phase()[0] is RUNNING) is (namespace == "default")


def test_an_unreadable_document_waits_for_the_release_that_can(world):
    """A manifest of a newer release stops nothing else."""
    world.raft.apply(C.CreatePipeline(pipeline_id="default/q", manifest=b"{}", digest="1"))
    world.pipeline()
    trio(world)
    world.settle()
    phase, reason = world.phase("default/q")
    assert phase is PENDING
    assert reason.startswith("this release cannot read the document")
    assert world.phase()[0] is RUNNING


@pytest.mark.parametrize("by_document", [False, True])
def test_a_time_out_that_is_told_after_the_apply_holds_the_pipeline_up(world, by_document):
    spec = {"delivery": "exactly-once", "source": "src", "sink": "out"}
    world.pipeline(**spec)
    world.sidecar("a", "source:src", stable_offsets=True)
    if by_document:
        world.document("Sink", "out", declares={"transactional": True, "preparedTimeout": "1m"})
        world.sidecar("b", "sink:out", described=False)
    else:
        world.sidecar("b", "sink:out", transactional=True, prepared_timeout_ms=60_000)
    world.settle()
    phase, reason = world.phase()
    assert phase is PipelinePhase.PENDING
    assert "aborts prepared transactions after 1m" in reason
    assert not world.readers()
    world.pipeline(update=True, maxOutage="30s", **spec)
    world.settle()
    assert world.phase() == (PipelinePhase.RUNNING, "")

"""Cut plans are stored with positions, and pipelines record the stages that accept tables."""

from __future__ import annotations

import json
from itertools import permutations

import pytest

from conveyor_raft.router import RefusalCode, RouterCommand, RouterState, level_of
from conveyor_raft.router.needed_level import level_in_use

C = RouterCommand
P = "default/flights"
KEY = (P, "src", "1")


def commit(ordinal=0, cuts=(), horizon=0, term=1, **more):
    one = {"pipeline_id": P, "stage": "src", "partition": "1", "term": term, "ordinal": ordinal}
    position = b"%d" % ordinal if ordinal else None
    return C.CommitPositions(
        commits=[{**one, "position": position, "cuts": cuts, "cut_horizon": horizon, **more}]
    )


def plan(log):
    return log.state.positions[KEY].cuts, log.state.positions[KEY].cut_horizon


def test_a_plan_before_the_first_position_leaves_the_partition_at_its_start(log):
    log.running()
    log(commit(0, [(0, 10)], 10))
    assert plan(log) == (((0, 10),), 10)
    assert log.state.positions[KEY].position is None


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
def test_reordered_and_repeated_commits_give_the_same_plan(log, order):
    commits = [commit(0, [(0, 10)], 10), commit(0, [(10, 20)], 90), commit(10, [(30, 40)], 40)]
    log.running()
    for index in order:
        log(commits[index])
    assert not any(log(one).changed for one in commits)
    assert plan(log) == (((10, 20), (30, 40)), 90)


def test_a_commit_without_a_plan_discards_only_what_it_passes(log):
    """An older sidecar reads rows, and may stop inside a table."""
    log.running()
    log(commit(0, [(0, 10), (10, 20), (20, 30)], 35))
    log(commit(15))
    assert plan(log) == (((20, 30),), 35)
    log(commit(35))
    assert plan(log) == ((), 0)


def test_a_former_owner_cannot_change_the_plan(log, make_offer):
    log.running()
    log(commit(0, [(0, 10)], 10))
    log.sidecar("a", make_offer("a-src"), boot="b2")
    assert log(commit(0, [(10, 20)], 20)).refused[0].code is RefusalCode.FENCED
    assert plan(log) == (((0, 10),), 10)


@pytest.mark.parametrize("cuts", [[(5, 15)], [(20, 20)], [(n, n + 2) for n in range(10, 2058, 2)]])
def test_an_invalid_plan_is_rejected_and_changes_nothing(log, cuts):
    log.running()
    log(commit(0, [(0, 10)], 10))
    assert log(commit(0, cuts, 5_000)).refused[0].code is RefusalCode.INVALID
    assert plan(log) == (((0, 10),), 10)


def test_a_seek_and_the_end_of_the_partition_clear_the_plan(log):
    log.running()
    log(commit(0, [(10, 20)], 90))
    to = {"partition": "1", "position": b"5", "ordinal": 5}
    log(C.SeekPartitions(pipeline_id=P, stage="src", partitions=[to]))
    assert plan(log) == ((), 0)
    log(commit(6, (), 70, term=2))
    log(commit(6, (), 70, term=2, finished=True))
    assert plan(log) == ((), 0)


def test_only_a_plan_raises_the_level_of_commands_and_snapshots(log):
    log.running()
    log(commit(1))
    assert b"cut" not in commit(1).encode() + log.state.to_bytes()
    assert level_of(commit(1), log.state) == json.loads(log.state.to_bytes())["version"] == 1
    planned = commit(1, [(1, 10)], 10)
    log(C.decode(planned.encode()))
    assert level_of(planned, log.state) == json.loads(log.state.to_bytes())["version"] == 3
    assert RouterState.from_bytes(log.state.to_bytes()).positions == log.state.positions


def run(log, make_offer, sidecar, index, *, accepts):
    log.sidecar(sidecar, make_offer(f"{sidecar}-out", accepts_tables=accepts))
    slot = {"stage": "out", "index": index, "service_id": f"{sidecar}-out"}
    log(C.AssignPipeline(pipeline_id=P, sidecar_id=sidecar, stages=[slot]))
    return log.state.pipelines[P].table_stages


def test_a_stage_accepts_tables_if_all_its_services_do(log, make_offer):
    log.running()
    assert run(log, make_offer, "b", 0, accepts=True) == ("out",)
    assert run(log, make_offer, "c", 1, accepts=False) == ()
    assert run(log, make_offer, "d", 2, accepts=True) == ()
    log(C.RevokePipeline(pipeline_id=P, sidecar_id="c"))
    assert log.state.pipelines[P].table_stages == ("out",)
    log.sidecar("b", make_offer("b-out"))  # Restarted with a handler of records.
    assert log.state.pipelines[P].table_stages == ()


def test_a_stage_without_services_keeps_its_value(log, make_offer):
    log.running()
    run(log, make_offer, "b", 0, accepts=True)
    log.sidecar("b", boot="b2")
    assert log.state.pipelines[P].table_stages == ("out",)
    log(C.RevokePipeline(pipeline_id=P, sidecar_id="b"))
    restored = RouterState.from_bytes(log.state.to_bytes())
    assert restored.pipelines[P].table_stages == ("out",)
    assert level_in_use(restored) == 3

"""Snapshots, history and indexes of the state."""

from __future__ import annotations

import json

import pytest

from conveyor_raft.router import RouterCommand, RouterState, SnapshotRefused, Table
from conveyor_raft.router import history as module

C = RouterCommand
P = "default/flights"


def test_a_snapshot_is_the_state(log):
    """A restored state has the same contents, indexes and encoding."""
    log.running()
    commit = {"pipeline_id": P, "stage": "src", "partition": "1", "term": 1, "ordinal": 3}
    log(C.CommitPositions(commits=({**commit, "position": b"\x00\xff"},)))
    log(C.JoinGroup(group_id="g", member_id="m", service_name="s", partition_names=("0",)))
    member = {"member_id": "m", "partitions": (0,)}
    log(C.AssignPartitions(group_id="g", generation=1, assignments=(member,)))
    log(C.CommitGroupOffset(group_id="g", member_id="m", generation=1, partition=0, offset=9))
    data = log.machine.snapshot()
    again = RouterState.from_bytes(data)
    assert again.to_bytes() == data
    assert (again.revision, again.table_revision) == (log.state.revision, log.state.table_revision)
    assert again.instances_on("a") == log.state.instances_on("a") != []
    assert again.groups == log.state.groups
    assert again.groups["g"].offsets == {0: 9}
    assert again.partitions_of(P) == log.state.partitions_of(P)
    assert again.positions[(P, "src", "1")].position == b"\x00\xff"


def test_partitions_are_listed_by_number(log, make_offer):
    """Partitions are ordered by number, also after a snapshot and after a rollback."""
    log.running()
    names = ("b", "a", "10", "9")
    slots = tuple({"partition": name, "index": 0} for name in names)
    log(C.AssignSourcePartitions(pipeline_id=P, stage="src", partitions=slots))
    again = RouterState.from_bytes(log.machine.snapshot())
    for state in (log.state, again):
        assert [row.partition for row in state.partitions_of(P)] == ["1", "2", *names]
        mark = state.begin()
        for row in state.partitions_of(P, "src")[1:3]:
            state.drop(row)
        assert [row.partition for row in state.partitions_of(P)] == ["1", "a", "10", "9"]
        state.roll_back(mark)
        assert [row.number for row in state.partitions_of(P, "src")] == [0, 1, 2, 3, 4, 5]
        assert state.partitions_of(P, "another") == []


def test_equal_partitions_are_in_memory_once(log, make_offer):
    """Services with equal partition lists share one tuple, also after a snapshot."""
    for sidecar_id in ("a", "b"):
        names = tuple(f"topic/{number}" for number in range(3))
        log.sidecar(sidecar_id, make_offer(f"{sidecar_id}-src", partitions=names))
    for state in (log.state, RouterState.from_bytes(log.machine.snapshot())):
        first, second = (state.services[one].partitions for one in ("a-src", "b-src"))
        assert first is second
        assert first == ("topic/0", "topic/1", "topic/2")


def test_a_restored_state_knows_no_past(log):
    """A restored state has no history, so watchers from before the snapshot must relist."""
    log.running()
    log.machine.restore(log.machine.snapshot())
    revision = log.state.revision
    assert log.state.changes_since(revision - 1) is None
    assert log.state.changes_since(revision) == []
    log(C.DeregisterSidecar(sidecar_id="a"))
    assert log.state.changes_since(revision) != []


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[]",
        b"{}",
        json.dumps({"version": 2}).encode(),
        json.dumps(
            {"version": 1, "revision": 1, "table_revision": 1, "tables": {"x": []}}
        ).encode(),
        json.dumps(
            {"version": 1, "revision": 1, "table_revision": 1, "tables": {"services": [{}]}}
        ).encode(),
    ],
)
def test_what_is_no_snapshot_is_refused_and_leaves_the_state_alone(log, data):
    """A damaged snapshot never replaces a good state."""
    log.running()
    before = log.machine.snapshot()
    with pytest.raises(SnapshotRefused):
        log.machine.restore(data)
    assert log.machine.snapshot() == before


def test_history_is_bounded_and_never_tells_half_a_revision(log, monkeypatch):
    """History older than the limit returns None instead of an incomplete revision."""
    monkeypatch.setattr(module, "HISTORY_MAX", 4)
    for number in range(4):
        put = C.PutManifest(document_kind="Sink", name="w", document=b"{}", digest=str(number))
        other = C.PutManifest(document_kind="Source", name="s", document=b"{}", digest=str(number))
        log(C.Batch(commands=(put, other)))
    assert log.state.changes_since(1) is None
    changes = log.state.changes_since(2)
    assert [(one.revision, one.table) for one in changes] == [
        (3, Table.MANIFESTS),
        (3, Table.MANIFESTS),
        (4, Table.MANIFESTS),
        (4, Table.MANIFESTS),
    ]


def test_changes_say_what_happened(log):
    """The history reports each record's creation, change or removal once per entry."""
    log(C.CreatePipeline(pipeline_id=P, manifest=b"{}", digest="1"))
    log(C.SetPipelinePhase(pipeline_id=P, phase="Pending", reason="no sink"))
    log(C.Batch(commands=(C.DeletePipeline(pipeline_id=P), C.PurgePipeline(pipeline_id=P))))
    assert [(one.created, one.dropped, one.reason) for one in log.state.changes_since(0)] == [
        (True, False, ""),
        (False, False, "no sink"),
        (False, True, ""),
    ]


def test_what_was_touched_is_told_once(log):
    """Any change to a pipeline marks it as touched, except an advancing position."""
    log.running()
    start = log.state.revision
    commit = {"pipeline_id": P, "stage": "src", "partition": "1", "term": 1}
    log(C.CommitPositions(commits=({**commit, "ordinal": 3},)))
    assert log.state.revision > start
    assert log.state.touched_since(start) == []
    log(C.CommitPositions(commits=({**commit, "ordinal": 4, "finished": True},)))
    log(C.RevokeSourcePartitions(pipeline_id=P, stage="src", partitions=("1", "2")))
    log(C.DrainSidecar(sidecar_id="a"))
    log(C.PutManifest(document_kind="Sink", name="out", document=b"{}", digest="1"))
    assert log.state.touched_since(start) == [
        (Table.MANIFESTS, ("Sink", "default", "out")),
        (Table.SIDECARS, "a"),
        (Table.PIPELINES, P),
    ]
    assert log.state.touched_since(log.state.revision) == []
    log.machine.restore(log.machine.snapshot())
    assert log.state.touched_since(start) is None


def test_too_many_touched_things_are_forgotten(log, monkeypatch):
    """Beyond the limit, `touched_since` returns None and the caller must rescan."""
    monkeypatch.setattr(module, "TOUCHED_MAX", 2)
    for name in "abc":
        log(C.PutManifest(document_kind="Sink", name=name, document=b"{}", digest="1"))
    assert log.state.touched_since(0) is None
    assert [key[2] for _, key in log.state.touched_since(1)] == ["c", "b"]


def test_what_ends_is_found_without_a_search(log):
    """Indexes of revoked partitions and draining objects survive a restore."""
    log.running()
    log(C.RevokeSourcePartitions(pipeline_id=P, stage="src", partitions=("1",)))
    log(C.DrainSidecar(sidecar_id="a"))
    log(C.SetPipelinePhase(pipeline_id=P, phase="Draining"))
    for _ in range(2):
        state = log.state
        assert [row.partition for row in state.revoked_partitions] == ["1"]
        assert [row.sidecar_id for row in state.draining_sidecars] == ["a"]
        assert [row.pipeline_id for row in state.draining_pipelines] == [P]
        assert state.count_on("a") == 1
        log.machine.restore(log.machine.snapshot())
    log(C.DeregisterSidecar(sidecar_id="a"))
    log(C.SetPipelinePhase(pipeline_id=P, phase="Stopped"))
    state = log.state
    assert not (state.revoked_partitions or state.draining_sidecars or state.draining_pipelines)
    assert state.count_on("a") == 0

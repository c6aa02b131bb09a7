"""Documents, pipelines and their assignments."""

from __future__ import annotations

import pytest

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import (
    PipelinePhase,
    PositionCommit,
    RefusalCode,
    RouterCommand,
    StageSlot,
)
from conveyor_raft.router.pipelines import STEPS

C = RouterCommand
P = "default/flights"


def create(digest="d1", **more):
    return C.CreatePipeline(pipeline_id=P, manifest=b"{}", digest=digest, **more)


def update(digest, **more):
    return C.UpdatePipeline(pipeline_id=P, manifest=b'{"v":2}', digest=digest, **more)


def give(*partitions, stage="src"):
    return C.AssignSourcePartitions(
        pipeline_id=P,
        stage=stage,
        partitions=tuple({"partition": name, "index": index} for name, index in partitions),
    )


def assign(sidecar_id, index=0, service_id=None, stage="src"):
    slot = StageSlot(stage=stage, index=index, service_id=service_id or f"{sidecar_id}-src")
    return C.AssignPipeline(pipeline_id=P, sidecar_id=sidecar_id, stages=(slot,))


def test_documents_count_their_changes(log):
    """A document's version increases only when its digest changes."""

    def put(digest):
        return C.PutManifest(document_kind="Sink", name="w", document=b"{}", digest=digest)

    log(put("1"))
    log(put("1"))
    log(put("2"))
    record = log.state.manifests[("Sink", "default", "w")]
    assert (record.version, record.digest, record.revision) == (2, "2", 3)
    log(C.DeleteManifest(document_kind="Sink", name="w"))
    assert not log(C.DeleteManifest(document_kind="Sink", name="w")).changed


def test_an_update_is_another_version(log):
    """The version rises with the digest, and a wrong expectation is refused."""
    log(create())
    assert not log(update("d1")).changed
    log(update("d2", expected_version=1))
    assert log.state.pipelines[P].version == 2
    with pytest.raises(CommandRejected, match="at version 2, not 1"):
        log(update("d3", expected_version=1))
    with pytest.raises(CommandRejected, match="exists"):
        log(create())
    with pytest.raises(CommandRejected, match="there is no pipeline"):
        log(C.EnablePipeline(pipeline_id="default/other"))


def test_disabling_leaves_the_document_alone(log):
    """Enabling and disabling do not change the pipeline's version."""
    log(create())
    log(C.DisablePipeline(pipeline_id=P))
    assert not log.state.pipelines[P].enabled
    log(C.EnablePipeline(pipeline_id=P))
    assert log.state.pipelines[P].enabled
    assert log.state.pipelines[P].version == 1
    log(update("d1", enabled=False))
    assert (log.state.pipelines[P].enabled, log.state.pipelines[P].version) == (False, 1)


@pytest.mark.parametrize("ended", [PipelinePhase.FAILED, PipelinePhase.COMPLETED])
@pytest.mark.parametrize("again", [update("d2"), C.EnablePipeline(pipeline_id=P)])
def test_what_ended_is_looked_at_again_on_request(log, ended, again):
    """An update or EnablePipeline returns a failed or completed pipeline to Pending."""
    log(create())
    log(C.SetPipelinePhase(pipeline_id=P, phase=ended, reason="so"))
    log(again)
    assert log.state.pipelines[P].phase is PipelinePhase.PENDING


def test_the_life_of_a_pipeline_is_a_table(log):
    """Phase transitions outside the table are rejected, but the reason can always change."""
    assert set(STEPS) == set(PipelinePhase)
    log(create())
    log.now_ms = 2_000
    log(C.SetPipelinePhase(pipeline_id=P, phase="Completed"))
    log.now_ms = 3_000
    log(C.SetPipelinePhase(pipeline_id=P, phase="Completed", reason="all finished"))
    record = log.state.pipelines[P]
    assert (record.reason, record.phase_since_ms) == ("all finished", 2_000)
    with pytest.raises(CommandRejected, match="is Completed; it cannot become Draining"):
        log(C.SetPipelinePhase(pipeline_id=P, phase="Draining"))


def test_a_pipeline_is_purged_only_after_it_was_deleted_and_stopped(log):
    """Purging removes all of a pipeline's rows, but its terms are never reused."""
    log.running()
    log(
        C.CommitPositions(
            commits=({"pipeline_id": P, "stage": "src", "partition": "1", "term": 1, "ordinal": 1},)
        )
    )
    with pytest.raises(CommandRejected, match="not being deleted"):
        log(C.PurgePipeline(pipeline_id=P))
    log(C.DeletePipeline(pipeline_id=P))
    with pytest.raises(CommandRejected, match="wait until it is gone"):
        log(update("d2"))
    with pytest.raises(CommandRejected, match="not stopped yet"):
        log(C.PurgePipeline(pipeline_id=P))
    log(C.RevokePipeline(pipeline_id=P, sidecar_id="a"))
    log(C.PurgePipeline(pipeline_id=P))
    state = log.state
    assert not (state.pipelines or state.partitions or state.positions or state.instances)
    log(create())
    log(assign("a"))
    log(give(("1", 0)))
    assert state.instances[(P, "src", 0)].term == 2
    assert state.partitions[(P, "src", "1")].term == 2


def test_the_term_rises_with_the_owner_and_only_then(log, make_offer):
    """A different sidecar or service gets the next term, and the same owner keeps its own."""
    log.running()
    log.sidecar("b", make_offer("b-src"), make_offer("b-two", "127.0.0.1:2"))
    assert not log(assign("a")).changed
    log(assign("b"))
    assert log.state.instances[(P, "src", 0)].term == 2
    assert log.state.instances_on("a") == []
    log(assign("b", service_id="b-two"))
    assert log.state.instances[(P, "src", 0)].term == 3
    log(give(("1", 0)))
    assert log.state.partitions[(P, "src", "1")].term == 2
    assert not log(give(("1", 0))).changed


def test_another_instance_of_the_same_owner_is_another_place_not_another_term(log):
    """Moving a partition between instances of the same owner keeps its term."""
    log.running()
    log(assign("a", index=1))
    log(give(("1", 1)))
    row = log.state.partitions[(P, "src", "1")]
    assert (row.index, row.term) == (1, 1)


def test_removed_instances_release_their_partitions(log, make_offer):
    """A partition that loses its owner keeps its term until it is reassigned."""
    log.running()
    log.sidecar("b", make_offer("b-src"))
    log(assign("b", index=1))
    log(give(("2", 1)))
    one = StageSlot(stage="src", index=0)
    log(C.RevokePipeline(pipeline_id=P, sidecar_id="b", stages=(one,)))
    assert (P, "src", 0) in log.state.instances, "another sidecar's instance is left alone"
    log(C.RevokePipeline(pipeline_id=P, sidecar_id="a", stages=(one,)))
    rows = {row.partition: row for row in log.state.partitions_of(P)}
    assert (rows["1"].owned, rows["1"].term) == (False, 1)
    assert (rows["2"].owned, rows["2"].sidecar_id) == (True, "b")
    log(give(("1", 1)))
    assert log.state.partitions[(P, "src", "1")].term == 2
    log(assign("a"))
    assert log.state.instances[(P, "src", 0)].term == 2, "an index used again is another term"


def test_a_revoked_partition_stays_with_its_owner_until_it_is_given(log, make_offer):
    """A revoked partition keeps its owner and term until it is assigned to another owner."""

    def row():
        return log.state.partitions[(P, "src", "1")]

    revoke = C.RevokeSourcePartitions(pipeline_id=P, stage="src", partitions=("1",))
    log.running()
    log.sidecar("b", make_offer("b-src"))
    log(assign("b", index=1))
    log(revoke)
    since_ms = row().revoked_ms
    assert since_ms is not None
    assert (row().sidecar_id, row().term) == ("a", 1)
    assert not log(revoke).changed, "the first word counts"
    log(give(("1", 0)))
    assert (row().sidecar_id, row().term, row().revoked_ms) == ("a", 1, None)
    log(revoke)
    log(give(("1", 1)))
    assert (row().sidecar_id, row().term, row().revoked_ms) == ("b", 2, None)
    log(revoke)
    log(give(("1", None)))
    assert (row().owned, row().term, row().revoked_ms) == (False, 2, None)
    assert not log(revoke).changed, "nobody has it"


def test_a_partition_is_read_from_elsewhere_under_the_next_term(log):
    """A seek keeps the owner but raises the term, so older commits are fenced."""
    log.running()

    def commit(term, ordinal, **more):
        what = {"pipeline_id": P, "stage": "src", "partition": "1"}
        commits = (PositionCommit(**what, term=term, ordinal=ordinal, position=b"p", **more),)
        return [one.code for one in log(C.CommitPositions(commits=commits)).refused]

    def seek(**to):
        seeks = ({"partition": "1", **to},)
        log(C.SeekPartitions(pipeline_id=P, stage="src", partitions=seeks))

    key = (P, "src", "1")
    assert not commit(1, 100, finished=True)
    log(C.SetPipelinePhase(pipeline_id=P, phase=PipelinePhase.COMPLETED))
    seek(position=b"forty", ordinal=40)
    row, position = log.state.partitions[key], log.state.positions[key]
    assert (row.sidecar_id, row.term, row.replay_term) == ("a", 2, 2)
    assert (position.position, position.ordinal, position.finished) == (b"forty", 40, False)
    assert log.state.pipelines[P].phase is PipelinePhase.PENDING, "it had completed"
    assert commit(1, 101) == [RefusalCode.FENCED]
    assert not commit(2, 41)
    seek()
    assert log.state.partitions[key].replay_term == 3
    assert key not in log.state.positions, "from the beginning"
    assert log.state.partitions[(P, "src", "2")].term == 1
    with pytest.raises(CommandRejected, match="has no partition '8'"):
        log(C.SeekPartitions(pipeline_id=P, stage="src", partitions=({"partition": "8"},)))


def test_partitions_are_numbered_once(log):
    """Partitions are numbered in order of first assignment, and never renumbered."""
    log.running()
    log(give(("9", 0), ("2", None), ("0", None)))
    numbers = {row.partition: row.number for row in log.state.partitions_of(P)}
    assert numbers == {"1": 0, "2": 1, "9": 2, "0": 3}
    assert not log.state.partitions[(P, "src", "2")].owned


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (assign("nobody"), "no sidecar 'nobody'"),
        (assign("a", service_id="b-src"), "has no service 'b-src' for stage 'src'"),
        (
            C.AssignPipeline(pipeline_id=P, sidecar_id="a", stages=(StageSlot(stage="s"),)),
            "neither a service nor an endpoint",
        ),
        (give(("1", 7)), "has no instance 7"),
        (
            C.RevokeSourcePartitions(pipeline_id=P, stage="src", partitions=("1", "8")),
            "has no partition '8'",
        ),
    ],
)
def test_decisions_that_the_log_overtook_are_refused(log, command, words):
    """An assignment that names a missing owner or partition changes nothing."""
    log.running()
    before = log.machine.snapshot()
    with pytest.raises(CommandRejected, match=words):
        log(command)
    assert log.machine.snapshot() == before


def test_a_static_endpoint_needs_no_service(log):
    """A stage with a static endpoint can be assigned without a registered service."""
    log.running()
    slot = StageSlot(stage="sink", endpoint="10.0.0.7:50053")
    log(C.AssignPipeline(pipeline_id=P, sidecar_id="a", stages=(slot,)))
    row = log.state.instances[(P, "sink", 0)]
    assert (row.service_id, row.endpoint) == ("", "10.0.0.7:50053")

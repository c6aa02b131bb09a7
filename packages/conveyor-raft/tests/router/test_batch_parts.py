"""A batch that spans several entries is atomic, even if its proposer dies."""

from __future__ import annotations

import json
import random

import pytest

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import RouterCommand, RouterState, clearing_part, parts_of
from conveyor_raft.router.batch_parts import ENTRY_BYTES_MAX

C = RouterCommand


def batch_of(count, size=100_000, first=0):
    """Return a batch of pipelines whose documents do not compress."""
    chance = random.Random(first)
    return C.Batch(
        commands=tuple(
            C.CreatePipeline(
                pipeline_id=f"default/p{number}", manifest=chance.randbytes(size), digest="0f"
            )
            for number in range(first, first + count)
        )
    )


def test_a_small_batch_stays_as_it_is():
    """A small batch is not split, so that earlier releases can read it."""
    batch = batch_of(3)
    assert parts_of(batch, "b1") == (batch,)


def test_documents_that_are_alike_take_one_entry():
    """A thousand similar pipelines, 1.5 MB in all, compress into one entry."""
    manifest = json.dumps({"kind": "Pipeline", "spec": ["the same"] * 80}).encode()
    one = {"manifest": manifest, "digest": "0f"}
    creations = tuple(C.CreatePipeline(pipeline_id=f"default/p{n}", **one) for n in range(1_000))
    (part,) = parts_of(C.Batch(commands=creations), "b1")
    assert len(part.encode()) < ENTRY_BYTES_MAX / 10


def test_the_last_part_lets_the_whole_take_effect(log):
    """Nothing changes until the last part, which returns the outcome of the whole batch."""
    *first, last = parts_of(batch_of(20), "b1")
    assert len(first) >= 2
    assert all(len(part.encode()) < ENTRY_BYTES_MAX for part in (*first, last))
    for part in first:
        outcome = log(part)
        assert not outcome.changed
        assert log.state.pipelines == {}
    outcome = log(last)
    assert outcome.changed
    assert len(outcome.parts) == len(log.state.pipelines) == 20
    assert log.state.waiting_parts == {}


def test_what_waits_is_part_of_a_snapshot(log):
    """Pending parts survive a snapshot, whose format is unchanged when there are none."""
    assert b"waiting_parts" not in log.machine.snapshot()
    *first, last = parts_of(batch_of(20), "b1")
    for part in first:
        log(part)
    data = log.machine.snapshot()
    assert RouterState.from_bytes(data).to_bytes() == data
    log.machine.restore(data)
    log(last)
    assert len(log.state.pipelines) == 20


def test_another_batch_takes_the_place_of_one_that_was_left(log):
    """A new batch replaces an abandoned one, whose later parts are rejected."""
    left = parts_of(batch_of(20), "b1")
    log(left[0])
    for part in parts_of(batch_of(20, first=50), "b2"):
        log(part)
    assert sorted(log.state.pipelines) == sorted(f"default/p{n}" for n in range(50, 70))
    with pytest.raises(CommandRejected, match="does not follow"):
        log(left[1])
    assert log.state.waiting_parts == {}


def test_what_was_left_can_be_removed(log):
    """A clearing part removes an abandoned batch, which would otherwise stay in snapshots."""
    log(parts_of(batch_of(20), "b1")[0])
    log(clearing_part("b2"))
    assert log.state.waiting_parts == {}
    assert log.state.pipelines == {}


def test_one_refused_command_refuses_the_whole(log):
    log(C.CreatePipeline(pipeline_id="default/p7", manifest=b"{}", digest="0f"))
    *first, last = parts_of(batch_of(20), "b1")
    for part in first:
        log(part)
    with pytest.raises(CommandRejected, match="command 8 of 20"):
        log(last)
    assert list(log.state.pipelines) == ["default/p7"]


def test_bytes_that_are_no_batch_are_refused(log):
    """Parts that do not decode to a batch are rejected without stopping the node."""
    with pytest.raises(CommandRejected, match="no batch"):
        log(C.BatchPart(batch_id="b1", number=0, last=True, data=b"nonsense"))


@pytest.mark.long
def test_a_batch_that_is_too_large_is_never_proposed():
    """Splitting an oversized batch raises ValueError."""
    with pytest.raises(ValueError, match="too large"):
        parts_of(batch_of(220, size=256 * 1024), "b1")

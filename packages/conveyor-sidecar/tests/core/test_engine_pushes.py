"""Pushed batches get one response each, and have no positions."""

from conveyor_sidecar.core.effects import (
    CommitPositions,
    PushEnded,
    PushReturned,
    RevokePartition,
)
from conveyor_sidecar.core.events import Drain, SourceBatchRead
from conveyor_sidecar.core.messages import Done, LaneMessage
from conveyor_sidecar.core.table import Instance, pushed_partition
from sidecar_harness.harness import Harness, records_of

MINE = pushed_partition(Instance("src", 0, 5, "me", "me:1", "me/src"))


def pushed(term: int = 1) -> tuple[Harness, str]:
    """Return a sidecar with a push source and an open lane to another sidecar."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "other"}, partitions=(MINE,), terms={"src": term})
    bench.open_source()
    return bench, bench.link_up()


def push(bench: Harness, number: int, *names: str) -> None:
    body, lengths = records_of(*names)
    event = SourceBatchRead(
        bench.source, bench.stream, MINE.partition, body, lengths, b"-", push=number
    )
    bench.do(event)


def done(bench: Harness, link: str, *ended: int) -> None:
    ranges = [(sequence, sequence) for sequence in ended]
    bench.hear(link, LaneMessage(done=[Done(1, 0, ranges)]))


def test_each_batch_is_answered_when_it_has_ended() -> None:
    """Pushed batches are confirmed in any order, and nothing is committed."""
    bench, link = pushed()
    push(bench, 71, "a", "b")
    push(bench, 72, "c")
    done(bench, link, 2)
    assert bench.got(PushEnded) == [PushEnded(72)]
    done(bench, link, 1)
    assert bench.got(PushEnded) == [PushEnded(71)]
    assert not bench.got(CommitPositions)
    assert bench.engine.statistics().records == 0
    assert bench.engine.statistics().uncommitted == 0


def test_what_has_not_ended_is_returned_when_the_instance_goes() -> None:
    """When the instance moves, its unacknowledged batches are returned to the pusher."""
    bench, link = pushed()
    push(bench, 71, "a")
    push(bench, 72, "b")
    done(bench, link, 2)
    runs = {"src": "other", "k": "other"}
    bench.table("src>k", runs, revision=2, terms={"src": 2})
    assert bench.got(PushReturned) == [PushReturned(71)]
    push(bench, 73, "c")
    assert bench.got(PushReturned) == [PushReturned(73)]


def test_a_draining_sidecar_ends_what_it_has_and_returns_what_is_late() -> None:
    """A draining sidecar finishes the batches that it has, and returns new ones."""
    bench, link = pushed()
    push(bench, 71, "a")
    bench.do(Drain())
    assert bench.got(RevokePartition)
    push(bench, 72, "b")
    assert bench.got(PushReturned) == [PushReturned(72)]
    done(bench, link, 1)
    assert bench.got(PushEnded) == [PushEnded(71)]

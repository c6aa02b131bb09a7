"""Redriven dead letters enter their stage directly, and are confirmed once acknowledged."""

from conveyor_sidecar.core.effects import CallService, Redelivered, StoreDeadLetter
from conveyor_sidecar.core.events import (
    CallFinished,
    DeadLetterStored,
    Drain,
    Failure,
    FailureKind,
    Redeliver,
)
from conveyor_sidecar.core.lanes.deduplication import REPLAYS_MAX
from conveyor_sidecar.core.messages import Done, LaneMessage
from sidecar_harness.harness import PIPELINE, Harness, frame_of, outputs_of

RUNS = {"src": "up", "t": "me", "k": "down"}


def transform() -> tuple[Harness, str]:
    """Return a transform whose sink runs on another sidecar."""
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    bench.table("src>t>k", RUNS)
    return bench, bench.link_up()


def again(stage: str, *names: str, number: int = 7, **fields: int) -> Redeliver:
    return Redeliver(number, PIPELINE, stage, frame_of(*names, replay_id=3, **fields))


def test_it_ends_when_everything_made_of_it_has_ended() -> None:
    """A redrive is confirmed only when all its outputs are acknowledged."""
    bench, link = transform()
    bench.do(again("t", "a"))
    call = bench.one(CallService)
    bench.do(CallFinished(call.call_id, outputs_of(("A", 0))))
    assert bench.said(link).data[0].body == b"A"
    assert bench.said(link).data[0].origins[0].replay_id == 3
    assert not bench.got(Redelivered)
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert bench.one(Redelivered) == Redelivered(7)
    assert bench.engine.statistics().records == 0


def test_a_dead_letter_once_more_is_an_end() -> None:
    """A redriven record that fails again is confirmed only after its new dead letter is stored."""
    bench, _ = transform()
    bench.do(again("t", "a"))
    failure = Failure(0, FailureKind.REJECT, "still no price")
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of(), (failure,)))
    letter = bench.one(StoreDeadLetter)
    assert not bench.got(Redelivered)
    bench.do(DeadLetterStored(letter.letter_id))
    assert bench.one(Redelivered) == Redelivered(7)


def test_it_has_not_ended_when_its_stage_goes_elsewhere() -> None:
    """A redrive fails if its stage is reassigned, so the holder keeps the dead letter."""
    bench, _ = transform()
    bench.do(again("t", "a"))
    bench.table("src>t>k", {**RUNS, "t": "other"}, revision=2, terms={"t": 2})
    assert "has been reassigned" in bench.one(Redelivered).reason
    assert bench.engine.statistics().records == 0
    bench.do(again("t", "a", number=8))
    assert "does not run the stage" in bench.one(Redelivered).reason


def test_a_sidecar_that_drains_takes_none() -> None:
    """A draining sidecar rejects redrives, which would delay the drain."""
    bench, _ = transform()
    bench.do(Drain())
    bench.do(again("t", "a"))
    assert "is draining" in bench.one(Redelivered).reason


def test_a_sink_knows_a_letter_that_is_sent_twice() -> None:
    """A sink deduplicates a redriven record within one replay ID, but not across two."""
    bench = Harness()
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "k": "me"})
    bench.do(again("k", "a", offsets=(5,)))
    call = bench.one(CallService)
    bench.do(again("k", "a", number=8, offsets=(5,)))
    assert not bench.effects
    bench.do(CallFinished(call.call_id))
    assert {effect.request_id for effect in bench.got(Redelivered)} == {7, 8}
    bench.do(again("k", "a", number=9, offsets=(5,)))
    assert bench.one(Redelivered) == Redelivered(9)
    bench.do(Redeliver(10, PIPELINE, "k", frame_of("a", offsets=(5,), replay_id=4)))
    assert bench.one(CallService)


def test_the_marks_of_old_redrives_are_forgotten() -> None:
    """A lane carries the stable marks of only the latest redrives."""
    bench, link = transform()
    for replay_id in range(1, REPLAYS_MAX + 11):
        frame = frame_of("a", replay_id=replay_id)
        bench.do(Redeliver(replay_id, PIPELINE, "t", frame, 1))
        for call in bench.got(CallService):
            bench.do(CallFinished(call.call_id, outputs_of()))
    bench.do(Redeliver(1_000, PIPELINE, "t", frame_of("b", replay_id=1_000), 1))
    bench.do(CallFinished(bench.one(CallService).call_id, outputs_of(("B", 0))))
    assert len(bench.said(link).stable) == REPLAYS_MAX

"""How watermarks start at sources, propagate through the engine, and are held back."""

import pytest

from conveyor_sidecar.core.account.statistics import StageWatermark
from conveyor_sidecar.core.effects import CallService, OpenLink
from conveyor_sidecar.core.event_time.watermark import UNKNOWN, Flow, Watermark
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    LinkDown,
    LinkUp,
    SourceFinished,
    TableChanged,
    Tick,
)
from conveyor_sidecar.core.messages import Done, End, LaneMessage, LaneWatermark
from conveyor_sidecar.core.table import SourcePartition, Table, WatermarkPolicy
from sidecar_harness.harness import Harness, outputs_of

S = 1_000_000
POLICY = WatermarkPolicy(disorder_ms=1_000, idle_ms=2_000)


def reading(line: str = "src>k", partitions: int = 1, **runs: str) -> Harness:
    """Return a sidecar with an open source, and optionally other stages."""
    bench = Harness(linger_ms=0)
    bench.services_up("src", "t", "k")
    mine = tuple(SourcePartition("src", 0, str(n), term=5) for n in range(partitions))
    runs = {"src": "me", "k": "other"} | runs
    bench.table(line, runs, partitions=mine, watermark=POLICY)
    bench.open_source()
    return bench


def rounds(bench: Harness, count: int = 1) -> list[Watermark]:
    """Run watermark rounds, and return the watermarks sent to other sidecars."""
    said = []
    for _ in range(count):
        bench.do(Tick(), after_ms=200)
        said += [one.watermark for one in bench.said().watermarks]
    return said


def test_a_record_holds_the_watermark_until_it_has_ended() -> None:
    """The watermark follows the low mark, as positions do, not the latest acknowledgement."""
    bench = reading()
    link = bench.link_up()
    bench.read("a", event_time_us=10 * S)
    bench.read("b", event_time_us=20 * S)
    assert rounds(bench, 3) == [UNKNOWN]
    bench.hear(link, LaneMessage(done=[Done(1, 0, [(2, 2)])]))
    assert rounds(bench) == []
    bench.hear(link, LaneMessage(done=[Done(1, 2)]))
    assert rounds(bench, 3) == [Watermark(19 * S)]


def test_a_retry_holds_the_watermark_of_all_stages_and_calls_bring_it() -> None:
    """A retried record holds back the watermark, which then advances one stage per round."""
    bench = reading("src>k", k="me")
    bench.read("a", event_time_us=10 * S)
    first = bench.one(CallService)
    bench.do(CallFailed(first.call_id, CallFailureKind.ERROR, "not now"))
    bench.do(Tick(), after_ms=10)
    again = bench.one(CallService)
    rounds(bench, 3)
    assert bench.engine.statistics().watermarks["p", "k"].watermark == UNKNOWN
    bench.do(CallFinished(again.call_id))
    rounds(bench, 2)
    bench.read("b", event_time_us=20 * S)
    assert [first.watermark_us, bench.one(CallService).watermark_us] == [None, 9 * S]


def test_a_partition_without_records_is_named_then_left_out() -> None:
    """An empty partition holds back the watermark until it is idle, and again when it resumes."""
    bench = reading(partitions=2)
    link = bench.link_up()
    bench.read("a", partition="0", event_time_us=10 * S)
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert rounds(bench, 5) == [UNKNOWN]
    held = bench.engine.statistics(bench.now_ms).watermarks["p", "src"]
    assert (held.watermark, held.holder) == (UNKNOWN, "1")
    assert held.quiet_ms == 800
    bench.read("b", partition="0", event_time_us=20 * S)
    bench.hear(link, LaneMessage(done=[Done(1, 2)]))
    assert rounds(bench, 6) == [Watermark(19 * S)]
    bench.read("c", partition="1", event_time_us=12 * S)
    bench.read("d", partition="0", event_time_us=30 * S)
    bench.hear(link, LaneMessage(done=[Done(1, 4)]))
    assert rounds(bench) == [Watermark(11 * S)]
    held = bench.engine.statistics(bench.now_ms).watermarks["p", "src"]
    assert (held.watermark, held.holder) == (Watermark(19 * S), "1")


def test_a_source_that_is_read_out_has_the_last_word() -> None:
    bench = reading()
    link = bench.link_up()
    bench.read("a", event_time_us=10 * S)
    bench.do(SourceFinished(bench.source, bench.stream, "0"))
    assert rounds(bench) == [UNKNOWN]
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert rounds(bench, 3) == [Watermark(9 * S, Flow.FINISHED)]


def test_an_idle_source_lets_the_engine_rest() -> None:
    """Watermark rounds stop when nothing can change without an event."""
    bench = reading()
    bench.link_up()
    assert rounds(bench, 12) == [UNKNOWN, Watermark(None, Flow.IDLE)]
    assert rounds(bench, 1) == []


@pytest.mark.parametrize(
    ("seek", "resume", "time_us"),
    [(0, b"1", 9 * S), (6, b"1", None), (0, b"0", None)],
    ids=["pause", "seek", "uncommitted"],
)
def test_the_watermark_survives_only_a_pause(seek: int, resume: bytes, time_us: int | None) -> None:
    """Every checkpoint pauses the pipeline, and the next record may be a day away."""
    bench = reading(k="me")
    bench.read("a", position=b"1", event_time_us=10 * S)
    bench.do(CallFinished(bench.one(CallService).call_id))
    rounds(bench, 3)
    bench.do(TableChanged(Table(2)))
    rounds(bench, 20)
    mine = (SourcePartition("src", 0, "0", 7, seek, resume, from_start=False, next_ordinal=1),)
    bench.table("src>k", {"src": "me", "k": "me"}, revision=3, partitions=mine, watermark=POLICY)
    bench.open_source()
    rounds(bench, 60)
    assert bench.engine.statistics().watermarks["p", "k"].watermark == Watermark(time_us, Flow.IDLE)


def test_a_lane_that_is_resumed_is_told_again() -> None:
    """The watermark is resent on a resumed lane, because it may have been lost."""
    bench = reading()
    link = bench.link_up()
    bench.read("a", event_time_us=10 * S)
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert rounds(bench) == [Watermark(9 * S)]
    bench.do(LinkDown(link))
    bench.do(Tick(), after_ms=100)
    link = bench.one(OpenLink).link
    bench.do(LinkUp(link))
    bench.accept(link, next_sequence=2)
    assert rounds(bench) == [Watermark(9 * S)]


@pytest.mark.parametrize("says", [True, False], ids=["it speaks", "an older release"])
def test_every_producer_of_the_table_is_waited_for(says: bool) -> None:
    """A producer that sends no watermark leaves it unknown, but records still flow."""
    bench = Harness()
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "src.1": "other", "k": "me"})
    bench.hello("src>k", link="one", boot="b1")
    bench.hear("one", LaneMessage(watermarks=[LaneWatermark(1, Watermark(50 * S))]))
    rounds(bench)
    bench.hello("src>k", link="two", boot="b2", producer=1)
    if says:
        bench.hear("two", LaneMessage(watermarks=[LaneWatermark(1, Watermark(40 * S))]))
    rounds(bench)
    bench.frame(1, "a", link="one")
    call = bench.one(CallService)
    assert call.watermark_us == (40 * S if says else None)
    found = bench.engine.statistics().watermarks["p", "k"]
    assert found == StageWatermark(Watermark(40 * S if says else None))


def test_a_producer_that_moves_holds_the_watermark_until_its_successor_speaks() -> None:
    """A moved producer holds back the watermark, because its older records are redelivered."""
    bench = Harness()
    bench.services_up("k")
    runs = {"src": "up", "src.1": "other", "k": "me"}
    bench.table("src>k", runs)
    for producer, time in ((0, 50), (1, 40)):
        link = f"in{producer}"
        bench.hello("src>k", link=link, boot=f"b{producer}", producer=producer)
        bench.hear(link, LaneMessage(watermarks=[LaneWatermark(1, Watermark(time * S))]))
    rounds(bench)
    bench.table("src>k", runs | {"src.1": "third"}, revision=2, terms={"src.1": 2})
    bench.hear("in0", LaneMessage(watermarks=[LaneWatermark(1, Watermark(90 * S))]))
    rounds(bench)
    assert bench.engine.statistics().watermarks["p", "k"].watermark == Watermark(40 * S)
    bench.hello("src>k", link="new", boot="b3", producer=1, terms=(2, 1))
    bench.hear("new", LaneMessage(watermarks=[LaneWatermark(1, Watermark(60 * S))]))
    rounds(bench)
    assert bench.engine.statistics().watermarks["p", "k"].watermark == Watermark(60 * S)
    bench.hear("in1", LaneMessage(watermarks=[LaneWatermark(1, Watermark(99 * S))]))
    rounds(bench)
    assert bench.engine.statistics().watermarks["p", "k"].watermark == Watermark(60 * S)


def test_a_partition_that_has_no_credit_is_not_idle() -> None:
    """A partition without credit is not idle, because it may have unread records."""
    bench = Harness(linger_ms=0, stage_records_max=2)
    bench.services_up("src")
    mine = tuple(SourcePartition("src", 0, str(n), term=5) for n in range(2))
    bench.table("src>k", {"src": "me", "k": "other"}, partitions=mine, watermark=POLICY)
    bench.open_source()
    link = bench.link_up()
    bench.read("a", "b", partition="0", event_time_us=10 * S)
    rounds(bench, 20)
    assert bench.engine.statistics().watermarks["p", "src"].holder == "0"
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert rounds(bench, 5) == []
    assert bench.engine.statistics().watermarks["p", "src"].holder == "1"
    assert rounds(bench, 10) == [Watermark(9 * S, Flow.IDLE)]


def test_a_partition_that_moves_holds_the_watermark_until_its_new_owner_waits_for_it() -> None:
    """The watermark does not jump to a faster reader's value while a partition is handed over."""
    bench = Harness(watermark_handover_ms=1_000)
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "src.1": "other", "k": "me"})
    for producer, time in ((0, 50), (1, 40)):
        bench.hello("src>k", link=f"in{producer}", boot=f"b{producer}", producer=producer)
        said = LaneWatermark(1, Watermark(time * S))
        bench.hear(f"in{producer}", LaneMessage(watermarks=[said]))
    rounds(bench)
    bench.table("src>k", {"src": "up", "k": "me"}, revision=2)
    bench.hear("in1", LaneMessage(ends=[End(1, 0, "the instance is no more")]))
    rounds(bench, 4)
    place = "p", "k"
    assert bench.engine.statistics().watermarks[place].watermark == Watermark(40 * S)
    bench.hear("in0", LaneMessage(watermarks=[LaneWatermark(1, UNKNOWN)]))
    rounds(bench, 4)
    assert bench.engine.statistics().watermarks[place].watermark == Watermark(40 * S)
    bench.hear("in0", LaneMessage(watermarks=[LaneWatermark(1, Watermark(45 * S))]))
    rounds(bench)
    assert bench.engine.statistics().watermarks[place].watermark == Watermark(45 * S)


def test_a_reader_in_the_place_of_another_is_waited_for() -> None:
    """A reader without partitions is idle only after the handover period."""
    bench = Harness(linger_ms=0, watermark_handover_ms=1_000)
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "other"}, watermark=POLICY)
    bench.link_up()
    assert rounds(bench, 4) == [UNKNOWN]
    assert rounds(bench, 4) == [Watermark(None, Flow.IDLE)]


def test_consumers_of_windows_hear_how_far_those_are_given_out() -> None:
    """A windowed stage's watermark covers only acknowledged windows, and ends after its flush."""
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    stages = {"t": "me", "k": "other"}
    bench.table("src>t>k", stages, has_windows=True)
    link = bench.link_up()
    bench.hello("src>t")

    def told(time_s: int, flow: Flow = Flow.ACTIVE) -> None:
        said = LaneWatermark(1, Watermark(time_s * S, flow))
        bench.hear("in", LaneMessage(watermarks=[said]))

    told(20)
    assert rounds(bench, 2) == [UNKNOWN]
    bench.frame(1, "a")
    call = bench.one(CallService)
    bench.do(CallFinished(call.call_id, outputs_of(("window", 0)), given_out_us=15 * S))
    assert rounds(bench, 3) == []
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert rounds(bench, 3) == [Watermark(15 * S)]
    told(30, Flow.FINISHED)
    assert rounds(bench, 3) == []
    end = SourcePartition("t", 0, "0", term=2, finished=True)
    bench.table("src>t>k", stages, has_windows=True, partitions=(end,), revision=2)
    assert rounds(bench, 3) == [Watermark(30 * S, Flow.FINISHED)]


def test_a_stage_that_reports_windows_holds_consumers_without_hearing_of_the_end() -> None:
    """A stage that reports its windows holds back the watermark until its sources finish."""
    bench = Harness(linger_ms=0)
    bench.services_up("t")
    bench.table("src>t>k", {"t": "me", "k": "other"})
    link = bench.link_up()
    bench.hello("src>t")

    def step(number: int, given_out_s: int, said: Watermark) -> list[Watermark]:
        bench.frame(number, "a")
        outputs, call = outputs_of(("window", 0)), bench.one(CallService)
        bench.do(CallFinished(call.call_id, outputs, given_out_us=given_out_s * S))
        bench.hear(link, LaneMessage(done=[Done(1, number)]))
        bench.hear("in", LaneMessage(watermarks=[LaneWatermark(1, said)]))
        return rounds(bench, 3)

    assert step(1, 0, Watermark(20 * S)) == [UNKNOWN]
    assert step(2, 15, Watermark(25 * S)) == [Watermark(15 * S)]
    assert step(3, 20, Watermark(30 * S, Flow.FINISHED)) == [Watermark(30 * S, Flow.FINISHED)]

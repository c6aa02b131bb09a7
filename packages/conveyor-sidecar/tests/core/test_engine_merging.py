"""Queued records are merged while the service is busy, and sent at once while it is idle."""

from conveyor_sidecar.core.effects import CallService, GrantSourceCredit
from conveyor_sidecar.core.events import CallFailed, CallFailureKind, CallFinished, Tick
from conveyor_sidecar.core.table import BatchPolicy, SourcePartition
from sidecar_harness.harness import Harness

MINE = SourcePartition("src", 0, "0", term=5)


def sink(concurrency: int = 8, batch: int = 500, **options: int) -> Harness:
    """Return a sink whose service accepts concurrent calls."""
    bench = Harness(**options)
    bench.services_up("k", concurrency=concurrency)
    bench.table("src>k", {"src": "up", "k": "me"}, batch=BatchPolicy(records=batch))
    bench.hello("src>k")
    return bench


def called(bench: Harness) -> list[bytes]:
    """Return the bodies of the calls that the last event started."""
    return [call.frame.body for call in bench.got(CallService)]


def test_records_are_merged_while_the_service_has_enough_to_do() -> None:
    """The first records are sent at once, and those that arrive meanwhile share the next call."""
    bench = sink()
    bench.frame(1, "a")
    (first,) = bench.got(CallService)
    bench.frame(2, "b", offsets=(1,))
    assert called(bench) == [b"b"]
    for sequence, name in enumerate("cde", 3):
        bench.frame(sequence, name, offsets=(sequence - 1,))
        assert not called(bench)
    bench.do(CallFinished(first.call_id))
    assert called(bench) == [b"cde"]


def test_nobody_waits_long_for_company() -> None:
    """Records wait only briefly to be merged, so a slow service still gets concurrent calls."""
    bench = sink()
    for sequence, name in enumerate("abc", 1):
        bench.frame(sequence, name, offsets=(sequence - 1,))
    assert not called(bench)
    bench.do(Tick(), after_ms=4)
    assert not called(bench)
    bench.do(Tick(), after_ms=1)
    assert called(bench) == [b"c"]
    bench.now_ms += 5
    bench.frame(4, "d", offsets=(3,))
    assert called(bench) == [b"d"]


def test_a_full_call_waits_for_nothing() -> None:
    """A full batch is sent without lingering."""
    bench = sink(batch=2)
    for sequence, name in enumerate("abcd", 1):
        bench.frame(sequence, name, offsets=(sequence - 1,))
    assert called(bench) == [b"cd"]


def test_records_that_take_long_are_shared_among_all_calls() -> None:
    """Slow records are spread over all call slots, so that none stays idle."""
    bench = sink(concurrency=4)
    bench.frame(1, "a", "b")
    bench.do(CallFinished(bench.one(CallService).call_id), after_ms=400)
    bench.frame(2, *"cdefghij", offsets=range(2, 10))
    assert called(bench) == [b"cd", b"ef", b"gh", b"ij"]


def test_a_call_that_was_too_much_for_its_service_makes_the_next_ones_smaller() -> None:
    """A failed call shrinks later calls, but is retried whole, since size is rarely the cause."""
    bench = sink(concurrency=1)
    bench.frame(1, *"abcd")
    call = bench.one(CallService)
    bench.do(CallFailed(call.call_id, CallFailureKind.ERROR, "too many parameters"))
    bench.frame(2, *"efgh", offsets=range(4, 8))
    assert called(bench) == [b"ef"]
    bench.do(CallFinished(bench.one(CallService).call_id))
    assert called(bench) == [b"gh"]
    bench.do(CallFinished(bench.one(CallService).call_id), after_ms=200)
    assert called(bench) == [b"abcd"]


def test_a_busy_lane_takes_what_comes_long_after_its_last_frame() -> None:
    """A busy lane lingers only for records that closely follow its last frame."""
    bench = Harness()
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "other"}, partitions=(MINE,))
    bench.open_source()
    link = bench.link_up()
    bench.read("a", position=b"1")
    bench.now_ms += 5
    bench.read("b", position=b"2")
    assert [frame.body for frame in bench.said(link).data] == [b"b"]


def test_records_wait_for_company_where_the_processor_is_short() -> None:
    """When CPU is scarce, large loads linger longer to merge, but single records do not."""
    bench = sink(batch=2_000, first_call_records=2_000)
    bench.engine.processor_is_short = True
    bench.frame(1, "a")
    assert called(bench) == [b"a"]
    bench.do(CallFinished(bench.one(CallService).call_id))
    bench.frame(2, *["b"] * 600, offsets=range(1, 601))
    assert not called(bench)
    bench.frame(3, *["c"] * 600, offsets=range(601, 1_201))
    assert not called(bench)
    bench.do(Tick(), after_ms=40)
    assert called(bench) == [b"b" * 600 + b"c" * 600]


def test_a_source_may_begin_with_a_full_call() -> None:
    """A source's first credit fills a call, which could otherwise linger in vain."""
    bench = Harness()
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "up"}, partitions=(MINE,))
    assert bench.one(GrantSourceCredit).records_limit == 2_000


def test_a_new_service_gets_no_flood_of_small_calls() -> None:
    """Calls to a new service grow after the first response; a slow one gets all its call slots."""
    bench = sink(first_call_records=1)
    bench.frame(1, *"abcdefghijklmn")
    first = bench.got(CallService)
    assert [call.frame.body for call in first] == [b"a", b"b"]
    bench.do(CallFinished(first[0].call_id))
    assert called(bench) == [b"cdefghij"]
    bench.do(Tick(), after_ms=5)
    assert called(bench) == [b"klmn"]


def test_no_frame_is_cut_for_a_small_rest() -> None:
    """A frame is not split to leave a small remainder, which would need separate tracking."""
    bench = sink(concurrency=2)
    bench.frame(1, *"ab")
    bench.do(CallFinished(bench.one(CallService).call_id), after_ms=50)
    bench.frame(2, *"cdefg", offsets=range(2, 7))
    assert called(bench) == [b"cdefg"]

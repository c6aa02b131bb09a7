"""Lanes under broken links, restarted peers, newer terms and table changes."""

from dataclasses import replace

import pytest

from conveyor_sdk.carrier.frame import Frame, write_u64
from conveyor_sidecar.core.effects import (
    CallService,
    CloseLink,
    CommitPositions,
    Note,
    OpenLink,
    OpenPartition,
)
from conveyor_sidecar.core.event_time.watermark import Flow
from conveyor_sidecar.core.events import (
    CallFinished,
    LinkDown,
    LinkUp,
    SourceBatchRead,
    TableChanged,
    Tick,
)
from conveyor_sidecar.core.messages import (
    DeadLetterReport,
    Done,
    End,
    Fenced,
    Hello,
    HelloAck,
    LaneAccept,
    LaneCredit,
    LaneMessage,
    LaneOpen,
    LaneStatus,
    StableMark,
    StageInstance,
)
from conveyor_sidecar.core.table import Order, SourcePartition, Table
from sidecar_harness.harness import PIPELINE, Harness, frame_of, outputs_of, records_of

MINE = SourcePartition("src", 0, "0", term=5)


def reading(runs: dict[str, str] | None = None, **options: object) -> Harness:
    """Return a source sidecar whose records go to other sidecars."""
    bench = Harness(linger_ms=0, **options)
    bench.services_up("src")
    bench.table("src>k", runs or {"src": "me", "k": "other"}, partitions=(MINE,))
    bench.open_source()
    return bench


def sink(**options: object) -> Harness:
    bench = Harness(**options)
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "k": "me"})
    return bench


def test_a_broken_link_is_opened_again_and_resumed() -> None:
    """A resumed lane keeps its sequence, and resends only the frames that the consumer lacks."""
    bench = reading()
    link = bench.link_up()
    bench.read("a", position=b"1")
    bench.read("b", position=b"2")
    bench.do(LinkDown(link))
    bench.do(Tick(), after_ms=100)
    again = bench.one(OpenLink).link
    assert again != link
    bench.do(LinkUp(again))
    hello = bench.said(again).hello
    assert hello is not None
    assert (hello.lanes[0].first_open_sequence, hello.lanes[0].next_sequence) == (1, 3)
    bench.accept(again, next_sequence=2)
    assert [frame.sequence for frame in bench.said(again).data] == [2]


def test_words_on_a_link_that_was_replaced_are_not_heard() -> None:
    """An acknowledgement on a replaced link is ignored; the new link repeats it."""
    bench = reading()
    link = bench.link_up()
    bench.read("a", position=b"1")
    bench.do(LinkDown(link))
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert not bench.got(CommitPositions)


def test_another_process_behind_the_address_gets_a_new_lane() -> None:
    """A restarted consumer gets the retained records on a new lane, with the same record IDs."""
    bench = reading()
    link = bench.link_up()
    bench.read("a", position=b"1")
    before = bench.said(link).data[0]
    bench.do(LinkDown(link))
    bench.do(Tick(), after_ms=100)
    again = bench.one(OpenLink).link
    bench.do(LinkUp(again))
    bench.accept(again, boot="another-boot")
    said = bench.said(again)
    assert said.hello is not None
    assert said.hello.lanes[0].lane == 2
    assert [end.lane for end in said.ends] == [1]
    bench.accept(again, boot="another-boot")
    frame = bench.said(again).data[0]
    assert (frame.lane, frame.sequence) == (2, 1)
    assert frame.lineage() == before.lineage()


def test_a_consumer_that_forgot_frames_gets_a_new_lane() -> None:
    """A consumer that requests an acknowledged frame has lost its state, and gets a new lane."""
    bench = reading()
    link = bench.link_up()
    for number in range(3):
        bench.read(f"r{number}", position=b"p")
    bench.hear(link, LaneMessage(done=[Done(1, 0, [(2, 2)])]))
    bench.do(LinkDown(link))
    bench.do(Tick(), after_ms=100)
    again = bench.one(OpenLink).link
    bench.do(LinkUp(again))
    bench.accept(again, next_sequence=1)
    hello = bench.said(again).hello
    assert hello is not None
    bench.accept(again)
    assert b"".join(frame.body for frame in bench.said(again).data) == b"r0r2"


def test_a_gone_consumer_is_replaced_by_another_instance_at_once() -> None:
    """After a refused connection, frames move to another instance at once, with the same IDs."""
    bench = reading({"src": "me", "k": "one", "k.1": "two"})
    links = {opened.peer: opened.link for opened in bench.got(OpenLink)}
    for link in links.values():
        bench.do(LinkUp(link))
        bench.accept(link)
    bench.read("a", position=b"1")
    sent = next(link for link in links.values() if bench.said(link).data)
    other = next(link for link in links.values() if link != sent)
    lineage = bench.said(sent).data[0].lineage()
    bench.do(LinkDown(sent, gone=True))
    assert [frame.lineage() for frame in bench.said(other).data] == [lineage]


def test_a_silent_consumer_is_replaced_after_the_resume_time() -> None:
    """Frames wait for a broken link until the resume timeout, and then go elsewhere."""
    bench = reading({"src": "me", "k": "one", "k.1": "two"}, resume_ms=1_000)
    links = {opened.peer: opened.link for opened in bench.got(OpenLink)}
    for link in links.values():
        bench.do(LinkUp(link))
        bench.accept(link)
    bench.read("a", position=b"1")
    sent = next(link for link in links.values() if bench.said(link).data)
    other = next(link for link in links.values() if link != sent)
    bench.do(LinkDown(sent))
    assert not bench.said(other).data
    bench.do(Tick(), after_ms=1_000)
    assert len(bench.said(other).data) == 1


def test_a_reassigned_consumer_gets_what_was_kept() -> None:
    """A reassigned consumer gets the unacknowledged records on a new lane."""
    bench = reading()
    bench.link_up()
    bench.read("a", position=b"1")
    bench.table(
        "src>k",
        {"src": "me", "k": "third"},
        terms={"k": 2},
        revision=2,
        partitions=(MINE,),
    )
    link = bench.link_up()
    assert [frame.body for frame in bench.said(link).data] == [b"a"]


def test_records_wait_while_nobody_consumes() -> None:
    """Records are retained until a consumer is assigned."""
    bench = reading({"src": "me"})
    bench.read("a", position=b"1")
    assert not bench.said().data
    bench.table("src>k", {"src": "me", "k": "other"}, revision=2, partitions=(MINE,))
    link = bench.link_up()
    assert [frame.body for frame in bench.said(link).data] == [b"a"]


def test_without_credit_nothing_is_sent() -> None:
    """Credit is an absolute limit on records and bytes, but a frame may overshoot the bytes."""
    bench = reading()
    link = bench.link_up(records=2, size=1)
    bench.read("aa", "bb", position=b"2")
    assert [frame.body for frame in bench.said(link).data] == [b"aa"]
    bench.read("c", position=b"3")
    assert not bench.said(link).data
    bench.hear(link, LaneMessage(credits=[LaneCredit(1, 8, 100)]))
    assert [frame.body for frame in bench.said(link).data] == [b"bbc"]


def test_a_consumer_that_wants_little_leaves_the_rest_to_others() -> None:
    """A frame takes at most half of its consumer's window, which leaves records for others."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    runs = {"src": "me", "k.0": "one", "k.1": "two"}
    bench.table("src>k", runs, partitions=(MINE,))
    bench.open_source()
    links = [effect.link for effect in bench.got(OpenLink)]
    for link in links:
        bench.do(LinkUp(link))
        bench.accept(link, records=4)
    bench.read(*"abcdefgh", position=b"8")
    sent = [b"".join(frame.body for frame in bench.said(link).data) for link in links]
    assert [len(records) for records in sent] == [4, 4]
    assert sorted(b"".join(sent)) == sorted(b"abcdefgh")


def test_a_busy_lane_lingers_and_merges() -> None:
    """An idle lane sends at once, while a busy one lingers to merge records."""
    bench = Harness(linger_ms=5)
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "other"}, partitions=(MINE,))
    bench.open_source()
    link = bench.link_up()
    bench.read("a", position=b"1")
    assert len(bench.said(link).data) == 1
    bench.read("b", position=b"2")
    bench.read("c", position=b"3")
    assert not bench.said(link).data
    bench.do(Tick(), after_ms=5)
    assert [frame.body for frame in bench.said(link).data] == [b"bc"]


def test_stable_marks_ride_ahead_of_the_next_frame() -> None:
    """A stable mark is sent once per lane, with the next data."""
    bench = reading()
    link = bench.link_up()
    bench.read("a", "b", position=b"2")
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    bench.read("c", position=b"3")
    (mark,) = bench.said(link).stable
    assert (mark.below, mark.origin.term) == (2, 5)
    bench.read("d", position=b"4")
    assert not bench.said(link).stable


def test_a_lane_is_accepted_under_the_very_terms_of_the_table() -> None:
    """A lane is rejected if its terms, version or edge differ from the consumer's table."""
    bench = sink()
    assert bench.hello("src>k").status is LaneStatus.OPEN
    assert bench.hello("src>k", lane=2, terms=(1, 2)).status is LaneStatus.NOT_MINE
    assert bench.hello("src>k", lane=3, version=2).status is LaneStatus.NOT_MINE
    assert bench.hello("src>nobody", lane=4).status is LaneStatus.NOT_MINE


def test_an_older_producer_is_fenced() -> None:
    """R6: a replaced producer is told the newer term, at its hello and at every frame."""
    bench = sink()
    bench.hello("src>k", terms=(3, 1))
    answer = bench.hello("src>k", link="zombie", boot="old", terms=(2, 1))
    assert (answer.status, answer.newer_term) == (LaneStatus.FENCED, 3)
    frame = replace(frame_of("a"), lane=1, sequence=1, producer_term=2)
    bench.hear("in", LaneMessage(data=[frame]))
    assert bench.said("in").fenced == [Fenced(1, 3)]
    assert not bench.got(CallService)


def test_a_producer_stays_fenced_when_its_successor_has_left() -> None:
    """A replaced producer gets no empty lane, which would look like data loss (seed 2501)."""
    bench = sink()
    bench.hello("src>k", link="zombie", boot="old")
    bench.hello("src>k", terms=(3, 1))
    bench.hear("in", LaneMessage(ends=[End(1, 0, "the consumer was reassigned")]))
    answer = bench.hello("src>k", link="zombie", boot="old")
    assert (answer.status, answer.newer_term) == (LaneStatus.FENCED, 3)


def test_a_producer_that_the_table_replaced_is_fenced_at_its_next_frame() -> None:
    """A replaced producer is fenced without a new hello, and its credit is reclaimed."""
    bench = sink()
    bench.hello("src>k")
    assert bench.engine.statistics().promised_records
    bench.table("src>k", {"src": "third", "k": "me"}, revision=2, terms={"src": 4})
    assert not bench.engine.statistics().promised_records
    bench.frame(1, "a")
    assert bench.said("in").fenced == [Fenced(1, 4)]
    assert not bench.got(CallService)


@pytest.mark.parametrize("silent_first", [True, False])
def test_a_producer_that_the_table_does_not_know_is_heard_while_it_speaks(
    silent_first: bool,
) -> None:
    """An unknown producer may be newer than the table, so it keeps its credit while connected."""
    bench = sink()
    bench.table("src>k", {"src": "up", "src.7": "up", "k": "me"}, revision=2)
    bench.hello("src>k", producer=7)
    if silent_first:
        bench.do(LinkDown("in"))
    bench.table("src>k", {"src": "up", "k": "me"}, revision=3)
    if not silent_first:
        bench.frame(1, "a")
        assert bench.got(CallService)
        bench.do(LinkDown("in"))
    assert not bench.engine.statistics().promised_records


def test_a_fenced_instance_is_dropped_until_a_newer_term() -> None:
    """A fenced instance stops, and only a table with a newer term restarts it."""
    bench = reading()
    link = bench.link_up()
    bench.hear(link, LaneMessage(fenced=[Fenced(1, 9)]))
    assert not bench.engine.statistics().lanes
    runs = {"src": "me", "k": "other"}
    bench.table("src>k", runs, revision=2, partitions=(MINE,))
    assert not bench.engine.statistics().lanes
    bench.table("src>k", runs, revision=3, terms={"src": 10}, partitions=(MINE,))
    assert bench.engine.statistics().lanes


def test_a_refused_lane_is_asked_for_again() -> None:
    """After `NOT_MINE`, the producer retries after a delay and at the next table."""
    bench = reading()
    link = bench.one(OpenLink).link
    bench.do(LinkUp(link))
    refusal = HelloAck("peer", "boot", [LaneAccept(1, LaneStatus.NOT_MINE, table_revision=1)])
    bench.hear(link, LaneMessage(hello_ack=refusal))
    bench.do(Tick(), after_ms=5_000)
    assert bench.said(link).hello is not None
    bench.hear(link, LaneMessage(hello_ack=refusal))
    bench.table("src>k", {"src": "me", "k": "other"}, revision=3, partitions=(MINE,))
    assert bench.said(link).hello is not None


def test_a_missing_frame_closes_the_link_so_that_it_resumes() -> None:
    """A gap in the sequence is treated as a broken link."""
    bench = sink()
    bench.hello("src>k")
    bench.frame(2, "b")
    assert bench.one(CloseLink).link == "in"
    assert not bench.got(CallService)
    answer = bench.hello("src>k", link="in2")
    assert answer.next_sequence == 1


def test_a_repeated_frame_is_answered_by_its_state() -> None:
    """R4: a duplicate frame is ignored while open, and acknowledged again once complete."""
    bench = sink()
    bench.hello("src>k")
    bench.frame(1, "a")
    call = bench.one(CallService)
    bench.frame(1, "a")
    assert not bench.effects
    bench.do(CallFinished(call.call_id))
    assert bench.said("in").done == [Done(1, 1)]
    bench.frame(1, "a")
    assert bench.said("in").done == [Done(1, 1)]


def test_a_consumer_resumes_a_lane_on_another_link() -> None:
    """The response to a resume skips received frames, and has the pending acknowledgements."""
    bench = sink()
    bench.hello("src>k")
    bench.frame(1, "a")
    call = bench.one(CallService)
    bench.do(LinkDown("in"))
    bench.do(CallFinished(call.call_id))
    assert not bench.effects
    answer = bench.hello("src>k", link="in2")
    assert answer.next_sequence == 2
    assert answer.done == Done(1, 1)


def test_a_late_hello_of_a_broken_link_does_not_silence_the_lane() -> None:
    """After a late hello on an old link that then breaks, the lane uses the new link."""
    bench = sink()
    bench.hello("src>k", link="new")
    bench.hello("src>k", link="old")
    bench.frame(1, "a", link="new")
    call = bench.one(CallService)
    bench.do(LinkDown("old"))
    assert bench.said("new").credits
    bench.do(CallFinished(call.call_id))
    assert bench.said("new").done == [Done(1, 1)]


def test_an_ended_lane_is_not_heard_any_more() -> None:
    """Frames on an ended lane are ignored, because the producer has rerouted them."""
    bench = sink()
    bench.hello("src>k")
    bench.hear("in", LaneMessage(ends=[End(1, 0, "reassigned")]))
    bench.frame(1, "a")
    assert not bench.got(CallService)


def test_a_transform_does_not_work_on_what_was_given_up() -> None:
    """A transform drops queued records of an ended lane, because the producer reroutes them."""
    bench = Harness()
    bench.services_up("t")
    bench.table("src>t>k", {"src": "up", "t": "me"})
    bench.hello("src>t")
    bench.frame(1, "a")
    first = bench.one(CallService)
    bench.frame(2, "b", offsets=(2,))
    bench.hear("in", LaneMessage(ends=[End(1, 2, "reassigned")]))
    bench.do(CallFinished(first.call_id, outputs_of()))
    assert not bench.got(CallService)
    assert bench.engine.statistics().records == 0


def test_a_stable_mark_lets_a_sink_forget() -> None:
    """Records below the stable mark count as acknowledged."""
    bench = sink()
    bench.hello("src>k")
    origin = frame_of("a").origins[0]
    bench.hear("in", LaneMessage(stable=[StableMark(origin, 10)]))
    bench.frame(1, "a", offsets=(9,))
    assert not bench.got(CallService)
    unknown = DeadLetterReport(1, frozenset(), unknown=True)
    assert bench.said("in").done == [Done(1, 1, reports=(unknown,), reports_total=1)]


def test_a_keyed_edge_sends_a_key_always_to_one_instance() -> None:
    """On a keyed edge the key selects the instance, regardless of credit."""
    bench = reading({"src": "me", "k": "one", "k.1": "two"})
    links = [opened.link for opened in bench.got(OpenLink)]
    pipeline = bench.engine.table.pipelines["p"]
    edges = tuple(replace(edge, order=Order.KEY) for edge in pipeline.edges)
    keyed = replace(pipeline, edges=edges, version=2)
    bench.do(TableChanged(Table(2, {"p": keyed})))
    bench.open_source()
    for link in links:
        bench.do(LinkUp(link))
        bench.accept(link)
    seen: dict[int, set[str]] = {}
    for number in range(6):
        names = [f"{key}{number}" for key in range(8)]
        body, lengths = records_of(*names)
        bench.do(
            SourceBatchRead(
                bench.source,
                bench.stream,
                "0",
                body,
                lengths,
                b"p",
                key_hashes=write_u64([key * 37 for key in range(8)]),
            )
        )
        for link in links:
            for frame in bench.said(link).data:
                hashes = frame.key_hashes
                assert hashes is not None
                for key in hashes:
                    seen.setdefault(key, set()).add(link)
    assert len(seen) == 8
    assert all(len(at) == 1 for at in seen.values())
    assert len(set.union(*seen.values())) == 2


def test_a_condition_takes_its_records_and_the_rest_is_counted() -> None:
    """Records that match no edge are acknowledged and counted as unrouted."""

    def odd(frame: Frame) -> list[int]:
        return [place for place, offset in enumerate(frame.offsets) if offset % 2]

    bench = reading()
    link = bench.one(OpenLink).link
    pipeline = bench.engine.table.pipelines["p"]
    edges = tuple(replace(edge, condition=odd) for edge in pipeline.edges)
    bench.do(TableChanged(Table(2, {"p": replace(pipeline, edges=edges)})))
    bench.do(LinkUp(link))
    bench.accept(link)
    bench.read("a", "b", "c", position=b"3")
    assert [frame.body for frame in bench.said(link).data] == [b"b"]
    assert bench.engine.statistics().stages["p", "src"].unrouted == 2


def test_an_older_table_changes_nothing() -> None:
    """A table is applied only if its revision is newer."""
    bench = reading()
    for revision in (1, 0):
        assert bench.table("src>k", {"k": "me"}, revision=revision) == []


def test_what_is_under_way_goes_on_in_a_version_with_the_same_ways() -> None:
    """A new version with the same topology does not reread or resend anything."""
    bench = reading()
    link = bench.link_up()
    bench.read("a", position=b"1")
    runs = {"src": "me", "k": "other"}
    bench.table("src>k", runs, revision=2, version=2, partitions=(MINE,), timeout_ms=5)
    assert not bench.effects
    bench.do(LinkDown(link))
    bench.do(Tick(), after_ms=1_000)
    again = bench.one(OpenLink).link
    bench.do(LinkUp(again))
    hello = bench.said(again).hello
    assert hello is not None
    assert [lane.pipeline_version for lane in hello.lanes] == [2]
    bench.accept(again, next_sequence=2)
    bench.hear(again, LaneMessage(done=[Done(1, 1)]))
    assert bench.engine.statistics().records == 0


def test_a_source_is_told_its_new_configuration_and_goes_on_where_it_was() -> None:
    """A new config reopens the source's stream after the last record that it sent."""
    bench = reading()
    link = bench.link_up()
    bench.read("a", position=b"1")
    runs = {"src": "me", "k": "other"}
    bench.table("src>k", runs, revision=2, version=2, partitions=(MINE,), config={"depth": "2"})
    assert bench.open_source().config == {"depth": "2"}
    assert bench.one(OpenPartition).resume == b"1"
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    assert bench.engine.statistics().records == 0


def test_a_lane_is_resumed_whoever_has_heard_of_the_new_version() -> None:
    """Both ends must agree on the pipeline version only to open a lane, not to resume it."""
    bench = sink()
    bench.hello("src>k")
    bench.frame(1, "a")
    assert bench.hello("src>k", version=2).next_sequence == 2
    assert bench.hello("src>k", version=2, lane=2).status is LaneStatus.NOT_MINE
    bench.table("src>k", {"src": "up", "k": "me"}, revision=2, version=2)
    assert bench.hello("src>k", version=1).next_sequence == 2


def test_a_lane_that_is_refused_on_its_link_does_not_outlive_its_producer() -> None:
    """The watermark does not wait for a producer that is no longer in the table."""
    bench = sink()
    bench.hello("src>k")
    assert bench.hello("src>k", terms=(1, 2)).status is LaneStatus.NOT_MINE
    bench.table("src>k", {"k": "me"}, revision=3)
    bench.do(Tick(), after_ms=20_000)
    assert bench.engine.statistics().watermarks[PIPELINE, "k"].watermark.flow is not Flow.ACTIVE


def test_a_new_version_with_other_ways_begins_anew_at_the_low_mark() -> None:
    """A new topology restarts at the low mark, without reusing ordinals within the term."""
    bench = reading()
    link = bench.link_up()
    bench.read("a", position=b"1")
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    bench.read("b", position=b"2")
    runs = {"src": "me", "k": "other"}
    order = {"order": Order.PARTITION}
    bench.table("src>k", runs, revision=2, version=2, partitions=(MINE,), edge=order)
    bench.open_source()
    opened = bench.effects
    assert any(getattr(effect, "resume", None) == b"1" for effect in opened)
    assert bench.engine.statistics().records == 0
    bench.accept(link)
    bench.read("b", position=b"2")
    (frame,) = bench.said(link).data
    assert list(frame.offsets) == [2]


@pytest.mark.parametrize("size", [700 * 1024, 600 * 1024])
def test_large_bundles_leave_before_the_end_of_the_turn(size: int) -> None:
    """Messages stay bounded in size, however many frames become sendable at once."""
    bench = reading()
    link = bench.link_up(records=0, size=0)
    for number in range(4):
        bench.read("x" * size, position=bytes([number + 1]))
    bench.hear(link, LaneMessage(credits=[LaneCredit(1, 10**6, 10**9)]))
    bundles = [effect.message for effect in bench.effects if hasattr(effect, "message")]
    assert sum(len(bundle.data) for bundle in bundles) == 4
    assert max(sum(len(f.body) for f in bundle.data) for bundle in bundles) < 2 * 1024 * 1024
    assert len(bundles) >= 2


def test_a_table_that_names_a_peer_again_ends_its_back_off() -> None:
    """A peer that returns in the table is connected at once, regardless of earlier backoff."""
    bench = reading()
    for _ in range(8):
        link = bench.one(OpenLink).link
        bench.do(LinkDown(link, gone=True))
        if not bench.got(OpenLink):
            bench.do(Tick(), after_ms=2_000)
    link = bench.one(OpenLink).link
    bench.do(LinkDown(link, gone=True))
    runs = {"src": "me", "k": "other"}
    bench.table("src>k", runs, revision=2, terms={"k": 2}, partitions=(MINE,))
    assert bench.one(OpenLink).peer == "other"
    bench.do(Tick(), after_ms=10_000)
    assert not bench.got(OpenLink)


def test_all_lanes_together_are_promised_what_the_stage_may_hold() -> None:
    """The credit of all lanes together is bounded by the stage's own limit."""
    bench = sink(stage_records_max=1_500, records_max=10**6)
    answers = [
        bench.hello("src>k", lane=number + 1, producer=number, link=f"in-{number}")
        for number in range(3)
    ]
    promised = [answer.credit.records_limit for answer in answers if answer.credit is not None]
    assert promised == [1_000, 500, 1]


def test_a_sidecar_of_another_cluster_gets_no_lane() -> None:
    """A lane from another cluster is rejected and logged, even if all its names match."""
    bench = sink(cluster_id="ours")
    opening = LaneOpen(
        1, PIPELINE, 1, "src>k", StageInstance("src", 0, 1), StageInstance("k", 0, 1), 1, 1
    )
    for cluster, status in (("theirs", LaneStatus.NOT_MINE), ("ours", LaneStatus.OPEN)):
        bench.hear(cluster, LaneMessage(hello=Hello("up", "up-boot", [opening], cluster)))
        answer = bench.said(cluster).hello_ack
        assert answer is not None
        assert answer.lanes[0].status is status
        assert [note.fields.get("cluster") for note in bench.got(Note)] == ["theirs"] * (
            cluster == "theirs"
        )


def test_a_producer_names_its_cluster() -> None:
    """A hello carries the cluster ID, so that the consumer can check it."""
    bench = reading(cluster_id="ours")
    link = bench.one(OpenLink).link
    bench.do(LinkUp(link))
    hello = bench.said(link).hello
    assert hello is not None
    assert hello.cluster_id == "ours"


def test_a_consumer_that_does_not_answer_counts_as_away() -> None:
    """A silent consumer on an open link counts as unavailable until it responds."""
    bench = reading()
    link = bench.link_up()
    bench.read("a", position=b"1")
    (lane,) = bench.engine.statistics().lanes
    assert lane.ready
    bench.do(Tick(), after_ms=2_000)
    question = bench.said(link).hello
    assert question is not None
    bench.do(Tick(), after_ms=4_000)
    (lane,) = bench.engine.statistics().lanes
    assert not lane.ready
    answer = LaneAccept(question.lanes[0].lane, LaneStatus.OPEN, next_sequence=2)
    bench.hear(link, LaneMessage(hello_ack=HelloAck("peer", "peer-boot", [answer])))
    (lane,) = bench.engine.statistics().lanes
    assert lane.ready

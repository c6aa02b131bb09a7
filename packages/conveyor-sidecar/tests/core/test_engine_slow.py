"""The `slow` policies of edges, and their effect on other branches."""

from typing import Any

import pytest

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.effects import (
    CommitPositions,
    Effect,
    ForgetSpilled,
    GrantSourceCredit,
    Note,
    OpenLink,
    ReadSpilled,
    SpillFrame,
    StoreDeadLetter,
)
from conveyor_sidecar.core.events import (
    DeadLetterFailed,
    DeadLetterStored,
    Event,
    FrameSpilled,
    LinkDown,
    LinkUp,
    SpilledRead,
    SpillFailed,
    Tick,
)
from conveyor_sidecar.core.messages import (
    Done,
    HelloAck,
    LaneAccept,
    LaneCredit,
    LaneMessage,
    LaneStatus,
)
from conveyor_sidecar.core.table import Order, Slow, SourcePartition
from sidecar_harness.harness import Harness

MINE = SourcePartition("src", 0, "0", term=5)


def reader(
    slow: Slow, records: int = 10**9, order: Order = Order.NONE, **options: object
) -> tuple[Harness, str]:
    """Return a source with one edge, whose consumer grants credit for `records`."""
    bench = Harness(linger_ms=0, **options)
    bench.services_up("src")
    edge = {"slow": slow, "timeout_ms": 5_000, "order": order}
    bench.table("src>k", {"src": "me", "k": "other"}, partitions=(MINE,), edge=edge)
    bench.open_source()
    return bench, bench.link_up(records=records)


def committed(bench: Harness) -> list[int]:
    """Return the ordinals that the last event committed."""
    return [p.ordinal for effect in bench.got(CommitPositions) for p in effect.positions]


@pytest.mark.parametrize("sent", [True, False])
def test_what_is_not_taken_in_time_becomes_dead_letters(sent: bool) -> None:
    """Queued and in-flight records time out into dead letters of the downstream stage."""
    bench, _ = reader(Slow.DEAD_LETTER, records=10 if sent else 0)
    bench.read("a", "b")
    assert bool(bench.said().data) is sent
    bench.do(Tick(), after_ms=4_999)
    assert not bench.got(StoreDeadLetter)
    bench.do(Tick(), after_ms=1)
    letter = bench.one(StoreDeadLetter)
    assert (letter.instance.stage, letter.frame.body) == ("k", b"ab")
    assert "did not accept the record in time" in letter.failures[1].reason
    assert [note.fields["edge"] for note in bench.got(Note)] == ["src>k"]
    assert not committed(bench)
    bench.do(DeadLetterStored(letter.letter_id))
    assert committed(bench) == [2]


def test_an_edge_that_was_given_up_is_patient_again_when_its_consumer_has_caught_up() -> None:
    """After a timeout, records wait at most a second until the consumer has caught up."""
    bench, link = reader(Slow.DEAD_LETTER, records=1)
    bench.read("a")
    lane = bench.said(link).data[0].lane
    bench.do(Tick(), after_ms=5_000)
    bench.read("b")
    bench.do(Tick(), after_ms=1_000)
    assert bench.one(StoreDeadLetter).frame.body == b"b"
    bench.hear(link, LaneMessage(done=[Done(lane, 1)], credits=[LaneCredit(lane, 9, 10**9)]))
    assert bench.one(Note).text == "the consumer of an edge has caught up"
    bench.read("c")
    assert bench.said(link).data[0].body == b"c"
    bench.do(Tick(), after_ms=4_000)
    assert not bench.got(StoreDeadLetter)


def test_a_lane_that_is_resumed_does_not_mean_that_its_consumer_has_caught_up() -> None:
    """A resume does not reset the timeout, or each link flap would block the other branches."""
    bench, link = reader(Slow.DEAD_LETTER)
    bench.read("a")
    bench.do(Tick(), after_ms=5_000)
    bench.do(LinkDown(link))
    bench.do(Tick(), after_ms=1_000)
    again = bench.one(OpenLink).link
    bench.do(LinkUp(again))
    accept = LaneAccept(1, LaneStatus.OPEN, 2, Done(1, 1), credit=LaneCredit(1, 9, 10**9))
    bench.hear(again, LaneMessage(hello_ack=HelloAck("peer", "peer-boot", [accept])))
    assert not bench.got(Note)
    bench.read("b")
    bench.do(Tick(), after_ms=1_000)
    assert bench.one(StoreDeadLetter).frame.body == b"b"


def test_what_has_ended_behind_a_stuck_key_is_no_dead_letter() -> None:
    """An acknowledged record that is retained behind a stuck one is not dead-lettered."""
    bench, link = reader(Slow.DEAD_LETTER, order=Order.KEY)
    bench.read("a", keyed=True)
    bench.read("b", keyed=True)
    bench.hear(link, LaneMessage(done=[Done(1, 0, [(2, 2)])]))
    assert bench.engine.statistics().records == 2
    bench.do(Tick(), after_ms=5_000)
    letter = bench.one(StoreDeadLetter)
    assert letter.frame.body == b"a"
    bench.do(DeadLetterStored(letter.letter_id))
    assert committed(bench) == [2]


def test_letters_that_find_no_room_are_known_where_their_records_are() -> None:
    """Dead letters that cannot be stored are counted at the producer, which holds the records."""
    bench, _ = reader(Slow.DEAD_LETTER)
    bench.read("a", "b")
    bench.do(Tick(), after_ms=5_000)
    bench.do(DeadLetterFailed(bench.one(StoreDeadLetter).letter_id, "no space left"))
    assert bench.engine.statistics().open["p", "src"].refused == 2


def test_letters_that_find_no_room_are_noted_once_a_minute() -> None:
    """Storage is retried every second but logged once a minute, as the log shares the disk."""
    bench, _ = reader(Slow.DEAD_LETTER)
    bench.read("a")
    bench.do(Tick(), after_ms=5_000)
    noted = []
    for _ in range(90):
        bench.do(DeadLetterFailed(bench.one(StoreDeadLetter).letter_id, "no space left"))
        noted += [note.fields["reason"] for note in bench.got(Note)]
        bench.do(Tick(), after_ms=1_000)
    assert noted == ["no space left"] * 2


def test_what_may_be_lost_is_dropped_and_counted() -> None:
    """With `slow: drop`, records are dropped and the position advances after a second."""
    bench, _ = reader(Slow.DROP, records=1)
    bench.read("a", "b")
    bench.read("c")
    bench.do(Tick(), after_ms=1_000)
    assert committed(bench) == [3]
    now = bench.engine.statistics()
    assert now.stages["p", "src"].dropped == 3
    assert (now.records, now.bytes) == (0, 0)


def test_the_oldest_records_are_dropped_when_there_is_no_room() -> None:
    """The oldest records are dropped first, so a returning consumer gets the newest."""
    bench, link = reader(Slow.DROP, records=0, stage_records_max=4, frame_records=2)
    for name in "abcdef":
        bench.read(name)
    lane = bench.engine.statistics().lanes
    assert len(lane) == 1
    bench.hear(link, LaneMessage(credits=[LaneCredit(1, 10, 10**9)]))
    assert b"".join(frame.body for frame in bench.said(link).data) == b"def"
    assert bench.engine.statistics().stages["p", "src"].dropped == 3


def test_a_late_word_about_dropped_records_is_harmless() -> None:
    """A late acknowledgement of dropped records does not disturb the lane."""
    bench, link = reader(Slow.DROP)
    bench.read("a")
    bench.do(Tick(), after_ms=1_000)
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    bench.read("b")
    assert bench.said(link).data[0].sequence == 2
    bench.hear(link, LaneMessage(done=[Done(1, 2)]), after_ms=300)
    assert bench.engine.statistics().records == 0


class Disk(Harness):
    """A harness that keeps spilled frames, unless its disk is full."""

    full = False

    def __init__(self, **options: Any) -> None:
        super().__init__(linger_ms=0, frame_records=4, **options)
        self.frames: dict[int, Frame] = {}
        self.notes: list[str] = []

    def do(self, event: Event, after_ms: int = 0) -> list[Effect]:
        effects = super().do(event, after_ms)
        self.notes += [str(note.fields.get("reason")) for note in self.got(Note)]
        for effect in effects:
            if isinstance(effect, SpillFrame) and self.full:
                effects = [*effects, *self.do(SpillFailed(effect.number, "no space left"))]
            elif isinstance(effect, SpillFrame):
                self.frames[effect.number] = effect.frame
                effects = [*effects, *self.do(FrameSpilled(effect.number))]
            elif isinstance(effect, ReadSpilled):
                read = SpilledRead(effect.number, self.frames[effect.number])
                effects = [*effects, *self.do(read)]
            elif isinstance(effect, ForgetSpilled):
                del self.frames[effect.number]
        self.effects = effects
        return effects


def spilling(**edge: Any) -> tuple[Disk, str]:
    """Return a source whose only edge spills and has no credit yet."""
    bench = Disk(stage_records_max=16, records_max=1_000)
    bench.services_up("src")
    options = {"slow": Slow.SPILL, "spill_bytes": 2**30, **edge}
    runs = {"src": "me", "k": "other"}
    bench.table("src>k", runs, partitions=(MINE,), edge=options, spills=True)
    bench.open_source()
    return bench, bench.link_up(records=0)


def sent(bench: Harness, link: str) -> str:
    """Return the records that the last event sent."""
    return b"".join(frame.body for frame in bench.said(link).data).decode()


def test_what_finds_no_room_waits_on_disk_and_leaves_in_order() -> None:
    """Spilled records use no memory, leave in order, and stay open until acknowledged."""
    bench, link = spilling()
    names = [f"{number:03}" for number in range(200)]
    for name in names:
        bench.read(name)
    now = bench.engine.statistics()
    assert now.records == 200
    assert now.bytes <= 3 * (8 + 4)
    assert now.stages["p", "src"].spilled >= 180
    assert not committed(bench)
    came, last = "", 0
    for limit in range(4, 205, 4):
        credit = LaneCredit(1, limit, 10**9)
        bench.hear(link, LaneMessage(credits=[credit], done=[Done(1, last)]))
        came += sent(bench, link)
        last = max([last, *[frame.sequence for frame in bench.said(link).data]])
    assert came == "".join(names)
    assert not bench.frames
    bench.hear(link, LaneMessage(done=[Done(1, last)]))
    assert (bench.engine.statistics().records, bench.engine.statistics().bytes) == (0, 0)


@pytest.mark.parametrize("trouble", ["full disk", "full edge"])
def test_an_edge_that_cannot_spill_blocks_and_says_so(trouble: str) -> None:
    """An edge that cannot spill drops nothing, and resumes when there is room."""
    bench, link = spilling(spill_bytes=2**30 if trouble == "full disk" else 0)
    bench.full = trouble == "full disk"
    for number in range(16):
        bench.read(f"{number:03}")
    bench.do(Tick(), after_ms=1_000)
    assert not bench.got(GrantSourceCredit)
    reason = "no space left" if bench.full else "it has reached its spill limit"
    assert bench.notes == [reason]
    assert bench.engine.statistics().spills_refused == {("p", "src>k"): reason}
    bench.full = False
    bench.hear(link, LaneMessage(credits=[LaneCredit(1, 16, 10**9)]))
    assert sent(bench, link) == "".join(f"{number:03}" for number in range(16))
    assert not bench.engine.statistics().spills_refused


def test_an_instance_that_goes_leaves_nothing_on_disk() -> None:
    """Spilled frames are deleted when their instance moves, because they are redelivered."""
    bench, _ = spilling()
    for number in range(100):
        bench.read(f"{number:03}")
    assert bench.frames
    bench.table("src>k", {"src": "other", "k": "other"}, revision=2)
    assert not bench.frames
    assert bench.engine.statistics().bytes == 0


class Fed(Harness):
    """A harness that stores dead letters and tracks the source's credit."""

    limit = 0

    def do(self, event: Event, after_ms: int = 0) -> list[Effect]:
        effects = super().do(event, after_ms)
        self.limit = max([self.limit, *[g.records_limit for g in self.got(GrantSourceCredit)]])
        for letter in self.got(StoreDeadLetter):
            self.do(DeadLetterStored(letter.letter_id))
        return effects


@pytest.mark.long
@pytest.mark.parametrize("slow", list(Slow))
def test_a_stuck_branch_stops_the_others_only_where_it_blocks(slow: Slow) -> None:
    """Only a blocking edge stalls the other branch, and memory stays bounded under every policy."""
    bench = Fed(linger_ms=0, stage_records_max=50, records_max=200)
    bench.services_up("src")
    edge = {"slow": slow, "timeout_ms": 5_000}
    runs = {"src": "me", "k": "stuck", "fast": "other"}
    bench.table("src>k,src>fast", runs, partitions=(MINE,), edge=edge)
    bench.open_source()
    links = {opened.peer: opened.link for opened in bench.got(OpenLink)}
    for peer, link in links.items():
        bench.do(LinkUp(link))
        bench.accept(link, records=0 if peer == "stuck" else 10**9)
    sent = most = 0
    for _ in range(1_200):
        for _ in range(2):
            if sent < bench.limit:
                sent += 1
                bench.read("x" * 100)
                for frame in bench.said(links["other"]).data:
                    done = [Done(frame.lane, frame.sequence)]
                    bench.hear(links["other"], LaneMessage(done=done))
        bench.do(Tick(), after_ms=50)
        most = max(most, bench.engine.statistics().bytes)
    assert most <= 100 * 110
    assert (sent > 1_000) is (slow in (Slow.DROP, Slow.DEAD_LETTER))

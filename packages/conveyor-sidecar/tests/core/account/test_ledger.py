"""Lane accounts: matches, mismatches and records that cannot be verified."""

import pytest

from conveyor_sidecar.core.account.ledger import NOTHING, Account, EdgeAccount, ProducerAccount
from conveyor_sidecar.core.effects import Note
from conveyor_sidecar.core.events import Tick
from conveyor_sidecar.core.messages import (
    Done,
    HelloAck,
    LaneAccept,
    LaneAccount,
    LaneCredit,
    LaneMessage,
    LaneStatus,
)
from conveyor_sidecar.core.table import Slow, SourcePartition
from sidecar_harness.harness import Harness, frame_of

FRAMES = [
    frame_of("a", "b"),
    frame_of("c", offsets=(2,)),
    frame_of("d", "e", "f", offsets=(3, 4, 5)),
]


def book_of(*frames: int, local: bool = False) -> ProducerAccount:
    book = ProducerAccount(local)
    for number in frames:
        book.enter(FRAMES[number].on_lane(1, book.last.sequence + 1, 1), 10 * number)
    return book


def account_of(*frames: int) -> Account:
    account = NOTHING
    for number in frames:
        account = account.after(FRAMES[number])
    return account


def under_way(edge: EdgeAccount) -> int:
    return edge.sent - edge.confirmed - edge.returned - edge.given_up - edge.unproven


def test_equal_accounts_confirm_what_they_cover() -> None:
    """Accounts are compared at the consumer's sequence, whatever was sent after it."""
    book = book_of(0, 1, 2)
    assert book.compare(account_of(0, 1)) == ""
    assert (book.total.sent, book.total.confirmed, under_way(book.total)) == (6, 3, 3)
    assert book.total.since_ms == 20, "the third frame was sent then"
    assert book.compare(account_of(0, 1)) == "", "said again it changes nothing"
    assert book.total.confirmed == 3
    assert book.compare(account_of(0, 1, 2)) == ""
    assert book.total == EdgeAccount(sent=6, confirmed=6)


@pytest.mark.parametrize(
    ("said", "problem", "missing", "surplus"),
    [
        (Account(2, 2, 7), "in frames 1 to 2 3 records were sent and 2 received", 1, 0),
        (account_of(0, 2), "in frames 1 to 2 3 records were sent and 5 received", 0, 2),
        (
            account_of(1, 0),
            "in frames 1 to 2 3 records were sent, and as many were received, "
            "but with different IDs",
            0,
            0,
        ),
        (account_of(0, 1, 2, 0), "3 frames were sent, but the consumer counts 4", 0, 0),
    ],
)
def test_a_difference_is_told_in_counts(
    said: Account, problem: str, missing: int, surplus: int
) -> None:
    """A lost, extra or substituted record is reported with counts."""
    book = book_of(0, 1, 2)
    assert book.compare(said) == problem
    book.settle()
    counts = {"sent": 6, "returned": 6, "missing": missing, "surplus": surplus}
    assert book.total == EdgeAccount(**counts, disagreements=1, problem=problem)


def test_a_lane_that_ends_leaves_what_nobody_confirmed() -> None:
    """When a lane ends, retained records count as returned, and unverified ones as unproven."""
    book = book_of(0, 1, 2)
    book.compare(account_of(0))
    book.done(FRAMES[1].on_lane(1, 2, 1))
    assert book.total.unproven == 1
    book.settle()
    assert book.total == EdgeAccount(sent=6, confirmed=2, returned=3, unproven=1)


def test_what_a_slow_edge_gave_up_is_not_returned() -> None:
    """A record that a slow edge abandoned counts as given up, unless the consumer confirms it."""
    book = book_of(0, 1, 2)
    for sequence, frame in ((1, FRAMES[0]), (2, FRAMES[1])):
        book.give_up(frame.on_lane(1, sequence, 1))
    book.compare(account_of(0))
    book.settle()
    assert book.total == EdgeAccount(sent=6, confirmed=2, returned=3, given_up=1)


def test_a_late_account_proves_what_was_done_before_it() -> None:
    """An acknowledgement may arrive before the account that covers it."""
    book = book_of(0)
    book.done(FRAMES[0].on_lane(1, 1, 1))
    assert book.total.unproven == 2
    assert book.compare(account_of(0)) == ""
    assert book.total == EdgeAccount(sent=2, confirmed=2)


def test_a_lane_within_one_process_confirms_itself() -> None:
    """A local lane needs no account, because the consumer gets the same objects."""
    book = book_of(0, 1, local=True)
    assert book.total == EdgeAccount(sent=3, confirmed=3)


def test_accounts_are_kept_only_for_what_is_open() -> None:
    """The ledger's memory is bounded by the frames in flight, plus the account before them."""
    book = book_of(*[0, 1] * 500)
    assert book.before(999) == account_of(*[0, 1] * 499)
    assert len(book._entries) == 3


def test_a_consumer_that_received_less_gets_everything_again() -> None:
    """After a short account the acknowledgement is ignored, logged, and the frame is resent."""
    bench = Harness(linger_ms=0, refused_lane_ms=200)
    bench.services_up("src")
    mine = SourcePartition("src", 0, "0", term=1)
    bench.table("src>k", {"src": "me", "k": "peer"}, partitions=(mine,))
    bench.open_source()
    link = bench.link_up()
    bench.read("a", "b", "c")
    sent = bench.said(link).data[0]
    short = NOTHING.after(sent.select([0, 2]))
    bench.hear(
        link, LaneMessage(accounts=[LaneAccount(sent.lane, short)], done=[Done(sent.lane, 1)])
    )
    assert "3 records were sent and 2 received" in str(bench.one(Note).fields["reason"])
    assert [end.lane for end in bench.said(link).ends] == [sent.lane]
    edge = bench.engine.statistics().edges["p", "src>k"]
    assert (edge.missing, edge.returned, edge.disagreements) == (1, 3, 1)
    assert bench.said(link).hello is None, "it waits before it retries"
    bench.do(Tick(), 200)
    bench.accept(link)
    again = bench.said(link).data[0]
    assert again.lane != sent.lane
    assert again.body == sent.body
    bench.hear(
        link,
        LaneMessage(
            accounts=[LaneAccount(again.lane, NOTHING.after(again))], done=[Done(again.lane, 1)]
        ),
    )
    now = bench.engine.statistics()
    assert now.bytes == 0
    assert under_way(now.edges["p", "src>k"]) == 0


def test_a_slow_consumer_says_what_it_has_received() -> None:
    """A consumer sends its account within a second, however slow its service is."""
    bench = Harness()
    bench.table("src>k", {"src": "up", "k": "me"})
    bench.hello("src>k")
    bench.frame(1, "a", "b")
    bench.do(Tick(), 999)
    assert bench.said("in").accounts == []
    bench.do(Tick(), 1)
    (said,) = bench.said("in").accounts
    assert (said.lane, said.account.sequence, said.account.records) == (1, 1, 2)
    assert bench.said("in").done == []
    bench.do(Tick(), 10_000)
    assert bench.said("in").accounts == [], "it is said once"


def test_a_frame_that_vanished_behind_all_others_is_asked_for() -> None:
    """The loss of the last frame is detected by querying the consumer after 2 seconds."""
    bench = Harness(linger_ms=0, refused_lane_ms=200)
    bench.services_up("src")
    mine = SourcePartition("src", 0, "0", term=1)
    bench.table("src>k", {"src": "me", "k": "peer"}, partitions=(mine,))
    bench.open_source()
    link = bench.link_up()
    bench.do(Tick(), 1_500)
    bench.read("a", "b")
    lane = bench.said(link).data[0].lane
    bench.do(Tick(), 1_999)
    assert bench.said(link).hello is None, "it may be on its way"
    bench.do(Tick(), 1)
    hello = bench.said(link).hello
    assert hello is not None
    assert [opening.lane for opening in hello.lanes] == [lane]
    bench.accept(link, next_sequence=1)
    assert "the last 2 records" in str(bench.one(Note).fields["reason"])
    edge = bench.engine.statistics().edges["p", "src>k"]
    assert (edge.missing, edge.returned, edge.disagreements) == (2, 2, 1)
    bench.do(Tick(), 200)
    bench.accept(link)
    assert bench.said(link).data[0].lane != lane


def test_a_frame_that_vanished_after_its_edge_gave_it_up_is_under_way_no_more() -> None:
    """An abandoned frame that the consumer never confirms stops counting as in flight."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    mine = SourcePartition("src", 0, "0", term=1)
    slow = {"slow": Slow.DROP, "timeout_ms": 500}
    bench.table("src>k", {"src": "me", "k": "peer"}, partitions=(mine,), edge=slow)
    bench.open_source()
    link = bench.link_up()
    bench.read("a", "b")
    assert bench.said(link).data
    for after_ms, given_up in ((500, 0), (1_500, 2), (2_000, 2)):
        bench.do(Tick(), after_ms)
        edge = bench.engine.statistics().edges["p", "src>k"]
        assert (edge.given_up, under_way(edge)) == (given_up, 2 - given_up)


def test_a_lane_goes_on_while_its_consumer_is_asked() -> None:
    """A lane keeps sending during its one query, whose response covers only earlier frames."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    mine = SourcePartition("src", 0, "0", term=1)
    bench.table("src>k", {"src": "me", "k": "peer"}, partitions=(mine,))
    bench.open_source()
    link = bench.link_up()
    bench.read("a")
    lane = bench.said(link).data[0].lane
    bench.do(Tick(), 2_000)
    assert bench.said(link).hello is not None
    bench.read("b")
    assert bench.said(link).data[0].lane == lane
    bench.do(Tick(), 10_000)
    assert bench.said(link).hello is None
    accept = LaneAccept(lane, LaneStatus.OPEN, next_sequence=2)
    bench.hear(link, LaneMessage(hello_ack=HelloAck("peer", "peer-boot", [accept])))
    assert bench.effects == []


@pytest.mark.parametrize("lost", ["DONE", "a grant"])
def test_a_last_word_that_was_lost_is_asked_for(lost: str) -> None:
    """The producer queries the consumer to recover a lost acknowledgement or credit grant."""
    bench = Harness(linger_ms=0)
    bench.services_up("src")
    mine = SourcePartition("src", 0, "0", term=1)
    bench.table("src>k", {"src": "me", "k": "peer"}, partitions=(mine,))
    bench.open_source()
    link = bench.link_up(records=1 if lost == "a grant" else 100)
    bench.read("a")
    (frame,) = bench.said(link).data
    word = LaneMessage(accounts=[LaneAccount(frame.lane, NOTHING.after(frame))])
    if lost == "a grant":
        word.done.append(Done(frame.lane, 1, []))
    bench.hear(link, word)
    bench.do(Tick(), 5_999)
    assert bench.said(link).hello is None, "it may be slow"
    bench.do(Tick(), 1_999)
    assert bench.said(link).hello is None, "all such lanes share one look in 2 seconds"
    bench.do(Tick(), 1)
    assert bench.said(link).hello is not None
    said = LaneAccept(
        frame.lane,
        LaneStatus.OPEN,
        next_sequence=2,
        done=Done(frame.lane, 1, []),
        credit=LaneCredit(frame.lane, 100, 10**9),
    )
    bench.hear(link, LaneMessage(hello_ack=HelloAck("peer", "peer-boot", [said])))
    bench.do(Tick(), 60_000)
    assert bench.said(link).hello is None, "nothing is waited for"
    bench.read("b")
    assert bench.said(link).data


def test_a_consumer_that_is_only_slow_is_not_accused() -> None:
    """No loss is reported if the consumer has the frames or the query is outdated."""
    book = book_of(0)
    book.asked = book.last
    assert book.answered(next_wanted=2) == ""
    assert book.answered(next_wanted=1) == "", "it was not asked again"
    assert book.total.disagreements == 0

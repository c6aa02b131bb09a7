"""Each future gets its own entry's result or an error, and none is left pending."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_raft import UnknownOutcome
from conveyor_raft.core.frames import Frame
from conveyor_raft.core.types import Applied, EntryKind, LogIndex, Proposed, Term, Unknown
from conveyor_raft.requests.waiters import Deadlines, ResultFuture, Waiters

pytestmark = pytest.mark.asyncio


def frame(first: int, count: int, term: int) -> Frame:
    payloads = [b"x"] * count
    return Frame.build(LogIndex(first), Term(term), 0, EntryKind.COMMAND, payloads)


def futures(count: int) -> list[ResultFuture]:
    loop = asyncio.get_running_loop()
    return [loop.create_future() for _ in range(count)]


def proposed(first: int, last: int, term: int) -> Proposed:
    return Proposed(LogIndex(first), LogIndex(last), Term(term))


async def test_frames_find_the_futures_of_their_entries() -> None:
    """Futures are matched to entries across split batches and unrelated frames."""
    waiters = Waiters()
    one, two = futures(4), futures(2)
    waiters.add(1, proposed(5, 8, 3), one)
    waiters.add(2, proposed(10, 11, 3), two)
    assert waiters.futures_for(frame(1, 4, 2)) is None
    assert waiters.futures_for(frame(5, 3, 3)) == one[:3]
    assert waiters.futures_for(frame(8, 1, 3)) == one[3:]
    assert waiters.futures_for(frame(9, 1, 3)) is None
    assert waiters.futures_for(frame(10, 2, 3)) == two


async def test_a_truncated_batch_does_not_hide_those_of_a_later_term() -> None:
    """A node leads again, and proposes at an index that it had used before."""
    waiters, later = Waiters(), futures(1)
    waiters.add(1, proposed(5, 20, 3), futures(16))
    waiters.add(2, proposed(7, 7, 5), later)
    assert waiters.futures_for(frame(7, 1, 5)) == later


async def test_another_terms_entry_at_the_index_is_nobodys() -> None:
    """A proposer whose entry was replaced does not get the replacement's result."""
    waiters = Waiters()
    mine = futures(1)
    waiters.add(1, proposed(9, 9, 2), mine)
    assert waiters.futures_for(frame(9, 1, 3)) is None
    waiters.finish(1, Unknown(LogIndex(9), LogIndex(9), Term(2), "another leads"))
    with pytest.raises(UnknownOutcome, match=r"index 9, term 2.*another leads"):
        await mine[0]


async def test_a_finished_batch_keeps_its_results() -> None:
    """`Applied` ends a batch without changing futures that are cancelled or resolved."""
    waiters = Waiters()
    mine = futures(2)
    waiters.add(1, proposed(1, 2, 1), mine)
    mine[0].cancel()
    mine[1].set_result("done")
    waiters.finish(1, Applied(LogIndex(1), LogIndex(2)))
    assert len(waiters) == 0
    assert await mine[1] == "done"


async def test_at_the_end_everybody_is_told() -> None:
    """Stopping the node fails every pending future."""
    waiters = Waiters()
    mine = futures(3)
    waiters.add(1, proposed(1, 2, 1), mine[:2])
    waiters.add(2, proposed(3, 3, 1), mine[2:])
    waiters.fail_all("the node was shut down")
    for future in mine:
        with pytest.raises(UnknownOutcome, match="shut down"):
            await future


@pytest.mark.virtual_time
async def test_deadlines_end_what_was_not_answered_and_nothing_else() -> None:
    """The shared timer fails only the futures that are still pending."""
    deadlines = Deadlines(0.02)
    mine = futures(5)
    for future in mine[:4]:
        deadlines.watch(future)
    mine[0].set_result("early")
    deadlines.watch(mine[4])
    mine[2].set_result("early")
    for late in (mine[1], mine[3], mine[4]):
        with pytest.raises(UnknownOutcome, match=r"within 0\.02 s"):
            await late
    assert (await mine[0], await mine[2]) == ("early", "early")
    again = futures(1)[0]
    deadlines.watch(again)
    with pytest.raises(UnknownOutcome):
        await again
    deadlines.cancel()

"""Which messages count in a round, which are duplicates and which are rejected."""

from __future__ import annotations

from dataclasses import replace

import pytest

from conveyor_control.barrier.messages import (
    BarrierAck,
    BarrierAnnouncement,
    Failed,
    Phase,
    Reached,
    RoundId,
    TimedOut,
)
from conveyor_control.core.barrier_rounds import (
    ROUNDS_MAX,
    CheckpointProgress,
    HeardRounds,
    Quorum,
    Refusal,
)
from conveyor_control.members import NodeId

ANN, BEN, CAT = map(NodeId, (1, 2, 3))


def said(epoch: int, phase: Phase = Phase.Prepare, term: int = 1) -> BarrierAnnouncement:
    return BarrierAnnouncement(epoch, epoch * 10, phase, term=term)


# ---------------------------------------------------------------------- quorum


def test_all_answers_are_needed_and_the_least_watermark_is_told() -> None:
    quorum = Quorum(RoundId(5), [ANN, BEN, CAT])
    for node, watermark in ((ANN, 100), (BEN, None), (CAT, 70)):
        assert quorum.outcome() is None
        idle = watermark is None
        assert quorum.record(node, BarrierAck(5, True, None, watermark, idle=idle)) is None
    assert quorum.outcome() == Reached((ANN, BEN, CAT), 70)


def test_who_reports_no_watermark_and_is_not_idle_is_named() -> None:
    quorum = Quorum(RoundId(5), [ANN, BEN])
    quorum.record(ANN, BarrierAck(5, True))
    quorum.record(BEN, BarrierAck(5, True))
    assert quorum.outcome() == Reached((ANN, BEN), None, (ANN, BEN))


def test_the_silent_are_missing_at_the_deadline_or_when_they_leave() -> None:
    quorum = Quorum(RoundId(5), [ANN, BEN])
    quorum.record(ANN, BarrierAck(5, True))
    assert quorum.outcome() is None
    assert quorum.outcome(at_deadline=True) == TimedOut((ANN,), (BEN,))
    quorum.leave(ANN)
    assert quorum.outcome() is None, "it has answered; its state is there"
    quorum.leave(BEN)
    assert quorum.outcome() == TimedOut((ANN,), (BEN,))


def test_a_refusal_ends_the_round_and_stays() -> None:
    quorum = Quorum(RoundId(5), [ANN, BEN, CAT])
    quorum.record(ANN, BarrierAck(5, True))
    quorum.record(BEN, BarrierAck(5, False, "disk full"))
    quorum.record(BEN, BarrierAck(5, True))
    assert quorum.outcome() == Failed(((BEN, "disk full"),))


def test_answers_to_other_rounds_and_of_strangers_do_not_count() -> None:
    quorum = Quorum(RoundId(5, 2, 7), [ANN])
    right = BarrierAck(5, True, attempt=2, assignment_version=7)
    for wrong in (
        replace(right, epoch=4),
        replace(right, attempt=1),
        replace(right, assignment_version=6),
    ):
        assert quorum.record(ANN, wrong) is Refusal.OTHER_ROUND
    assert quorum.record(BEN, right) is Refusal.STRANGER
    assert quorum.outcome() is None
    quorum.record(ANN, right)
    assert isinstance(quorum.outcome(), Reached)


def test_a_round_with_nobody_else_is_reached() -> None:
    assert Quorum(RoundId(1), []).outcome() == Reached(())


# received announcements


def test_phases_go_forward_and_repetitions_are_no_news() -> None:
    heard = HeardRounds()
    for phase in (Phase.Prepare, Phase.Aligned, Phase.Commit):
        assert heard.hear(ANN, said(5, phase)).news
        assert not heard.hear(ANN, said(5, phase)).news
    late = heard.hear(ANN, said(5))
    assert not late.news
    assert late.refusal is None
    assert heard.newest_first() == (said(5, Phase.Commit),)


def test_rounds_that_overlap_do_not_hide_each_other() -> None:
    heard = HeardRounds()
    for each in (said(5), said(6), said(6, Phase.Commit), said(5, Phase.Commit)):
        assert heard.hear(ANN, each).news, each
    assert heard.newest_first() == (said(6, Phase.Commit), said(5, Phase.Commit))


def test_of_commit_and_abort_the_second_is_refused() -> None:
    heard = HeardRounds()
    heard.hear(ANN, said(5, Phase.Abort))
    assert heard.hear(ANN, said(5, Phase.Commit)).refusal is Refusal.CONTRADICTION


def test_an_older_term_is_refused_whatever_it_announces() -> None:
    heard = HeardRounds()
    heard.hear(ANN, said(5, term=1))
    assert heard.hear(BEN, said(6, term=2)).news
    old = heard.hear(ANN, said(90, term=1))
    assert old.refusal is Refusal.OLD_TERM
    assert old.reason == "term 1 is stale: node 2 is the leader in term 2"
    assert heard.hear(CAT, said(7, term=2)).refusal is Refusal.OTHER_LEADER
    assert heard.newest_first()[0] == said(6, term=2)


def test_a_new_leader_fences_the_old_one_even_if_it_only_repeats_what_was_said() -> None:
    heard = HeardRounds()
    heard.hear(ANN, said(5, Phase.Commit, term=1))
    again = heard.hear(BEN, said(5, Phase.Commit, term=2))
    assert again == (False, None, ""), "said again, and no error"
    assert heard.hear(ANN, said(6, term=1)).refusal is Refusal.OLD_TERM


def test_a_prepare_of_an_old_attempt_or_assignment_begins_nothing() -> None:
    heard = HeardRounds()
    heard.hear(ANN, replace(said(5), attempt=2, assignment_version=8))
    for old in (replace(said(5), assignment_version=8), replace(said(6), assignment_version=7)):
        assert heard.hear(ANN, old).refusal is Refusal.OTHER_ROUND


def test_a_thousand_rounds_leave_the_newest() -> None:
    heard = HeardRounds()
    for epoch in range(1_000):
        heard.hear(ANN, said(epoch))
        heard.answer(BarrierAck(epoch, True))
    assert len(heard.newest_first()) == len(heard.answers()) == ROUNDS_MAX
    assert not heard.hear(ANN, said(3)).news
    assert heard.is_over(RoundId(3))


def test_an_answer_stays_but_may_become_a_refusal() -> None:
    heard = HeardRounds()
    first = BarrierAck(5, True, local_watermark_ms=7)
    assert heard.answer(first) == first
    assert heard.answer(BarrierAck(5, True, local_watermark_ms=9)) == first
    refused = BarrierAck(5, False, "the upload failed")
    assert heard.answer(refused) == refused
    assert heard.answer(first) == heard.answer_to(RoundId(5)) == refused
    assert heard.answer_to(RoundId(5, 2)) is None, "that is another round"


# participants


@pytest.mark.parametrize("known", ["committed", "pending", "in flight"])
def test_a_prepare_begins_once_and_only_if_nothing_newer_has(known: str) -> None:
    for epoch, begins in ((4, False), (5, False), (6, True)):
        progress = CheckpointProgress()
        assert progress.begins(said(5))
        if known != "pending":
            assert progress.captured(50) == said(5)
        if known == "committed":
            progress.decided(5, committed=True)
        assert progress.begins(said(epoch)) is begins


def test_a_barrier_of_an_older_round_completes_nothing() -> None:
    progress = CheckpointProgress()
    progress.begins(said(5))
    progress.begins(said(6))
    assert progress.captured(50) is None
    assert progress.captured(60) == said(6)
    assert progress.captured(60) is None


def test_an_aborted_round_is_not_captured_any_more() -> None:
    progress = CheckpointProgress()
    progress.begins(said(5))
    progress.decided(5, committed=False)
    assert progress.captured(50) is None
    assert not progress.begins(said(5, Phase.Aligned))


def test_streams_go_on_when_all_are_aligned_or_a_newer_round_has_begun() -> None:
    assert said(5, Phase.Aligned).releases(5)
    assert said(6).releases(5)
    assert not said(5).releases(5)
    assert not said(4, Phase.Commit).releases(5)

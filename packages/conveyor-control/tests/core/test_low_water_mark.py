"""The compact summary of pruned decisions gives a correct result or none."""

from __future__ import annotations

import pytest

from conveyor_control.core.low_water_mark import RUNS_MAX, CommittedRun, LowWaterMark
from conveyor_control.errors import UnreadableObject


def test_years_of_committed_epochs_are_one_run() -> None:
    mark = LowWaterMark()
    for before in range(1_000, 10_001, 1_000):
        commits = [(epoch, 1) for epoch in range(before - 1_000, before)]
        mark = mark.close(before, commits[:500]).resolve(commits)
    assert mark.committed == (CommittedRun(0, 9_999, 1),)
    assert mark.closed == mark.resolved == 10_000
    assert LowWaterMark.decode(mark.encode("w"), "mark") == mark


def test_what_is_in_no_run_was_not_committed() -> None:
    mark = LowWaterMark().close(10, [(2, 1), (3, 1), (4, 2), (8, 1)]).resolve([])
    answers = [mark.committed_attempt(epoch) for epoch in range(10)]
    assert answers == [None, None, 1, 1, 2, None, None, None, 1, None]


def test_a_final_answer_stays() -> None:
    """A later decision for a pruned epoch does not change its outcome."""
    mark = LowWaterMark().close(5, [(3, 1)]).resolve([])
    assert mark.close(9, [(2, 1), (7, 1)]).committed_attempt(2) is None


def test_the_oldest_runs_are_forgotten_and_said_to_be() -> None:
    epochs = range(0, 2 * (RUNS_MAX + 5), 2)
    mark = LowWaterMark().close(epochs[-1] + 1, [(epoch, 1) for epoch in epochs])
    assert len(mark.committed) == RUNS_MAX
    assert mark.known_from == epochs[4] + 1


@pytest.mark.parametrize(
    "body", [b"", b"[]", b"{}", b'{"closed":1,"resolved":1,"known_from":0,"committed":[[1,2]]}']
)
def test_a_foreign_object_is_no_mark(body: bytes) -> None:
    with pytest.raises(UnreadableObject, match="mark"):
        LowWaterMark.decode(body, "mark")

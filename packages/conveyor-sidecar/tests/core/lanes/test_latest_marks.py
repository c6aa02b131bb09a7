"""The latest commit mark of a partition has the latest cuts."""

from conveyor_sdk.carrier import Origin
from conveyor_sdk.carrier.progress import CommitMark, MarkedCuts
from conveyor_sidecar.core.lanes.latest_marks import LatestMarks

ORIGIN = Origin("p", "src", "0")


def test_a_new_reader_adds_cuts_before_it_has_committed_a_position():
    marks = LatestMarks()
    old = CommitMark(ORIGIN, 10, cuts=MarkedCuts(10, ((10, 20),)))
    new = CommitMark(ORIGIN, 0, cuts=MarkedCuts(10, ((10, 20), (20, 30))))
    assert marks.update(old) == old
    assert marks.update(new) == old._replace(cuts=new.cuts)
    assert marks.update(old) is None
    sought = CommitMark(ORIGIN._replace(term=3))
    assert marks.update(sought) == sought

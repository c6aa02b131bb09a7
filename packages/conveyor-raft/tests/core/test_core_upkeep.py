"""Manual compaction, and changing options while the core is running."""

from dataclasses import replace

import pytest

from conveyor_raft.core.messages import AppendAck
from conveyor_raft.core.options import CoreOptions

LEASES = {"lease_reads": True, "pre_vote": True, "check_quorum": True}


@pytest.mark.parametrize(("proved", "keep", "forgotten"), [(20, 5, 15), (9, 5, 9), (20, 0, 20)])
def test_a_wish_to_compact_spares_who_is_slow_and_alive(harness, proved, keep, forgotten):
    """Manual compaction shortens the log but keeps the entries that a live follower needs."""
    one = harness(3, snapshot_trailing_entries=20)
    one.lead()
    one.flush()
    for number in range(18):
        one.core.propose([b"%d" % number], wall_ms=0, token=number)
        one.take()
    one.flush()
    for peer, index in ((2, 20), (3, proved)):
        one.hear(peer, 2, AppendAck(one.core.progress[peer].session, index))
    while one.core.applied_index < 20:
        one.core.on_applied(max(out.apply[1] for out in one.outputs if out.apply is not None))
        one.take()
    one.core.on_snapshot_created(one.core.describe_snapshot(20))
    one.take()
    one.core.compact(keep)
    assert one.take().compact_through == forgotten
    one.core.compact(keep)
    assert one.take().compact_through is None


def test_without_a_snapshot_nothing_is_forgotten(harness):
    """Only entries covered by a durable snapshot can be compacted."""
    one = harness(3)
    one.core.compact(0)
    assert one.take().compact_through is None


@pytest.mark.parametrize("name", ["election_timeout_min_ms", "election_timeout_max_ms"])
def test_what_leases_are_counted_by_stays_while_they_may_be_held(harness, name):
    """Election timeouts cannot change with lease reads on, because leases depend on them."""
    one = harness(**LEASES)
    before = CoreOptions(**LEASES)
    with pytest.raises(ValueError, match=f"{name} cannot change"):
        one.core.reconfigure(replace(before, **{name: getattr(before, name) + 10}))
    one.core.reconfigure(replace(before, heartbeat_interval_ms=20))
    plain = harness()
    now = CoreOptions(pre_vote=False, check_quorum=False)
    plain.core.reconfigure(replace(now, **{name: getattr(now, name) + 10}))


@pytest.mark.parametrize(
    "change", [{"pre_vote": False}, {"check_quorum": False}, {"lease_drift_ppm": 1}]
)
def test_what_the_others_rely_on_does_not_change(harness, change):
    """Options that other nodes rely on can change only with a restart."""
    plain = {"pre_vote": True, "check_quorum": True}
    one = harness(**plain)
    with pytest.raises(ValueError, match="cannot change while the node is running"):
        one.core.reconfigure(CoreOptions(**{**plain, **change}))

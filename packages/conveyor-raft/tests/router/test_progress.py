"""Offsets, watermarks and checkpoints that services commit themselves only increase."""

from __future__ import annotations

import pytest

from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import (
    Moment,
    RefusalCode,
    RouterCommand,
    RouterState,
    apply_command,
    progress,
)

C = RouterCommand


class Log:
    def __init__(self) -> None:
        self.state = RouterState()
        self.index = 0

    def apply(self, command):
        self.index += 1
        return apply_command(self.state, command, Moment(self.index, self.index * 1_000))


@pytest.mark.parametrize(
    ("command", "field", "table"),
    [
        (C.CommitSourceOffset, "offset", "source_offsets"),
        (C.AdvanceWatermark, "watermark_ms", "watermarks"),
    ],
)
def test_offsets_and_watermarks_are_monotone(command, field, table):
    """An older or equal value is reported as outdated, and partitions are independent."""
    log = Log()
    for value, changed in ((5, True), (9, True), (9, False), (7, False)):
        outcome = log.apply(command(source_id="s", partition="0", **{field: value}))
        assert outcome.changed is changed
        assert [one.code for one in outcome.refused] == [RefusalCode.OUTDATED] * (not changed)
    log.apply(command(source_id="s", partition="1", **{field: 1}))
    assert getattr(log.state.checkpoints, table) == {("s", "0"): 9, ("s", "1"): 1}


def test_the_newest_checkpoint_of_a_service_is_kept_until_it_is_forgotten():
    """An older checkpoint number neither replaces nor deletes a newer checkpoint."""
    log = Log()
    log.apply(C.SaveServiceCheckpoint(service_id="s", checkpoint=2, data=b"two"))
    log.apply(C.SaveServiceCheckpoint(service_id="s", checkpoint=1, data=b"one"))
    log.apply(C.SaveServiceCheckpoint(service_id="s", checkpoint=1, data=None))
    kept = log.state.checkpoints.service_checkpoints["s"]
    assert (kept.value, kept.data, kept.saved_ms) == (2, b"two", 1_000)
    log.apply(C.SaveServiceCheckpoint(service_id="s", checkpoint=2, data=None))
    log.apply(C.SaveServiceCheckpoint(service_id="s", checkpoint=2, data=None))
    assert log.state.checkpoints.service_checkpoints == {}


def test_group_offsets_are_among_the_checkpoints():
    """`CommitGroupOffset` appears in the checkpoints, by group and partition."""
    log = Log()
    log.apply(
        C.JoinGroup(group_id="g", member_id="m", service_name="s", partition_names=("topic/0",))
    )
    log.apply(
        C.AssignPartitions(
            group_id="g", generation=1, assignments=({"member_id": "m", "partitions": (0,)},)
        )
    )
    log.apply(C.CommitGroupOffset(group_id="g", member_id="m", generation=1, partition=0, offset=4))
    assert log.state.checkpoints.group_offsets == {("g", 0): 4}


def test_checkpoints_are_in_the_snapshot_and_in_no_sidecars_table():
    """Checkpoints advance the revision, but neither the table revision nor the history."""
    log = Log()
    log.apply(C.CommitSourceOffset(source_id="s", partition="0", offset=5))
    log.apply(C.SaveServiceCheckpoint(service_id="s", checkpoint=2, data=b"\xff\x00"))
    assert (log.state.revision, log.state.table_revision) == (2, 0)
    assert log.state.changes_since(0) == []
    again = RouterState.from_bytes(log.state.to_bytes())
    assert again.checkpoint_records == log.state.checkpoint_records
    assert again.to_bytes() == log.state.to_bytes()


def test_their_number_is_bounded(monkeypatch):
    """At the limit, new checkpoints are rejected and existing ones can still advance."""
    monkeypatch.setattr(progress, "CHECKPOINTS_MAX", 1)
    log = Log()
    log.apply(C.CommitSourceOffset(source_id="s", partition="0", offset=5))
    with pytest.raises(CommandRejected, match="1 checkpoints are kept"):
        log.apply(C.CommitSourceOffset(source_id="s", partition="1", offset=5))
    assert log.apply(C.CommitSourceOffset(source_id="s", partition="0", offset=6)).changed


def test_who_is_heard_of_has_its_lease_renewed_by_the_time_of_the_log():
    """A heartbeat renews a registered lease in log time without advancing the revision."""
    log = Log()
    log.apply(C.RegisterSidecar(sidecar_id="pod", endpoint="a:1"))
    log.apply(C.RegisterService(service_id="s", service_type="Sink", endpoint="a:2"))
    revision = log.state.revision
    assert not log.apply(C.RenewLease(service_id="s")).changed
    assert not log.apply(C.UpdateSidecarHeartbeat(sidecar_id="pod")).changed
    assert log.state.revision == revision
    assert log.state.services["s"].last_heartbeat_ms == 3_000
    assert log.state.sidecars["pod"].last_heartbeat_ms == 4_000
    for command in (C.RenewLease(service_id="x"), C.UpdateSidecarHeartbeat(sidecar_id="x")):
        with pytest.raises(CommandRejected, match="is registered"):
            log.apply(command)

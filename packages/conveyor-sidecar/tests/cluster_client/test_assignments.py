"""`Assignments` takes the right action for tables and heartbeats in any order."""

from __future__ import annotations

from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2
from conveyor_sidecar.cluster_client import (
    Assignments,
    Register,
    RestartProcess,
    Rewatch,
    SwapTable,
)


def update(revision: int, *, boot: str = "b1", registered: bool = True, table: bool = True):
    message = wire.TableUpdate(revision=revision, registered=registered)
    if table:
        message.table.CopyFrom(
            table_pb2.SidecarTable(revision=revision, sidecar_id="me", boot_id=boot)
        )
    return message


def test_a_newer_table_is_taken_and_an_older_one_is_not() -> None:
    """The applied revision never decreases, whichever router sends a table."""
    known = Assignments("me", "b1")
    (action,) = known.on_update(update(5))
    assert isinstance(action, SwapTable)
    assert known.on_update(update(4)) == []
    assert known.revision_applied == 5
    assert known.on_update(update(9, table=False)) == []
    assert known.revision_applied == 9


def test_a_table_for_an_earlier_boot_is_not_ours() -> None:
    """A table for the previous boot, which may arrive after a restart, is ignored."""
    known = Assignments("me", "b2")
    assert known.on_update(update(5, boot="b1")) == []
    assert not known.has_table
    assert known.revision_applied == 0


def test_unknown_to_the_routers_means_register_unless_the_news_is_old() -> None:
    """A lagging router that has not seen the registration does not trigger another one."""
    known = Assignments("me", "b1")
    known.on_registered(7)
    assert known.on_update(update(6, registered=False, table=False)) == []
    (action,) = known.on_update(update(8, registered=False, table=False))
    assert isinstance(action, Register)


def test_commands_of_heartbeats() -> None:
    """A heartbeat response can request a new registration or a new watch from scratch."""
    known = Assignments("me", "b1")
    response = wire.SidecarHeartbeatResponse(revision=0)
    response.commands.add().re_register.reason = "new leader"
    response.commands.add().resync.reason = "ahead"
    response.commands.add().drain.reason = "operator"
    assert known.on_heartbeat(response, 1) == [
        Register("new leader"),
        Rewatch("ahead", forget=True),
    ]


def test_routers_that_stay_behind_the_table_in_force_were_set_back() -> None:
    """Routers that are briefly behind cause a new watch; if they stay behind, a restart."""
    known = Assignments("me", "b1")
    equal, behind = (wire.SidecarHeartbeatResponse(revision=0) for _ in range(2))
    behind.commands.add().resync.reason = "ahead"
    watch = [Rewatch("ahead", forget=True)]
    assert [known.on_heartbeat(behind, now_s) for now_s in (1, 15)] == [watch, watch]
    assert known.on_heartbeat(equal, 16) == []
    assert [known.on_heartbeat(behind, now_s) for now_s in (17, 31)] == [watch, watch]
    assert known.on_heartbeat(behind, 32) == [RestartProcess("ahead")]


def test_routers_of_another_cluster_are_not_followed() -> None:
    """A new cluster ID, as after a restore from backup, makes the sidecar restart."""
    known = Assignments("me", "b1")
    known.on_registered(7, "one")
    known.on_registered(9, "two")
    assert known.on_heartbeat(wire.SidecarHeartbeatResponse(revision=9), 1) == []
    assert known.on_heartbeat(wire.SidecarHeartbeatResponse(cluster_id="one"), 2) == []
    (action,) = known.on_heartbeat(wire.SidecarHeartbeatResponse(cluster_id="two"), 3)
    assert action == RestartProcess("the cluster ID is now two, not one")


def test_a_lagging_router_is_left_after_three_heartbeats() -> None:
    """The sidecar switches routers after three heartbeats in a row are ahead of its stream."""
    known = Assignments("me", "b1")
    known.on_update(update(5))
    ahead = wire.SidecarHeartbeatResponse(revision=9)
    assert known.on_heartbeat(ahead, 1) == []
    assert known.on_heartbeat(ahead, 1) == []
    (action,) = known.on_heartbeat(ahead, 1)
    assert isinstance(action, Rewatch)
    assert not action.forget
    known.on_update(update(9, table=False))
    assert known.on_heartbeat(ahead, 1) == []


def test_a_router_that_follows_a_busy_leader_does_not_lag() -> None:
    """A router is not lagging if it reaches the leader's previous revision by the next
    heartbeat.
    """
    known = Assignments("me", "b1")
    for revision in range(10, 100, 10):
        answer = wire.SidecarHeartbeatResponse(revision=revision)
        assert known.on_heartbeat(answer, revision) == []
        known.on_update(update(revision + 5, table=False))
    for _ in range(2):
        assert known.on_heartbeat(wire.SidecarHeartbeatResponse(revision=200), 200) == []
    (action,) = known.on_heartbeat(wire.SidecarHeartbeatResponse(revision=300), 201)
    assert isinstance(action, Rewatch)

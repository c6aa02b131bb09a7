"""Leadership, participation and the cluster's watermark in `ClusterController`."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_control.barrier.messages import (
    BarrierAck,
    BarrierAnnouncement,
    Phase,
    Reached,
    TimedOut,
)
from conveyor_control.controller import ClusterController
from conveyor_control.errors import Fenced
from conveyor_control.kv.base import InMemoryKv
from conveyor_control.kv.raft_kv import RaftKv
from conveyor_control.leadership.leader_lease import LeaderLease, LeaderLeaseStore
from conveyor_control.leadership.lease_manager import LeaderLeaseConfig, LeaderLeaseManager
from conveyor_control.members import NodeId, NodeInfo, NodeState
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.manual_clock import ManualClock
from conveyor_control.watch import Watch

pytestmark = pytest.mark.asyncio


def node(me: int, *others: int | NodeInfo, **arguments: object) -> ClusterController:
    infos = [each if isinstance(each, NodeInfo) else NodeInfo(NodeId(each)) for each in others]
    return ClusterController(NodeId(me), InMemoryKv(NodeId(me)), None, Watch(infos), **arguments)  # type: ignore[arg-type]


def said(
    epoch: int, phase: Phase = Phase.Prepare, watermark: int | None = None
) -> BarrierAnnouncement:
    return BarrierAnnouncement(epoch, 42, phase, min_watermark_ms=watermark)


# leadership


async def test_without_a_lease_the_lowest_active_id_leads() -> None:
    assert node(1, 5, 7).is_leader()
    follower = node(7, 3, 5)
    assert not follower.is_leader()
    assert follower.current_leader() == 3
    assert node(7).is_leader()
    assert node(7, NodeInfo(NodeId(3), state=NodeState.SUSPECTED)).is_leader()


async def test_a_node_that_has_not_started_neither_leads_nor_counts() -> None:
    starting = node(1, 5)
    starting.set_active(False)
    assert not starting.is_leader()
    assert starting.current_leader() == 5
    assert starting.live_instances() == starting.assignable_instances() == [5]


async def test_with_a_lease_only_its_holder_leads_and_only_as_long_as_it_lasts() -> None:
    clock = ManualClock()
    controller = node(1, 5, clock=clock)
    lease: Watch[LeaderLease | None] = Watch(None)
    controller.set_leader_lease_watch(lease)
    now = clock.wall_ms()
    for value, leads in (
        (None, False),
        (LeaderLease(1, 1, NodeId(5), now + 1_000), False),
        (LeaderLease(2, 2, NodeId(1), now + 1_000), True),
        (LeaderLease(3, 2, NodeId(1), now), False),
    ):
        lease.publish(value)
        assert controller.is_leader() is leads
        assert controller.is_gossip_leader()


class Cluster:
    """Nodes with real leases in one store."""

    def __init__(self, *nodes: int) -> None:
        self.store = MemoryStore()
        self.shutdown = asyncio.Event()
        self.nodes: dict[int, ClusterController] = {}
        self.members = {number: Watch[list[NodeInfo]]([]) for number in nodes}
        self.tasks: list[asyncio.Task[None]] = []
        for number in nodes:
            self.start(number)

    def start(self, number: int) -> ClusterController:
        me = NodeId(number)
        members = self.members.setdefault(number, Watch([]))
        controller = ClusterController(me, RaftKv(self.store, me), None, members)
        leases = LeaderLeaseStore(self.store, 400)
        manager = LeaderLeaseManager(leases, me, LeaderLeaseConfig(0.4, 0.05))
        controller.set_leader_lease(manager, leases)
        self.tasks.append(manager.spawn(self.shutdown, controller.is_candidate))
        self.nodes[number] = controller
        self.tell()
        return controller

    def tell(self) -> None:
        for number, watch in self.members.items():
            states = {True: NodeState.DRAINING, False: NodeState.ACTIVE}
            watch.publish(
                [
                    NodeInfo(NodeId(other), state=states[controller.is_draining()])
                    for other, controller in self.nodes.items()
                    if other != number
                ]
            )

    async def leader(self, *, without: int = 0) -> int:
        async with asyncio.timeout(5):
            while True:
                views = {controller.current_leader() for controller in self.nodes.values()}
                leading = [number for number, each in self.nodes.items() if each.is_leader()]
                if len(views) == 1 and views == set(leading) and without not in leading:
                    return leading[0]
                assert len(leading) <= 1
                await asyncio.sleep(0.005)

    async def stop(self) -> None:
        self.shutdown.set()
        await asyncio.gather(*self.tasks)
        await asyncio.gather(*(controller.close() for controller in self.nodes.values()))


async def test_all_agree_on_one_leader_and_a_lower_id_that_joins_takes_nothing_over() -> None:
    cluster = Cluster(5, 6, 7)
    leader = await cluster.leader()
    cluster.start(1)
    await asyncio.sleep(0.2)  # Several renewals pass, each a chance to take over.
    assert await cluster.leader() == leader
    assert cluster.nodes[1].is_gossip_leader()
    await cluster.stop()


async def test_a_leader_that_leaves_hands_over_first_and_stays_in_the_round() -> None:
    cluster = Cluster(1, 2, 3)
    old = await cluster.leader()
    for controller in cluster.nodes.values():
        await controller.start_barrier_server("127.0.0.1:0")
    await cluster.nodes[old].hand_over()
    assert not cluster.nodes[old].is_leader()
    cluster.tell()
    new = cluster.nodes[await cluster.leader(without=old)]
    assert old not in new.assignable_instances()
    assert old in new.participants()
    lease = new._lease.value if new._lease else None
    assert lease is not None

    async def follow(controller: ClusterController) -> None:
        prepare = await controller.wait_for_barrier(lambda said: said.epoch == 5, 5)
        assert prepare is not None
        await controller.ack_barrier(BarrierAck.to(prepare))

    following = [follow(each) for each in cluster.nodes.values() if each is not new]
    prepare = BarrierAnnouncement(5, 1, Phase.Prepare, term=lease.token)
    await new.announce_barrier(prepare)
    outcome, *_ = await asyncio.gather(new.wait_for_quorum(5, new.participants(), 5), *following)
    assert outcome == Reached(tuple(new.participants()), None, tuple(new.participants()))
    with pytest.raises(Fenced):
        await cluster.nodes[old].announce_barrier(BarrierAnnouncement(6, 1, Phase.Prepare))
    await cluster.stop()


# participants


async def test_who_leaves_is_given_no_work_and_still_takes_part() -> None:
    leaving = NodeInfo(NodeId(5), state=NodeState.DRAINING)
    controller = node(7, 3, 3, 0, leaving, NodeInfo(NodeId(4), state=NodeState.SUSPECTED))
    assert controller.assignable_instances() == [3, 7]
    assert controller.participants() == [3, 5]
    owners = [NodeId(number) for number in (3, 4, 7)]
    assert controller.participants(owners) == [3, 4], "5 may go: others have its work"
    assert controller.participants([*owners, NodeId(5)]) == [3, 4, 5]
    outcome = await controller.wait_for_quorum(1, controller.participants(owners), 60)
    assert outcome == TimedOut((), (3, 4)), "4 is dead, and nobody waits a minute for it"
    controller.begin_drain()
    controller.begin_drain()
    assert controller.is_draining()
    assert controller.assignable_instances() == [3]
    assert controller.live_instances() == [3, 7]


async def test_where_nodes_are() -> None:
    controller = node(1, 3, NodeInfo(NodeId(2), failure_domain="eu/b/rack 7"))
    controller.set_self_locality(("eu", "a"))
    expected = [(1, ("eu", "a")), (2, ("eu", "b", "rack 7")), (3, ())]
    assert controller.assignable_with_locality() == expected


async def test_who_did_not_answer_is_remembered_for_a_minute() -> None:
    clock = ManualClock()
    controller = node(1, 2, 3, clock=clock)
    await controller.wait_for_quorum(1, [NodeId(2), NodeId(3)], 0)
    assert controller.is_recently_unresponsive(NodeId(2))
    controller.note_responsive([NodeId(2)])
    assert not controller.is_recently_unresponsive(NodeId(2))
    clock.advance(60)
    assert not controller.is_recently_unresponsive(NodeId(3))


async def test_versions_are_told_by_slots() -> None:
    store = MemoryStore()
    one, two = (ClusterController(NodeId(n), RaftKv(store, NodeId(n))) for n in (1, 2))
    assert await one.read_snapshot_version() is None
    await one.announce_snapshot_version(7)
    await two.announce_snapshot_version(9)
    await two.announce_drained_version(9)
    await one.kv().write("control:drained-version", "soon")
    assert await one.read_snapshot_version() == 9
    assert await one.read_drained_versions() == [(2, 9)]


# ---------------------------------------------------------------------- barriers and event time


async def test_a_node_alone_sees_its_own_phases_in_order() -> None:
    controller = node(1)
    for phase in (Phase.Prepare, Phase.Aligned, Phase.Commit):
        await controller.announce_barrier(said(5, phase))
        assert await controller.observe_barrier() == said(5, phase)
        if phase is Phase.Prepare:
            assert await controller.wait_for_quorum(5, controller.participants(), 1) == Reached(())
    assert await controller.max_announced_epoch() == (5, 42)


async def test_what_is_waited_for_is_found_behind_newer_rounds_and_without_a_call() -> None:
    store = MemoryStore()
    members = [NodeInfo(NodeId(1))]
    leader = ClusterController(NodeId(1), RaftKv(store, NodeId(1)))
    follower = ClusterController(NodeId(2), RaftKv(store, NodeId(2)), None, Watch(members))
    commit = said(5, Phase.Commit)
    waiting = asyncio.ensure_future(follower.wait_for_barrier(lambda said: said == commit, 5))
    await asyncio.sleep(0)
    await leader.announce_barrier(commit)
    await leader.announce_barrier(said(6))
    assert await waiting == commit
    assert await follower.wait_for_barrier(lambda said: said.epoch == 6, 0) == said(6)
    assert await follower.wait_for_barrier(lambda said: said.epoch == 7, 0.01) is None


async def test_an_announcement_whose_call_is_lost_is_found_in_the_slot() -> None:
    store = MemoryStore()
    leader = ClusterController(NodeId(1), RaftKv(store, NodeId(1)))  # This leader makes no calls.
    members = Watch([NodeInfo(NodeId(1))])
    follower = ClusterController(NodeId(2), RaftKv(store, NodeId(2)), None, members)
    await follower.start_barrier_server("127.0.0.1:0")
    waiting = asyncio.ensure_future(follower.wait_for_barrier(lambda said: said.epoch == 5, 60))
    await asyncio.sleep(0)
    await leader.announce_barrier(said(5))
    async with asyncio.timeout(30):
        assert await waiting == said(5)
    await follower.close()


async def test_the_watermark_never_falls() -> None:
    controller = node(1)
    assert controller.cluster_min_watermark() is None
    for published, reached in ((100, 100), (250, 250), (42, 250)):
        controller.publish_cluster_min_watermark(published)
        assert controller.cluster_min_watermark() == reached
    for epoch, watermark, reached in ((1, 200, 250), (2, None, 250), (3, 300, 300)):
        await controller.announce_barrier(said(epoch, Phase.Commit, watermark))
        assert controller.cluster_min_watermark() == reached


async def test_the_watermark_is_the_least_of_all_whose_sources_are_not_idle() -> None:
    controller = node(1, 2, 3, 4)
    reached = Reached((NodeId(2), NodeId(3), NodeId(4)), 70)
    assert controller.min_watermark_after(reached, 90) == 70
    assert node(1).min_watermark_after(Reached(()), None, idle=True) is None


async def test_a_node_that_joins_holds_the_watermark_until_it_has_told_its_own() -> None:
    controller = node(1, 2)
    assert controller.min_watermark_after(Reached((NodeId(2),), 100), 100) == 100
    joining = NodeInfo(NodeId(3), state=NodeState.JOINING)
    controller.members_watch().publish([NodeInfo(NodeId(2)), joining])
    assert controller.min_watermark_after(Reached((NodeId(2),), 200), 200) == 100
    both = (NodeId(2), NodeId(3))
    assert controller.min_watermark_after(Reached(both, 200, (NodeId(3),)), 200) == 100
    assert controller.min_watermark_after(Reached(both, 150), 200) == 150

"""Regression tests for bugs of similar systems. Each test links to the report."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

import pytest

from conveyor_control import (
    AssignmentSnapshot,
    CatalogManifestEntry,
    CatalogManifestError,
    CatalogManifestStore,
    CheckpointDecisionStore,
    Decision,
    DecisionError,
    Fenced,
    FencedRegister,
    GossipConfig,
    GossipNode,
    LeaderLeaseConfig,
    LeaderLeaseManager,
    LeaderLeaseStore,
    MemoryStore,
    NodeId,
    NodeInfo,
    NodeState,
    StoreError,
    Verdict,
)
from conveyor_control.barrier.epochs import EpochAllocator
from conveyor_control.core.rotation import Rotation, RotationLimits
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.manual_clock import ManualClock
from conveyor_control.testing.simulated_network import SimulatedNetwork
from conveyor_control.testing.simulated_time import LoopClock, run_simulated

LEASE = LeaderLeaseConfig()
HOUR = 3_600


def simulated(test: Callable[[], Awaitable[None]]) -> Callable[[], None]:
    """Run a test in simulated time."""

    async def run(_: random.Random) -> None:
        await test()

    def play() -> None:
        run_simulated(run, 1)

    play.__name__, play.__doc__ = test.__name__, test.__doc__
    return play


@pytest.mark.asyncio
async def test_a_writer_that_slept_while_others_cleaned_up_overwrites_nothing() -> None:
    """A stalled writer cannot reuse a number that was pruned in the meantime.

    See https://github.com/slatedb/slatedb/issues/352 and
    https://github.com/delta-io/delta/issues/1410.
    """
    clock, store = ManualClock(), FaultyStore(MemoryStore())
    slow, quick = (CatalogManifestStore(store, clock=clock, whole_every=5) for _ in range(2))
    await quick.put(CatalogManifestEntry("table", "first"))
    await slow.load()
    written: list[str] = []

    async def sleep_before_writing(call: str, key: str) -> None:
        if call != "create" or written:
            return
        written.append(key)
        for turn in range(40):
            await quick.put(CatalogManifestEntry("table", f"{turn}"))
            clock.advance(HOUR)
            await quick.prune()
        assert await store.inner.read(key) is None, "nobody has cleaned up"

    store.before = sleep_before_writing
    with pytest.raises(CatalogManifestError, match="newer objects exist"):
        await slow.put(CatalogManifestEntry("table", "of yesterday"))
    manifest = await CatalogManifestStore(store, clock=clock).load()
    assert manifest is not None
    assert [entry.ddl for entry in manifest.entries] == ["39"]


@pytest.mark.asyncio
async def test_a_fence_holds_after_the_object_that_set_it_was_cleaned_up() -> None:
    """A fence still holds after the object that set it is pruned.

    See https://github.com/slatedb/slatedb/issues/1622, where flushed writes were lost.
    """
    clock, store = ManualClock(), MemoryStore()
    old, new = (FencedRegister(store, "register", clock=clock) for _ in range(2))
    await old.write(1, b"old")
    await new.fence(2)
    for turn in range(30):
        clock.advance(HOUR)
        await new.write(2, b"%d" % turn)
        await new.prune()
    with pytest.raises(Fenced):
        await old.write(1, b"late")
    found = await new.read()
    assert found is not None
    assert found.value == b"29"


@pytest.mark.asyncio
async def test_a_write_that_timed_out_is_not_taken_for_that_of_another() -> None:
    """A retried write recognizes its own object.

    See https://github.com/slatedb/slatedb/issues/766.
    """
    store = FaultyStore(MemoryStore())
    register = FencedRegister(store, "register")
    for turn in range(1, 6):
        store.answers_lost = turn % 3
        assert await register.write(1, b"%d" % turn) == turn


class Leaders:
    """Candidates for leadership, each with its own faults."""

    def __init__(self, count: int) -> None:
        shared = MemoryStore()
        self.stores = [FaultyStore(shared) for _ in range(count)]
        self.managers = []
        for number, store in enumerate(self.stores, 1):
            clock = LoopClock()
            leases = LeaderLeaseStore(store, round(LEASE.ttl * 1000), clock=clock)
            self.managers.append(LeaderLeaseManager(leases, NodeId(number), LEASE, clock=clock))
        self.tasks = [manager.spawn(asyncio.Event()) for manager in self.managers]

    def fail(self, *, fails: bool) -> None:
        for store in self.stores:
            store.reads_fail = store.writes_fail = store.lists_fail = fails

    async def live(self, seconds: float) -> list[int]:
        """Run for a while, check that there is at most one leader, and return its token in a
        list.
        """
        tokens: list[int] = []
        for _ in range(round(seconds * 20)):
            await asyncio.sleep(0.05)
            tokens = [token for manager in self.managers if (token := manager.token())]
            assert len(tokens) <= 1
        return tokens


@simulated
async def test_after_the_store_was_away_one_leads_and_nobody_by_an_old_lease() -> None:
    """After a store outage there is one leader, and no expired lease is used.

    See https://github.com/apache/curator/issues/1211 and
    https://github.com/microsoft/etcd3/issues/158, where there were two leaders or the old one kept
    an expired lease.
    """
    leaders = Leaders(3)
    (token,) = await leaders.live(5)
    for away in (6, 30, 300):
        leaders.fail(fails=True)
        assert not await leaders.live(away)
        leaders.fail(fails=False)
        before, (token,) = token, await leaders.live(15)
        assert token >= before


@simulated
async def test_a_store_that_is_away_for_moments_costs_no_leader() -> None:
    """Brief store outages do not change the leader.

    See https://github.com/hashicorp/consul/pull/912 and
    https://github.com/apache/curator/issues/1024, where one failed renewal or any reconnection
    ended a leadership.
    """
    leaders = Leaders(3)
    await leaders.live(5)
    for turn in range(60):
        leaders.fail(fails=True)
        await leaders.live(0.3 + turn % 5 * 0.3)
        leaders.fail(fails=False)
        assert await leaders.live(2.5) == [1]


def test_a_hand_over_to_a_node_that_dies_is_given_up_and_another_one_follows() -> None:
    """A handover to a node that dies is cancelled.

    See https://github.com/cruise-control-for-kafka/cruise-control/issues/664, where it hung.
    """
    limits = RotationLimits(gone_seconds=15, quiet_seconds=0, retry_seconds=1)
    rotation = Rotation(12, limits)
    one, two, heir = (NodeInfo(NodeId(number)) for number in (1, 2, 3))
    owners = {vnode: NodeId(1 + vnode % 2) for vnode in range(12)}
    assignment = AssignmentSnapshot.empty().next(owners, token=1)
    members = [one, two, heir]
    now, seen = 0.0, []
    for _ in range(60):
        step = rotation.look(now, assignment, [one.node_id, two.node_id], members, 1)
        if step.write is not None:
            assignment = step.write
            seen.append(assignment.draining)
        if assignment.draining:
            members = [one, two, heir._replace(state=NodeState.SUSPECTED)]
        now += 1
    assert seen[:2] == [True, False], "it was begun, and given up"
    assert assignment.owners == owners
    assert not assignment.draining


@pytest.mark.asyncio
async def test_no_older_checkpoint_is_restored_because_a_newer_one_cannot_be_read() -> None:
    """A new leader either reads all decisions or fails; it never restores an older epoch.

    See https://github.com/apache/flink/pull/16652.
    """
    store = FaultyStore(MemoryStore())
    decisions = CheckpointDecisionStore(store, timeout=0)
    leader = EpochAllocator(store, decisions)
    await leader.take_over(1)
    for _ in range(5):
        epoch = await leader.allocate()
        leader.decided(await decisions.decide(Decision(epoch, Verdict.Commit)))
    successor = EpochAllocator(store, CheckpointDecisionStore(store, timeout=0))
    failing = {"read": 0}

    async def fail_now_and_then(call: str, key: str) -> None:
        failing["read"] += "epochs/" in key
        store.reads_fail = store.writes_fail = failing["read"] % 7 == 3

    store.before = fail_now_and_then
    for _ in range(20):
        try:
            restored = await successor.take_over(2)
        except (DecisionError, StoreError):
            continue
        assert restored == 5
    store.before, store.reads_fail, store.writes_fail = None, False, False
    assert await successor.take_over(2) == 5


@simulated
async def test_a_node_that_restarts_elsewhere_leaves_nothing_of_its_earlier_life() -> None:
    """A node that restarts at a new address leaves no stale state.

    See https://github.com/quickwit-oss/chitchat/issues/161 and issue 94, where it stayed forever.
    """
    network = SimulatedNetwork(random.Random(1))

    async def start(number: int, address: str) -> GossipNode:
        config = GossipConfig(listen=address, advertise=address, seeds=("a:1",))
        node = GossipNode(
            NodeInfo(NodeId(number), address=address),
            config,
            network=network,
            clock=LoopClock(),
            chance=random.Random(number),
        )
        await node.start()
        return node

    others = [await start(number, f"{name}:1") for number, name in ((1, "a"), (2, "b"))]
    for life in range(5):
        restarted = await start(3, f"c{life}:1")
        restarted.write(f"only in life {life}", "value")
        await asyncio.sleep(20)
        for other in others:
            known = {member.node_id: member for member in other.members.value}
            assert known[NodeId(3)].address == f"c{life}:1"
            assert known[NodeId(3)].state is NodeState.ACTIVE
            values = other.gossip.nodes[NodeId(3)].values
            assert values.get(f"only in life {life}") == "value"
            assert values.get(f"only in life {life - 1}") is None
        await restarted.stop()
    for other in others:
        await other.stop()

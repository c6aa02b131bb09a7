"""An overloaded node reports it, transfers leadership and delays its campaigns."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable

import pytest

from conveyor_raft import (
    Busy,
    KeyValueCommand,
    KeyValueStateMachine,
    LeaseUnavailable,
    Member,
    MemoryLogStorage,
    MemoryNetwork,
    NotLeader,
    RaftConfig,
    RaftNode,
)
from conveyor_raft.core.loading import first_state
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import Heartbeat, Message
from conveyor_raft.core.types import (
    ClusterId,
    Identity,
    Incarnation,
    LogIndex,
    NodeId,
    RaftRole,
    Term,
)
from conveyor_raft.events import RaftEvent
from conveyor_raft.observability.loop_stall_tracer import LoopStallTracer, where_is
from conveyor_raft.runtime.driver import Driver
from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader
from conveyor_raft.transport.memory import MemoryTransport
from conveyor_raft.watch import Watchers

pytestmark = pytest.mark.asyncio
IDENTITY = Identity(ClusterId(b"c"), NodeId(1), Incarnation(b"i"))
LATE_MS = 10_000


def make(**settings: int) -> Driver:
    """Return a driver whose steps and clock the test controls."""
    members = (Member(NodeId(1), "a"), Member(NodeId(2), "b"), Member(NodeId(3), "c"))
    driver = Driver(
        RaftConfig(node_id=1, **settings),
        IDENTITY,
        first_state(Membership(members)),
        state_machine=KeyValueStateMachine(),
        storage=MemoryLogStorage(),
        transport=MemoryTransport(MemoryNetwork(), "a"),
        watchers=Watchers(10),
        meet=list,
    )
    driver._now_ms = lambda: driver.core._replica.now_ms  # type: ignore[method-assign]
    return driver


def told(driver: Driver, event: RaftEvent) -> int:
    return driver.observer.events.counts[event.code]


def driver_of(node: RaftNode) -> Driver:
    driver = node._life.driver
    assert driver is not None
    return driver


def look(driver: Driver, *late: int, now_ms: int = 0) -> None:
    for one in late:
        driver.watchdog.look(one, now_ms)


async def test_one_late_turn_is_told_and_no_trouble() -> None:
    """A single stall is reported but does not mark the node as strained."""
    driver = make()
    look(driver, 0, LATE_MS, 0, 0)
    assert told(driver, RaftEvent.LOOP_STALLED) == 1
    assert driver.statistics()["loop_stalls"] == 1
    assert not driver.watchdog.strained
    assert driver.watchdog.health.loop_lag_ms == LATE_MS
    assert driver.watchdog.health.troubles == ()


async def test_several_are_a_trouble_until_none_was_seen_for_as_long() -> None:
    """Repeated stalls stop the node from campaigning until ten checks are on time."""
    driver = make()
    look(driver, LATE_MS, 0, LATE_MS, 0, LATE_MS)
    assert driver.watchdog.strained
    assert driver.watchdog.health.troubles == ("the event loop is late",)
    driver._now_ms = lambda: 1_000_000_000  # type: ignore[method-assign]
    driver._turn()
    assert driver.core.role is RaftRole.FOLLOWER
    look(driver, *[0] * 9)
    assert driver.watchdog.strained
    look(driver, 0)
    assert not driver.watchdog.strained
    assert told(driver, RaftEvent.CANNOT_KEEP_UP) == told(driver, RaftEvent.KEEPS_UP) == 1


async def test_where_all_are_slow_somebody_campaigns() -> None:
    """A strained node may campaign after ten election timeouts, in case all nodes are slow."""
    driver = make(election_timeout_max_ms=1_000)
    look(driver, *[LATE_MS] * 5)
    look(driver, LATE_MS, now_ms=9_999)
    assert driver.watchdog.strained
    look(driver, LATE_MS, now_ms=10_000)
    assert not driver.watchdog.strained
    assert driver.watchdog.health.troubles
    look(driver, *[0] * 10, now_ms=11_000)
    look(driver, *[LATE_MS] * 3, now_ms=12_000)
    assert driver.watchdog.strained


async def test_the_limit_is_a_setting() -> None:
    """`loop_lag_max_ms` sets the limit, which defaults to the minimum election timeout."""
    assert make().watchdog._late_max_ms == 150
    driver = make(loop_lag_max_ms=20)
    look(driver, 21, 20)
    assert driver.statistics()["loop_stalls"] == 1
    driver.reconfigure(driver._config.model_copy(update={"loop_lag_max_ms": 30}))
    look(driver, 30)
    assert driver.statistics()["loop_stalls"] == 1


@pytest.mark.long
async def test_a_leader_in_trouble_hands_over_once_in_a_while() -> None:
    """A strained leader transfers leadership, but not repeatedly."""
    async with memory_cluster(3, KeyValueStateMachine) as nodes:
        leader = await wait_for_leader(nodes)
        driver = driver_of(leader)
        now_ms = int(asyncio.get_running_loop().time() * 1000)
        look(driver, *[LATE_MS] * 3, now_ms=now_ms)
        assert leader.status().health.troubles
        async with asyncio.timeout(10):
            async for _ in leader.watch():
                if leader.leader_id not in {None, leader.node_id}:
                    break
        look(driver, *[LATE_MS] * 3, now_ms=now_ms + 10)
        assert driver.statistics()["troubled_handovers"] == 1


@pytest.mark.long
async def test_a_leader_whose_application_is_silent_hands_over() -> None:
    """A leader transfers leadership when its application stops applying entries."""
    async with memory_cluster(3, KeyValueStateMachine) as nodes:
        leader = await wait_for_leader(nodes)
        watchdog = driver_of(leader).watchdog
        now_ms = int(asyncio.get_running_loop().time() * 1000)
        watchdog.judge_application(stalled=True, now_ms=now_ms)
        assert watchdog.health.troubles == ("the application is silent, and nothing is applied",)
        watchdog.look(0, now_ms)
        async with asyncio.timeout(10):
            async for _ in leader.watch():
                if leader.leader_id not in {None, leader.node_id}:
                    break
        watchdog.judge_application(stalled=False, now_ms=now_ms + 1)
        assert watchdog.health.troubles == ()


async def test_a_cluster_of_one_leads_on() -> None:
    """A strained sole voter keeps leading."""
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        look(driver_of(node), *[LATE_MS] * 10)
        assert node.is_leader
        await node.propose(KeyValueCommand.put("a", b"1"))
        assert "troubled_handovers" not in node.statistics()


def message() -> Message:
    return Message(*IDENTITY, NodeId(1), Term(1), Heartbeat(1, LogIndex(0)))


async def test_a_full_inbox_refuses_whatever_comes() -> None:
    """A half-full inbox strains the node, and a full one drops messages and raises Busy."""
    driver = make(inbox_messages_max=16)
    driver.receive([message()] * 9)
    look(driver, 0)
    assert driver.watchdog.strained
    assert driver.watchdog.health.inbox == 9
    driver.check_room()
    driver.receive([message()] * 8)
    assert driver.statistics()["messages_overrun"] == 8
    driver.receive([message()] * 7)
    with pytest.raises(Busy, match="inbox_messages_max"):
        driver.check_room()
    driver._turn()
    look(driver, *[0] * 10)
    assert not driver.watchdog.strained


async def test_who_stood_still_judges_its_lease_before_it_answers() -> None:
    """A lease read after a stall checks the lease against the current time."""
    async with memory_cluster(3, KeyValueStateMachine, lease_reads=True) as nodes:
        leader = await wait_for_leader(nodes)
        await leader.propose(KeyValueCommand.put("a", b"1"))
        async with asyncio.timeout(10):
            while await lease_read(leader) is None:
                await asyncio.sleep(0)
        driver = driver_of(leader)
        true_ms = driver._now_ms
        driver._now_ms = lambda: true_ms() + 60_000  # type: ignore[method-assign]
        assert await lease_read(leader) is None


async def lease_read(node: RaftNode) -> bytes | None:
    try:
        return await node.read(lambda state: state["a"], consistency="lease")
    except (LeaseUnavailable, NotLeader):
        return None


async def test_a_watchdog_sees_its_own_loop() -> None:
    """A running node's watchdog checks the event loop periodically."""
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        watchdog = driver_of(node).watchdog
        async with asyncio.timeout(10):
            while not watchdog._late:
                await asyncio.sleep(0.01)
        assert watchdog.health.inbox == 0


def stand_still(begun: threading.Event, end: threading.Event) -> None:
    begun.set()
    end.wait(10)


async def test_the_witness_names_the_line() -> None:
    """The tracer reports a stall's location once, and the next beat clears it."""
    begun, end = threading.Event(), threading.Event()
    thread = threading.Thread(target=stand_still, args=(begun, end))
    thread.start()
    begun.wait(10)
    witness = LoopStallTracer(1.0)
    witness._watched = thread.ident or 0
    witness._beat = 100.0
    witness.look(100.9)
    assert not witness._seen
    witness.look(101.0)
    assert "test_watchdog.py" in witness._seen
    assert "stand_still" in witness._seen
    assert "stand_still" in witness.beat()
    assert witness.beat() == ""
    end.set()
    thread.join()
    assert where_is(thread.ident or 0) == ""


async def test_the_witness_ends_with_its_node() -> None:
    """The tracer's thread ends with its context."""
    with LoopStallTracer(0.01) as witness:
        assert witness._thread.is_alive()
        # On a busy machine, the first stall can be the start of the tracer's own thread.
        wait_until(lambda: bool(witness._seen) and "wait_until" in witness.beat())
    witness._thread.join(10)
    assert not witness._thread.is_alive()


def wait_until(condition: Callable[[], bool]) -> None:
    """Block the event loop until the condition holds."""
    event = threading.Event()
    for _ in range(10_000):
        if condition():
            return
        event.wait(0.001)
    raise AssertionError("it never was")

"""Leader election over hours of simulated time: acquiring, expiry and succession.

Some tests reproduce bugs of other libraries, and link to their reports.
"""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from conveyor_control.errors import Fenced, LeaseError
from conveyor_control.leadership.fenced_register import FencedRegister
from conveyor_control.leadership.issued_tokens import IssuedTokens
from conveyor_control.leadership.leader_lease import LeaderLeaseStore, lease_grants_leadership
from conveyor_control.leadership.lease_manager import LeaderLeaseConfig, LeaderLeaseManager
from conveyor_control.members import NodeId
from conveyor_control.store.base import ControlStore
from conveyor_control.store.directory import DirectoryStore
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.simulated_time import LoopClock, run_simulated

CONFIG = LeaderLeaseConfig()
HOUR = LeaderLeaseConfig(ttl=3_600, renew_interval=600)
GAP = CONFIG.renew_interval + CONFIG.ttl * (1 + CONFIG.clock_error) + 0.1


class SilentStore(FaultyStore):
    """A store without change notifications, like a bucket or a directory."""

    def watch(self, prefix: str) -> None:
        return


class Process:
    """A candidate that reaches the shared store through its own fault injector."""

    def __init__(self, shared: ControlStore, node: int, *, skew_ms: int = 0) -> None:
        self.store = SilentStore(shared)
        self.clock = LoopClock(skew_ms=skew_ms)
        leases = LeaderLeaseStore(self.store, 5_000, clock=self.clock)
        self.manager = LeaderLeaseManager(leases, NodeId(node), CONFIG, clock=self.clock)
        self.fit = True
        self.shutdown = asyncio.Event()
        self.task = self.manager.spawn(self.shutdown, lambda: self.fit)

    @property
    def leads(self) -> bool:
        return self.manager.is_leader()

    def kill(self) -> None:
        """Stop the process without releasing its lease."""
        self.task.cancel()


def simulated(test: Callable[[], Awaitable[None]]) -> Callable[[], None]:
    """Run a test in simulated time."""

    async def run(_: random.Random) -> None:
        await test()

    def play() -> None:
        run_simulated(run, 1)

    play.__name__, play.__doc__ = test.__name__, test.__doc__
    return play


async def start(count: int, **settings: int) -> tuple[MemoryStore, list[Process]]:
    """Start processes with the IDs 5, 6, ...; the first becomes the leader."""
    shared = MemoryStore()
    processes = [Process(shared, 5, **settings)]
    await asyncio.sleep(0.1)
    processes += [Process(shared, 5 + number, **settings) for number in range(1, count)]
    await asyncio.sleep(10)
    assert leaders(processes) == processes[:1]
    return shared, processes


def leaders(processes: Sequence[Process]) -> list[Process]:
    return [process for process in processes if process.leads]


async def next_leader(processes: Sequence[Process], within: float) -> Process:
    """Wait for the next leader, and check that there is only one."""
    async with asyncio.timeout(within):
        while not leaders(processes):
            await asyncio.sleep(0.01)
    (leader,) = leaders(processes)
    return leader


@simulated
async def test_when_the_leader_dies_another_follows_within_one_lease() -> None:
    _, processes = await start(3)
    token = processes[0].manager.token()
    processes[0].kill()
    successor = await next_leader(processes[1:], within=GAP)
    assert token == 1
    assert successor.manager.token() == 2


@pytest.mark.long
@simulated
async def test_a_leader_that_renews_keeps_the_lease_whoever_else_comes() -> None:
    """Neither a lower ID nor a clock that is hours off takes the lease from its holder."""
    shared, processes = await start(2)
    processes += [Process(shared, 1), Process(shared, 2, skew_ms=3_600_000 * 9)]
    for _ in range(1_000):
        await asyncio.sleep(1.7)
        assert leaders(processes) == processes[:1]
    assert processes[0].manager.token() == 1


@simulated
async def test_all_learn_who_leads_fit_or_not() -> None:
    _, processes = await start(3)
    processes[2].fit = False
    await asyncio.sleep(5)
    for process in processes:
        lease = process.manager.lease_watch().value
        assert lease is not None
        assert (lease.owner, lease.token) == (5, 1)
        grants = lease_grants_leadership(lease, process.manager._me, process.clock.wall_ms())
        assert grants is process.leads


@simulated
async def test_a_holder_whose_store_fails_stands_down_and_another_leads() -> None:
    _, processes = await start(2)
    first, second = processes
    first.store.writes_fail = first.store.reads_fail = first.store.lists_fail = True
    assert await next_leader([second], within=GAP) is second
    assert not first.leads
    assert first.manager.lease_watch().value is None
    first.store.writes_fail = first.store.reads_fail = first.store.lists_fail = False
    await asyncio.sleep(10)
    assert leaders(processes) == [second]
    second.kill()
    assert await next_leader([first], within=GAP) is first


@simulated
async def test_of_two_halves_that_one_leads_which_reaches_the_store() -> None:
    """In a partition, the side that reaches the store leads, and there is never a second leader."""
    for count in (4, 5):
        shared, processes = await start(count)
        cut_off, others = processes[:2], processes[2:]
        for process in cut_off:
            store = process.store
            store.writes_fail = store.reads_fail = store.lists_fail = True
        async with asyncio.timeout(GAP):
            while not leaders(others):
                assert leaders(processes) in ([], processes[:1])
                await asyncio.sleep(0.01)
        (successor,) = leaders(processes)
        await FencedRegister(shared, "register", clock=successor.clock).write(2, b"new")
        for process in cut_off:
            store = process.store
            store.writes_fail = store.reads_fail = store.lists_fail = False
        await asyncio.sleep(10)
        assert leaders(processes) == [successor]
        assert successor.manager.token() == 2
        with pytest.raises(Fenced):
            await FencedRegister(shared, "register", clock=successor.clock).write(1, b"old")


@simulated
async def test_a_holder_whose_store_hangs_stands_down_on_time() -> None:
    """A leader whose store hangs steps down when its lease expires.

    See https://github.com/IBM/etcd-java/issues/49, where the holder was never notified.
    """
    _, (first, second) = await start(2)

    async def hang(_: str, __: str) -> None:
        await asyncio.sleep(3_600)

    first.store.before = hang
    changes = first.manager.lease_watch()
    assert await changes.wait_for(lambda lease: lease is None, CONFIG.ttl) is None
    assert not first.leads
    assert not second.leads
    await next_leader([second], within=GAP)


@simulated
async def test_the_time_of_a_lease_begins_before_it_is_asked_for() -> None:
    _, (first, _) = await start(2)
    asked = asyncio.Event()

    async def slow(_: str, __: str) -> None:
        asked.set()
        await asyncio.sleep(2)

    first.store.before = slow
    await asked.wait()
    first.store.writes_fail = True  # This applies from the next call.
    await asyncio.sleep(CONFIG.ttl * (1 - CONFIG.clock_error) - 0.1)
    assert first.leads
    await asyncio.sleep(0.2)
    assert not first.leads


@simulated
async def test_a_holder_whose_wall_clock_is_set_back_leads_no_longer_for_it() -> None:
    _, (first, second) = await start(2)
    first.clock.skew_ms = -3_600_000
    first.store.writes_fail = True
    await next_leader([second], within=GAP)
    assert not first.leads
    assert first.manager.token() is None


@simulated
async def test_a_renewal_whose_answer_is_lost_costs_nothing() -> None:
    """A lost renewal response does not cost the leader its lease.

    See https://github.com/cirello-io/dynamolock/issues/280, where the lock was lost.
    """
    _, processes = await start(2)
    for lost in (1, 2, 3, 4, 5):
        processes[0].store.answers_lost = lost
        for _ in range(80):
            await asyncio.sleep(0.1)
            assert leaders(processes) == processes[:1]
    assert processes[0].manager.token() == 1


@simulated
async def test_who_lost_the_lease_while_it_failed_to_renew_does_not_believe_in_it() -> None:
    """A leader that was replaced while its renewals failed does not resume leading.

    See https://github.com/kubernetes/kubernetes/issues/23731, where the old leader continued.
    """
    _, (first, second) = await start(2)
    first.store.writes_fail = True
    await next_leader([second], within=GAP)
    first.store.writes_fail = False
    await asyncio.sleep(60)
    assert second.leads
    assert not first.leads


@simulated
async def test_a_lease_that_is_handed_over_is_taken_at_the_next_look() -> None:
    _, processes = await start(3)
    await processes[0].manager.release()
    assert not processes[0].leads
    successor = await next_leader(processes, within=CONFIG.renew_interval + 0.1)
    assert successor is not processes[0]
    assert successor.manager.token() == 2


@simulated
async def test_who_hands_over_does_not_take_the_lease_back_before_others_have_looked() -> None:
    _, processes = await start(2)
    leader = processes[0]
    for turn in range(12):
        await asyncio.sleep(4 + turn * 0.17)
        await leader.manager.release()
        successor = await next_leader(processes, within=CONFIG.renew_interval + 0.1)
        assert successor is not leader
        leader = successor


@simulated
async def test_a_renewal_under_way_does_not_undo_a_hand_over() -> None:
    """A renewal in flight does not undo a release.

    See https://github.com/tristanls/dynamodb-lock-client/issues/1, where renewals never stopped.
    """
    _, (first, second) = await start(2)

    async def slow(_: str, __: str) -> None:
        await asyncio.sleep(0.5)

    first.store.before = slow
    calls = first.store.calls
    while first.store.calls == calls:
        await asyncio.sleep(0.01)
    await first.manager.release()
    assert not first.leads
    assert await next_leader([first, second], within=CONFIG.renew_interval + 0.1) is second


@simulated
async def test_who_has_handed_over_leads_again_if_nobody_else_wants_to() -> None:
    """A process that released the lease reacquires it if there is no other candidate.

    See https://github.com/fabric8io/kubernetes-client/issues/6020, where it never did.
    """
    _, (first,) = await start(1)
    await first.manager.release()
    assert await next_leader([first], within=CONFIG.ttl + CONFIG.renew_interval + 0.1) is first
    assert first.manager.token() == 2


@simulated
async def test_a_hand_over_that_the_store_refuses_says_so_and_ends_the_leadership() -> None:
    _, (first, second) = await start(2)
    first.store.writes_fail = True
    with pytest.raises(LeaseError.Io):
        await first.manager.release()
    assert not first.leads
    await next_leader([second], within=GAP)


@pytest.mark.long
@simulated
async def test_a_candidate_whose_store_was_away_for_long_still_follows() -> None:
    """A candidate can still take over after a long store outage.

    See https://github.com/etcd-io/etcd/pull/22387, where it waited forever.
    """
    _, (first, second) = await start(2)
    second.store.reads_fail = second.store.lists_fail = True
    await asyncio.sleep(2_000)
    second.store.reads_fail = second.store.lists_fail = False
    first.kill()
    await next_leader([second], within=GAP)


@simulated
async def test_a_restarted_node_leads_with_a_greater_token_after_its_old_lease() -> None:
    shared, (first,) = await start(1)
    first.kill()
    again = Process(shared, 5)
    assert await next_leader([again], within=GAP) is again
    assert again.manager.token() == 2


async def leaders_during(seconds: float, processes: Sequence[Process]) -> set[Process]:
    """Return every process that leads in that time; two at once fail the test."""
    seen = set()
    for _ in range(round(seconds * 20)):
        await asyncio.sleep(0.05)
        assert len(leaders(processes)) <= 1
        seen.update(leaders(processes))
    return seen


def test_a_second_process_with_the_same_id_waits_and_warns(caplog) -> None:
    async def run(_: random.Random) -> None:
        shared, (first,) = await start(1)
        second = Process(shared, 5)
        assert await leaders_during(60, [first, second]) == {first}
        assert second.manager.lease_watch().value is None
        first.kill()
        await next_leader([second], within=GAP)
        assert second.manager.token() == 2

    with caplog.at_level("WARNING"):
        run_simulated(run, 1)
    assert caplog.text.count("another process is the leader as node 5") == 1


@simulated
async def test_deleting_the_leases_never_gives_a_second_leader() -> None:
    """Deleting the leases makes neither a running nor a new process a second leader."""
    shared, processes = await start(2)
    for turn in range(10):
        await shared.delete(await shared.list("control/"))
        processes.append(Process(shared, 10 + turn))
        assert await leaders_during(20.3, processes) == {processes[0]}
    assert processes[0].manager.token() == 1


def test_a_deletion_does_not_let_the_loser_of_a_takeover_win() -> None:
    """The loser's write arrives after the deletion, when the winner's number is free again."""

    async def race(old_leader: bool, deleted: str) -> None:
        shared = MemoryStore()
        if old_leader:
            shared, (old,) = await start(1)
            old.kill()
        loser, writing, resume = Process(shared, 6), asyncio.Event(), asyncio.Event()

        async def delay(call: str, _: str) -> None:
            if call == "create":
                writing.set()
                await resume.wait()

        loser.store.before = delay
        await asyncio.sleep(1 if old_leader else 0)
        if not old_leader:
            await writing.wait()
        winner = await next_leader([Process(shared, 7)], within=GAP)
        assert writing.is_set()
        await shared.delete(await shared.list(deleted))
        resume.set()
        assert await leaders_during(30, [winner, loser])

    for old_leader, deleted in ((False, "control/"), (True, "control/"), (True, "")):
        run_simulated(lambda _, case=(old_leader, deleted): race(*case), 1)


@simulated
async def test_a_released_lease_that_a_partial_deletion_exposes_is_not_free() -> None:
    shared, (first, second) = await start(2)
    await first.manager.release()
    before = await shared.list("control/")
    await next_leader([second], within=GAP)
    await shared.delete(set(await shared.list("control/")) - set(before))
    await leaders_during(30, [first, second, Process(shared, 9)])


@simulated
async def test_tokens_keep_rising_if_the_leases_are_deleted_while_nothing_runs() -> None:
    shared = MemoryStore()
    for expected in range(1, 8):
        process = Process(shared, 5)
        await next_leader([process], within=GAP)
        assert process.manager.token() == expected
        await asyncio.sleep(70)
        process.kill()
        await shared.delete(await shared.list("control/"))
    assert len(await shared.list("")) == 4


@simulated
async def test_running_processes_survive_the_deletion_of_the_whole_store() -> None:
    shared, (first, second) = await start(2)
    first.store.writes_fail = True
    await shared.delete(await shared.list(""))
    assert await leaders_during(20, [first, second]) == {first, second}
    assert second.manager.token() == 2


@simulated
async def test_a_newcomer_to_an_emptied_store_stands_down_within_two_renewals() -> None:
    """A newcomer cannot tell an emptied store from a new one, so a brief overlap is unavoidable."""
    shared, (first,) = await start(1)
    await shared.delete(await shared.list(""))
    second = Process(shared, 6)
    await asyncio.sleep(2 * CONFIG.renew_interval + 0.1)
    assert await leaders_during(60, [first, second]) == {first}


@simulated
async def test_a_leader_whose_token_was_superseded_acquires_a_new_one() -> None:
    """A leader gives up a superseded token, because every register would reject it."""
    shared, (first,) = await start(1)
    await IssuedTokens(shared).claim(2, "a process that led briefly")
    await asyncio.sleep(CONFIG.renew_interval + 0.1)
    assert not first.leads
    await next_leader([first], within=2 * GAP)
    assert first.manager.token() == 3


@simulated
async def test_the_leases_of_an_earlier_release_have_no_token_record() -> None:
    shared, (first,) = await start(1)
    first.kill()
    await shared.delete(await shared.list("leader-tokens/"))
    second = await next_leader([Process(shared, 6)], within=GAP)
    assert second.manager.token() == 2


@pytest.mark.asyncio
async def test_a_forked_child_neither_leads_nor_owns_the_lease(monkeypatch) -> None:
    leases = LeaderLeaseStore(MemoryStore(), 3_600_000)
    manager, shutdown = LeaderLeaseManager(leases, NodeId(1), HOUR), asyncio.Event()
    task = manager.spawn(shutdown)
    lease = await manager.lease_watch().wait_for(lambda _: manager.is_leader(), 60)
    with monkeypatch.context() as child:
        child.setattr("os.getpid", lambda: -1)
        assert (manager.is_leader(), manager.token(), leases.is_mine(lease)) == (False, None, False)
    shutdown.set()
    await task


@pytest.mark.asyncio
async def test_a_lease_in_a_directory_needs_no_thread_of_the_default_executor(tmp_path) -> None:
    loop, unblock = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    job = loop.run_in_executor(None, unblock.wait)
    try:
        leases = LeaderLeaseStore(DirectoryStore(tmp_path, timeout=60), 3_600_000)
        for seq in (1, 2):
            assert (await leases.try_acquire(NodeId(1), 0)).lease.seq == seq
    finally:
        unblock.set()
        await job


@simulated
async def test_who_is_not_fit_any_more_lets_the_lease_run_out() -> None:
    _, (first, second) = await start(2)
    first.fit = False
    await next_leader([second], within=GAP + CONFIG.renew_interval)
    await asyncio.sleep(60)
    assert second.leads


@simulated
async def test_who_shuts_down_leads_no_longer_and_its_lease_can_be_given_back() -> None:
    _, (first, second) = await start(2)
    first.shutdown.set()
    await first.task
    assert not first.leads
    await first.manager.release()
    await next_leader([second], within=CONFIG.renew_interval + 0.1)


@simulated
async def test_a_foreign_object_stops_nobody_s_loop() -> None:
    """An unreadable object is counted, and the election resumes after it is removed."""
    shared, (first, second) = await start(2)
    key = "control/leader-lease/v0000000000009999.json"
    await shared.create(key, b"\x89PNG")
    first.kill()
    await asyncio.sleep(60)
    assert not second.leads
    assert second.manager.statistics()["unreadable"] > 10
    await shared.delete([key])
    await next_leader([second], within=GAP)


@pytest.mark.long
@simulated
async def test_the_leases_of_an_hour_are_few_objects() -> None:
    shared, (first, _) = await start(2)
    await asyncio.sleep(3_600)
    assert first.manager.statistics()["renewed"] > 1_700
    assert len(await shared.list("")) < 200


@pytest.mark.asyncio
async def test_a_rhythm_that_cannot_work_is_refused() -> None:
    leases = LeaderLeaseStore(MemoryStore(), 5_000)
    for config in (
        LeaderLeaseConfig(ttl=5, renew_interval=3),
        LeaderLeaseConfig(ttl=5, renew_interval=0),
        LeaderLeaseConfig(clock_error=0.5),
        LeaderLeaseConfig(ttl=6),
    ):
        with pytest.raises(ValueError, match=r"renew|clock_error|ttl_ms .5000 ms"):
            LeaderLeaseManager(leases, NodeId(1), config)


@pytest.mark.asyncio
@pytest.mark.parametrize("node", [0, -1, 2**64])
async def test_an_id_that_nobody_can_have_is_refused_at_once(node: int) -> None:
    """An ID that a lease cannot hold is rejected, because that process could never lead."""
    with pytest.raises(ValueError, match="from 1 to"):
        LeaderLeaseManager(LeaderLeaseStore(MemoryStore(), 5_000), NodeId(node))

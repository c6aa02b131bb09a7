"""Each epoch has exactly one outcome, despite races, failures and delays."""

from __future__ import annotations

import asyncio
import random

import pytest

from conveyor_control.barrier.checkpoint_decision import CheckpointDecisionStore, Decision, Verdict
from conveyor_control.errors import DecisionError
from conveyor_control.members import NodeId
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.manual_clock import ManualClock
from conveyor_control.testing.simulated_time import LoopClock, run_simulated

ANN, BEN = NodeId(1), NodeId(2**64 - 1)


class World:
    def __init__(self) -> None:
        self.clock = ManualClock()
        self.store = FaultyStore(MemoryStore())

    def look(self) -> CheckpointDecisionStore:
        """Return a new client of the same decisions, as another process would have."""
        return CheckpointDecisionStore(self.store, clock=self.clock, timeout=0)

    async def put_away(self, before: int) -> int:
        decisions = self.look()
        await decisions.prune_before(before)
        self.clock.advance(600)
        return await decisions.prune_before(before)


def commit(epoch: int, *participants: NodeId, attempt: int = 1) -> Decision:
    return Decision(epoch, Verdict.Commit, attempt, participants=participants)


def abort(epoch: int, attempt: int = 1) -> Decision:
    return Decision(epoch, Verdict.Abort, attempt, reason="waited long enough")


@pytest.mark.asyncio
async def test_an_epoch_is_recorded_once_and_others_are_not_touched() -> None:
    world = World()
    decisions = world.look()
    assert not await decisions.is_committed(7)
    assert await decisions.record_committed(7)
    assert not await world.look().record_committed(7)
    assert await world.look().is_committed(7)
    assert not await decisions.is_committed(6)
    assert await decisions.prune_before(0) == 0


@pytest.mark.long
@pytest.mark.asyncio
async def test_every_backend_decides_once_and_remembers(store: FaultyStore) -> None:
    clock = ManualClock()
    everybody = [CheckpointDecisionStore(store, clock=clock) for _ in range(6)]
    for epoch in range(3):
        wanted = [commit(epoch), abort(epoch)] * 3
        decided = await asyncio.gather(
            *(node.decide(each) for node, each in zip(everybody, wanted, strict=True))
        )
        assert len({decision.verdict for decision in decided}) == 1
    store.answers_lost = 1
    assert (await everybody[0].decide(commit(3))).committed
    before = [await everybody[1].is_committed(epoch) for epoch in range(4)]
    await everybody[2].prune_before(4)
    clock.advance(600)
    assert await everybody[2].prune_before(4) == 4
    assert [await everybody[3].is_committed(epoch) for epoch in range(4)] == before


@pytest.mark.asyncio
async def test_a_cell_says_who_decided_what_and_for_whom() -> None:
    world = World()
    wanted = Decision(3, Verdict.Commit, 1, 40, 12, 9, ANN, (ANN, BEN), reason="all have prepared")
    written = await world.look().decide(wanted)
    assert written == wanted._replace(decided_at_ms=world.clock.wall_ms())
    assert await world.look().read(3) == written


@pytest.mark.asyncio
async def test_a_decision_is_one_call_to_the_store() -> None:
    world = World()
    decisions = world.look()
    await decisions.decide(commit(1))
    world.store.calls = 0
    for epoch in range(2, 12):
        await decisions.decide(commit(epoch))
    assert world.store.calls == 10


@pytest.mark.long
def test_of_commit_and_abort_one_wins_and_all_follow_it() -> None:
    async def race(chance: random.Random) -> set[Verdict]:
        store, outcomes = MemoryStore(), set()
        leader, *followers = (CheckpointDecisionStore(store, clock=LoopClock()) for _ in range(3))

        async def act(decisions: CheckpointDecisionStore, wanted: Decision) -> Verdict:
            await asyncio.sleep(chance.random())
            return (await decisions.decide(wanted)).verdict

        for epoch in range(1_000):
            first, *rest = await asyncio.gather(
                act(leader, commit(epoch)), *(act(node, abort(epoch)) for node in followers)
            )
            assert rest == [first, first]
            outcomes.add(first)
        return outcomes

    assert run_simulated(race, 1) == {*Verdict}


@pytest.mark.virtual_time
@pytest.mark.asyncio
@pytest.mark.parametrize("lost", [1, 2])
async def test_a_write_whose_answer_is_lost_is_read_again(lost: int) -> None:
    world = World()
    decisions = CheckpointDecisionStore(world.store, clock=world.clock, timeout=1)
    world.store.answers_lost = lost
    assert (await decisions.decide(commit(5))).committed
    assert not (await world.look().decide(abort(5)))._replace(verdict=Verdict.Abort).committed
    assert await world.look().is_committed(5)


def test_a_store_that_cannot_be_read_is_waited_for_and_is_no_abort() -> None:
    async def outage(_: random.Random) -> None:
        store = FaultyStore(MemoryStore())
        decisions = CheckpointDecisionStore(store, clock=LoopClock())
        await decisions.decide(commit(5))
        store.reads_fail = store.writes_fail = True
        asyncio.get_running_loop().call_later(20, setattr, store, "reads_fail", False)
        assert await decisions.is_committed(5)
        store.reads_fail = True
        with pytest.raises(DecisionError.Io, match="retry later"):
            await decisions.is_committed(5)
        asyncio.get_running_loop().call_later(3_600, setattr, store, "reads_fail", False)
        assert (await decisions.wait(5, abort=abort(5))).committed

    run_simulated(outage, 1)


def test_who_waits_long_enough_writes_abort_and_obeys_the_cell() -> None:
    async def slow_leader(_: random.Random) -> None:
        decisions = CheckpointDecisionStore(MemoryStore(), clock=LoopClock(), timeout=10)
        asyncio.get_running_loop().call_later(
            9, lambda: asyncio.ensure_future(decisions.decide(commit(1)))
        )
        assert (await decisions.wait(1, abort=abort(1))).committed
        assert not (await decisions.wait(2, abort=abort(2))).committed
        assert not (await decisions.decide(commit(2))).committed
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(3_600):
                await decisions.wait(3)
        assert await decisions.read(3) is None, "silence decides nothing"

    run_simulated(slow_leader, 1)


@pytest.mark.asyncio
async def test_an_epoch_commits_in_one_attempt_at_most() -> None:
    world = World()
    assert (await world.look().decide(commit(4, attempt=2))).committed
    assert not (await world.look().decide(commit(4, attempt=1))).committed
    third = await world.look().decide(commit(4, attempt=3))
    assert not third.committed
    assert third.reason == "attempt 2 was the last one: Commit"


@pytest.mark.asyncio
async def test_a_new_leader_ends_what_its_predecessor_began() -> None:
    world = World()
    for epoch, attempt in ((5, 1), (6, 1), (8, 2)):
        await world.look().decide(commit(epoch, attempt=attempt))
    newest = await world.look().settle(5, 12, abort(0))
    assert newest is not None
    assert newest.epoch == 8
    for attempt in (1, 2, 3):
        assert not (await world.look().decide(commit(9, attempt=attempt))).committed


@pytest.mark.asyncio
async def test_decisions_stay_until_all_have_acknowledged_them() -> None:
    world = World()
    for epoch in range(50):
        await world.look().decide(commit(epoch, ANN, BEN) if epoch % 5 else abort(epoch))
    await world.look().acknowledge(ANN, 49)
    assert await world.put_away(50) == 1  # Epoch 0 has no participants to wait for.
    await world.look().acknowledge(BEN, 20)
    await world.look().acknowledge(BEN, 10)
    assert await world.put_away(50) == 20
    await world.look().acknowledge(BEN, 49)
    assert await world.put_away(40) == 19
    assert len(await world.store.list("checkpoint-decisions/epochs/")) == 10
    assert len(await world.store.list("checkpoint-decisions/acknowledged/")) == 2
    committed = [await world.look().is_committed(epoch) for epoch in range(50)]
    assert committed == [epoch % 5 != 0 for epoch in range(50)]


@pytest.mark.asyncio
async def test_a_cell_that_is_free_again_decides_nothing() -> None:
    """A leader that was frozen for an hour cannot commit an epoch that was aborted and pruned."""
    world = World()
    await world.look().decide(abort(3))
    frozen = world.look()
    assert not await frozen.is_committed(2)

    async def sleep_an_hour(call: str, key: str) -> None:
        if call == "create":
            world.store.before = None
            world.clock.advance(3_600)
            assert await world.put_away(5) == 1

    world.store.before = sleep_an_hour
    assert not (await frozen.decide(commit(3))).committed
    assert not await world.look().is_committed(3)
    await world.look().decide(commit(6))
    assert await world.put_away(7) == 2, "what was left behind goes with the next ones"
    assert not await world.look().is_committed(3)


@pytest.mark.asyncio
async def test_a_list_that_is_behind_loses_no_commit() -> None:
    world = World()
    await world.look().decide(commit(1))
    await world.put_away(1)
    await world.store.freeze_lists()
    await world.look().decide(commit(2))
    decisions = world.look()
    await decisions.prune_before(3)
    world.clock.advance(300)
    assert await decisions.prune_before(3) == 0
    with pytest.raises(DecisionError.Io, match="being pruned"):
        await world.look().read(2)
    world.store.listed = None
    world.clock.advance(300)
    assert await decisions.prune_before(3) == 2
    assert await world.look().is_committed(2)


def test_many_decisions_are_put_away_in_few_round_trips() -> None:
    """Pruning needs few round trips, because the leader waits for it and object stores are slow."""

    class DistantStore(MemoryStore):
        async def read(self, key: str) -> bytes | None:
            await asyncio.sleep(0.02)
            return await super().read(key)

    async def play(_: random.Random) -> None:
        loop = asyncio.get_running_loop()
        decisions = CheckpointDecisionStore(DistantStore(), clock=LoopClock())
        await asyncio.gather(*(decisions.decide(commit(epoch)) for epoch in range(124)))
        began = loop.time()
        await decisions.prune_before(124)
        await asyncio.sleep(600)
        assert await decisions.prune_before(124) == 124
        assert loop.time() - began - 600 < 0.5

    run_simulated(play, 1)


@pytest.mark.asyncio
@pytest.mark.parametrize("body", [b"", b'{"epoch":1,"attempt":1,"verdict":"Perhaps"}', b"[1]"])
async def test_a_cell_that_nobody_understands_is_neither(body: bytes) -> None:
    world = World()
    await world.store.create("checkpoint-decisions/epochs/0000000000000001.0001.json", body)
    with pytest.raises(DecisionError.Json, match=r"epochs/0+1\.0001\.json"):
        await world.look().read(1)
    with pytest.raises(DecisionError.Json):
        await world.look().decide(abort(1))


@pytest.mark.asyncio
@pytest.mark.parametrize(("epoch", "attempt"), [(-1, 1), (10**16, 1), (1, 0), (1, 10_000)])
async def test_numbers_out_of_range_are_refused(epoch: int, attempt: int) -> None:
    with pytest.raises(ValueError, match="the epoch must be 0"):
        await World().look().decide(abort(epoch, attempt))


def test_patience_is_an_alias_of_timeout() -> None:
    async def outage(_: random.Random) -> None:
        store = FaultyStore(MemoryStore())
        store.reads_fail = True
        asyncio.get_running_loop().call_later(5, setattr, store, "reads_fail", False)
        with pytest.raises(DecisionError.Io):
            await CheckpointDecisionStore(store, clock=LoopClock(), patience=1).read(5)
        assert await CheckpointDecisionStore(store, clock=LoopClock(), patience=10).read(5) is None

    run_simulated(outage, 1)

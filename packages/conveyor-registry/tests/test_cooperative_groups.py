"""A seeded simulation of cooperative groups, with the real leader, member and state machine.

Requests and proposals are delayed, lost and duplicated, members stall and crash, and the leader
loses its memory. No partition may ever have two owners, and no acknowledged offset may be lost.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from functools import partial

import pytest

from conveyor_raft import CommandRejected
from conveyor_raft.router import RouterCommand, RouterState
from conveyor_registry.cooperative_groups import CooperativeGroups
from conveyor_registry.core.groups import leaving
from conveyor_registry.core.membership import Grant, Membership
from conveyor_registry.liveness import Liveness
from conveyor_registry.testing import InProcessRaft

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual_time]
KEY, LEASE_S, REVOKE_S = "shop~etl", 4, 6


class World(InProcessRaft):
    def __init__(self, seed=0):
        super().__init__()
        self.random = random.Random(seed)
        self.now = asyncio.get_running_loop().time
        self.partitions = [f"p{number}" for number in range(self.random.randint(1, 12))]
        self.liveness = Liveness()
        self.liveness.begin(self.machine.state, self.clock())
        self.groups = CooperativeGroups(self, self.liveness, self.clock)
        self.faulty = False
        self.members = {}
        self.ids = itertools.count()
        self.acknowledged = dict.fromkeys(self.partitions, 0)
        self.tokens = {}
        self.tasks = []

    def clock(self):
        return round(self.now() * 1_000)

    @property
    def group(self):
        return self.machine.state.groups.get(KEY)

    def happens(self, chance):
        return self.faulty and self.random.random() < chance

    async def delay(self, chance=0.05):
        await asyncio.sleep(self.random.uniform(0, 2 * LEASE_S if self.happens(chance) else 0.05))

    def spawn(self, work):
        self.tasks.append(asyncio.create_task(work))
        return self.tasks[-1]

    async def propose(self, command, *, timeout=None):
        await self.delay(0.02)
        return self.apply(command)

    def apply(self, command):
        outcome = super().apply(command)
        self.check()
        return outcome

    def check(self):
        """A member claims only what the log has given it, and the log has one owner for each."""
        for member in self.members.values():
            for number, name in enumerate(self.partitions):
                if member.owns(name, self.now()):
                    record = self.group.member(member.member_id)
                    assert record is not None
                    assert number in record.partitions

    async def call(self, handle):
        async def deliver(delay_s):
            await asyncio.sleep(delay_s)
            await self.delay()
            return await handle()

        if self.happens(0.2):
            self.spawn(deliver(self.random.uniform(0, 3 * LEASE_S)))
        async with asyncio.timeout(LEASE_S):
            response = await asyncio.shield(self.spawn(deliver(0)))
            await self.delay()
        return response

    async def join(self, member_id):
        await self.groups.join(
            KEY,
            member_id,
            self.partitions,
            lease_ms=LEASE_S * 1_000,
            revoke_timeout_ms=REVOKE_S * 1_000,
        )
        return self.groups.renew(self.group, member_id)

    async def heartbeat(self, member_id, released=0):
        if released:
            await self.groups.release(KEY, member_id, released)
        return self.groups.renew(self.group, member_id)

    async def commit(self, member_id, generation, offsets):
        with contextlib.suppress(CommandRejected):
            await self.propose(
                RouterCommand.CommitGroupOffsets(
                    group_id=KEY, member_id=member_id, generation=generation, offsets=offsets
                )
            )
            assert {*map(self.partitions.index, offsets)} <= {
                *self.group.member(member_id).partitions
            }
            return True
        return False

    async def lead(self):
        while True:
            await asyncio.sleep(0.5)
            for command in self.liveness.decide(self.machine.state, self.clock()):
                await self.delay(0.5)
                with contextlib.suppress(CommandRejected):
                    self.apply(command)
            if self.happens(0.03):
                self.liveness.begin(self.machine.state, self.clock())

    async def keep(self, slot):
        while True:
            if slot not in self.members or self.members[slot].replaceable or self.happens(0.01):
                self.members[slot] = Membership(f"m{next(self.ids)}", LEASE_S)
            member, sent_s = self.members[slot], self.now()
            request = partial(self.heartbeat, member.member_id, member.released_generation)
            if member.ended:
                request = partial(asyncio.sleep, 0)
            elif self.happens(0.02):
                member.end()
                request = partial(self.leave, member.member_id)
            elif not member.generation:
                request = partial(self.join, member.member_id)
            with contextlib.suppress(TimeoutError):
                if grant := await self.call(request):
                    member.renewed(grant, sent_s)
                else:
                    member.end()
            await asyncio.sleep(0.4)

    async def leave(self, member_id):
        await self.groups.leave(KEY, member_id)

    async def work(self, slot):
        while True:
            await asyncio.sleep(0.7)
            member = self.members[slot]
            assignment = member.poll(self.now())
            self.check()
            for name, offset in assignment.partitions.items():
                assert (offset or 0) >= self.acknowledged[name]
                owner, token = self.tokens.get(name, (None, 0))
                assert owner is member or assignment.generation > token
                self.tokens[name] = member, assignment.generation
            await self.delay()
            offsets = {name: (offset or 0) + 1 for name, offset in assignment.partitions.items()}
            with contextlib.suppress(TimeoutError):
                if offsets and await self.call(
                    partial(self.commit, member.member_id, member.generation, offsets)
                ):
                    member.committed(offsets)
                    for name, offset in offsets.items():
                        self.acknowledged[name] = max(offset, self.acknowledged[name])


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [*range(14, 20), *(pytest.param(one, marks=pytest.mark.long) for one in range(20, 60))]
)
async def test_a_partition_has_one_owner_and_the_group_converges(seed):
    world = World(seed)
    world.faulty = True
    world.spawn(world.lead())
    for slot in range(world.random.randint(2, 5)):
        world.spawn(world.keep(slot))
        world.spawn(world.work(slot))
    await asyncio.sleep(90)
    world.faulty = False
    await asyncio.sleep(35)
    generation, before = world.group.generation, dict(world.acknowledged)
    await asyncio.sleep(3)
    for task in world.tasks:
        task.cancel()
    for result in await asyncio.gather(*world.tasks, return_exceptions=True):
        if isinstance(result, Exception):
            raise result

    shares = [len(one.poll(world.now()).partitions) for one in world.members.values()]
    assert sum(shares) == len(world.partitions)
    assert max(shares) - min(shares) <= 1
    assert world.group.generation == generation
    assert all(world.acknowledged[name] > offset for name, offset in before.items())
    assert RouterState.from_bytes(world.machine.state.to_bytes()).groups[KEY] == world.group


async def test_a_member_that_never_releases_is_evicted_after_its_lease():
    world = World()
    await world.join("stuck")
    await world.join("other")
    assert (await world.heartbeat("stuck")).revoking
    await asyncio.sleep(REVOKE_S - 1)
    assert await world.heartbeat("stuck")
    await asyncio.sleep(2)
    assert await world.heartbeat("stuck") is None
    assert not (await world.heartbeat("other")).offsets
    assert not world.liveness.decide(world.machine.state, world.clock())
    await asyncio.sleep(LEASE_S - 1)
    world.apply(*world.liveness.decide(world.machine.state, world.clock()))
    assert list((await world.heartbeat("other")).offsets) == world.partitions


async def test_a_stale_eviction_cannot_take_a_partition_from_a_live_member():
    world = World()
    for name in "abcd":
        await world.join(name)
    stale = leaving(world.group, ["a", "b"])
    await world.leave("a")  # The batch still ends at the generation that it expects.
    with pytest.raises(CommandRejected, match="has not released"):
        world.apply(stale)


@pytest.mark.parametrize("seed", range(6))
async def test_a_join_moves_only_the_share_of_the_new_member(seed):
    world = World(seed)
    await world.join("a")
    for name in "bcde":
        before = list(world.group.members)
        await world.join(name)
        generation = world.group.generation
        for one in world.random.sample(before, len(before)):
            await world.heartbeat(one.member_id, generation)
        assert not any(one.revoking for one in world.group.members)
        assert all(
            {*world.group.member(one.member_id).partitions} <= {*one.partitions} for one in before
        )


async def test_a_member_loses_everything_when_the_routers_are_restored():
    member = Membership("a", LEASE_S)
    member.renewed(Grant(7, {"p": 100}), 0)
    assert member.poll(0).added == {"p"}
    member.renewed(Grant(3, {"p": 10}), 1)
    assert not member.replaceable
    assert member.poll(1).lost == {"p"}
    assert member.replaceable

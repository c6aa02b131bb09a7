"""The contract of the replicated log, checked against both the fake and the real node."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from conveyor_raft.errors import CommandRejected, NotLeader
from conveyor_raft.router import RouterCommand, RouterStateMachine
from conveyor_raft.status import Applied
from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader
from conveyor_registry import RaftPort
from conveyor_registry.testing import InProcessRaft

pytestmark = pytest.mark.asyncio
C = RouterCommand


@asynccontextmanager
async def fake() -> AsyncIterator[tuple[RaftPort, RaftPort]]:
    leader, follower = InProcessRaft(), InProcessRaft()
    follower.is_leader = False
    yield leader, follower


@asynccontextmanager
async def real() -> AsyncIterator[tuple[RaftPort, RaftPort]]:
    async with memory_cluster(3, RouterStateMachine) as nodes:
        leader = await wait_for_leader(nodes)
        yield leader, next(node for node in nodes if node is not leader)


@pytest.fixture(params=[fake, real], ids=["fake", "real"])
def cluster(request):
    return request.param


def create(name):
    return C.CreatePipeline(pipeline_id=name, manifest=b"{}", digest="1")


@pytest.mark.long
async def test_a_proposal_is_in_the_state_when_it_returns(cluster):
    """When `propose` returns, the state has the change and the outcome has its revision."""
    async with cluster() as (leader, _):
        outcome = await leader.propose(create("p"), timeout=5.0)
        state = await leader.state()
        assert outcome.changed
        assert "p" in state.pipelines
        assert outcome.revision == state.revision > 0


@pytest.mark.long
async def test_a_refusal_is_the_proposers(cluster):
    """A rejected command raises with its code, and leaves the state unchanged."""
    async with cluster() as (leader, _):
        await leader.propose(create("p"))
        with pytest.raises(CommandRejected) as caught:
            await leader.propose(C.Batch(commands=(create("q"), create("p"))))
        assert caught.value.code == "exists"
        assert set((await leader.state()).pipelines) == {"p"}


@pytest.mark.long
async def test_a_follower_does_not_lead(cluster):
    """A follower reports that it is not the leader, and rejects proposals."""
    async with cluster() as (leader, follower):
        assert leader.is_leader
        assert not follower.is_leader
        with pytest.raises(NotLeader):
            await follower.propose(C.Noop(), timeout=5.0)


@pytest.mark.long
async def test_a_watcher_hears_of_what_is_applied(cluster):
    """A watcher gets the `Applied` event after the change is visible in the state."""
    async with cluster() as (leader, _):
        events = leader.watch()
        outcome = await leader.propose(create("p"))
        async for event in events:
            if isinstance(event, Applied) and event.index >= outcome.revision:
                break
        assert "p" in (await leader.state()).pipelines

"""Forwarding over gRPC depends on what the leader announces when a stream opens."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from conveyor_raft import KeyValueCommand, KeyValueStateMachine, NotLeader, RaftConfig, RaftNode
from conveyor_raft.transport.service import RaftTransportService


def new_node(node_id, **settings):
    config = RaftConfig(
        node_id=node_id, listen_address="127.0.0.1:0", propose_timeout_ms=60_000, **settings
    )
    return RaftNode(config, KeyValueStateMachine())


@pytest.mark.asyncio
@pytest.mark.processes
@pytest.mark.parametrize("older", [False, True])
async def test_a_learner_forwards_unless_the_leader_is_older(older, monkeypatch):
    exchange = RaftTransportService.Exchange

    async def older_exchange(*args):
        async for welcome in exchange(*args):
            welcome.ClearField("forwarding")
            yield welcome

    if older:
        monkeypatch.setattr(RaftTransportService, "Exchange", older_exchange)
    async with new_node(1) as leader:
        learner = new_node(2, forward_proposals=True)
        await learner.join([leader.address], timeout=60)
        async with learner:
            with pytest.raises(NotLeader, match="upgrade that node") if older else nullcontext():
                await learner.propose(KeyValueCommand.put("a", b"1"))
            assert await leader.read(dict) == ({} if older else {"a": b"1"})

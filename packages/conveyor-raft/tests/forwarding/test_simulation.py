"""Whole nodes forward commands in virtual time, and every reported outcome matches the log."""

from __future__ import annotations

import asyncio
import json
import os
import random
from collections import Counter
from contextlib import suppress

import pytest
import pytest_asyncio

from conveyor_raft import (
    Busy,
    CommandRejected,
    MemoryLogStorage,
    MemoryNetwork,
    MemoryTransport,
    NotLeader,
    PayloadTooLarge,
    RaftConfig,
    RaftError,
    RaftNode,
    RejectedError,
    ShuttingDown,
    UnknownOutcome,
)
from conveyor_raft.core.messages import Forward, ForwardReply
from conveyor_raft.runtime import applier, driver, snapshot_manager
from conveyor_raft.testing.cluster import wait_for_leader

pytestmark = [pytest.mark.asyncio, pytest.mark.virtual_time]
PEERS = {number: f"memory:{number}" for number in (1, 2, 3)}


class Journal:
    """Appends each command and returns its position."""

    def __init__(self):
        self.state = []

    def apply(self, entry):
        if entry.command == "invalid":
            raise CommandRejected("invalid", "the command is invalid")
        self.state.append(entry.command)
        return len(self.state) - 1

    def snapshot(self):
        return json.dumps(self.state).encode()

    def restore(self, data):
        self.state = json.loads(data)


class Transport(MemoryTransport):
    """Delivers a copy of a message after each of the delays that the cluster chooses."""

    def __init__(self, cluster, address):
        super().__init__(cluster.network, address)
        self.cluster = cluster

    def send(self, message, traces=()):
        for delay in self.cluster.delays(message):
            if delay:
                asyncio.get_running_loop().call_later(delay, super().send, message)
            else:
                super().send(message)


class Cluster:
    def __init__(self):
        self.chance = random.Random(0)
        self.network = MemoryNetwork()
        self.storages = {number: MemoryLogStorage() for number in PEERS}
        self.nodes = {}
        self.delays = lambda message: [0]

    async def start(self, **settings):
        """Return the leader and a follower."""
        for number in PEERS:
            await self.boot(RaftConfig(node_id=number, forward_proposals=True, **settings))
        leader = await wait_for_leader(list(self.nodes.values()))
        await asyncio.sleep(0.2)
        return leader, self.nodes[leader.node_id % 3 + 1]

    async def boot(self, config):
        number = config.node_id
        transport = Transport(self, PEERS[number])
        self.nodes[number] = await RaftNode.new(
            config, Journal(), PEERS, storage=self.storages[number], transport=transport
        )

    def drop(self, kind):
        self.delays = lambda message: [] if isinstance(message.body, kind) else [0]

    def unreliable(self, message):
        [copies] = self.chance.choices([0, 1, 2, 3], [8, 72, 15, 5])
        limits = self.chance.choices([0, 0.02, 1.5], [80, 15, 5], k=copies)
        return [self.chance.uniform(0, limit) for limit in limits]

    async def disturb(self):
        leaders = [node for node in self.nodes.values() if node.is_leader]
        node = self.chance.choice([*self.nodes.values(), *leaders * 3])
        match self.chance.choice(["partition", "restart", "transfer"]):
            case "partition":
                self.network.cut_off(node.address)
                await asyncio.sleep(self.chance.uniform(0.1, 1.5))
                self.network.restore(node.address)
            case "restart":
                await node.shutdown(transfer=False)
                await self.boot(node.config)
            case "transfer":
                with suppress(RaftError):
                    await node.transfer_leadership()


@pytest_asyncio.fixture
async def cluster(monkeypatch):
    """Yield a cluster that depends on neither threads, real time nor unseeded randomness."""

    async def inline(function, *args, **kwargs):
        return function(*args, **kwargs)

    cluster = Cluster()
    monkeypatch.setattr(asyncio, "to_thread", inline)
    monkeypatch.setattr(applier, "_SLICE_SECONDS", 3600)
    monkeypatch.setattr(driver, "_FastRandom", lambda: cluster.chance)
    monkeypatch.setattr(snapshot_manager, "monotonic", asyncio.get_running_loop().time)
    yield cluster
    for node in cluster.nodes.values():
        await node.shutdown(transfer=False)
        await node.wait_stopped()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(int(os.environ.get("FORWARDING_SEEDS", "6"))))
async def test_outcomes_match_the_log_under_faults(cluster, seed):
    chance, calls = cluster.chance, []
    chance.seed(seed)
    await cluster.start(
        propose_timeout_ms=1500,
        max_batch_bytes=1024,
        max_uncommitted_entries=chance.choice([8, 1000]),
        snapshot_interval_entries=chance.choice([20, 10_000]),
        snapshot_trailing_entries=2,
        snapshot_spared_entries=5,
    )

    async def propose():
        while True:
            node = cluster.nodes[chance.randint(1, 3)]
            for _ in range(chance.randint(1, 4)):
                command = chance.choice(["same", str(len(calls)), str(len(calls)).ljust(500)])
                with suppress(RejectedError):
                    calls.append((node, command, node.propose_nowait(command)))
            await asyncio.sleep(chance.uniform(0, 0.05))

    cluster.delays = cluster.unreliable
    proposing = asyncio.create_task(propose())
    for _ in range(8):
        await asyncio.sleep(chance.uniform(0.1, 1))
        await cluster.disturb()
    proposing.cancel()
    cluster.drop(())
    await asyncio.sleep(5)

    log, *others = [await node.read(list) for node in cluster.nodes.values()]
    assert others == [log, log]
    possible, positions, latest = Counter(), set(), {}
    for node, command, future in calls:
        error = future.exception()  # This raises if the call is still pending.
        assert error is None or isinstance(error, RejectedError | UnknownOutcome)
        possible[command] += not isinstance(error, RejectedError)
        if error is None:
            position = future.result()
            assert log[position] == command
            assert position not in positions, "two callers got the result of one entry"
            assert position > latest.get(node, -1), "a node's commands were reordered"
            positions.add(position)
            latest[node] = position
    assert not Counter(log) - possible, "applied twice, or applied although rejected"
    assert len(positions) > 20


async def test_a_follower_returns_results_without_waiting_for_a_heartbeat(cluster):
    _, follower = await cluster.start()
    began = asyncio.get_running_loop().time()
    assert await follower.propose_many(["a", "b"]) == [0, 1]
    with pytest.raises(CommandRejected, match="is invalid"):
        await follower.propose("invalid")
    async with follower.session() as session:
        assert await session.propose("c") == 2
    assert await follower.state() == ["a", "b", "c"]
    assert asyncio.get_running_loop().time() == began


async def test_a_command_sent_to_a_dead_leader_reaches_the_next_one(cluster):
    leader, follower = await cluster.start()
    await leader.shutdown(transfer=False)
    assert await follower.propose("a") == 0


async def test_commands_wait_for_a_transfer(cluster):
    leader, _ = await cluster.start()
    calls = [node.propose("a") for node in cluster.nodes.values()]
    _, *positions = await asyncio.gather(leader.transfer_leadership(), *calls)
    assert sorted(positions) == [0, 1, 2]


async def test_a_command_whose_reply_is_lost_is_not_sent_to_the_next_leader(cluster):
    leader, follower = await cluster.start()
    cluster.drop(ForwardReply)
    future = follower.propose_nowait("a")
    await asyncio.sleep(1)
    await leader.shutdown(transfer=False)
    with pytest.raises(UnknownOutcome, match="the leader changed"):
        await future
    assert await follower.read(list) == ["a"]


async def test_a_partitioned_follower_rejects_only_what_it_has_not_sent(cluster):
    _, follower = await cluster.start()
    cluster.network.cut_off(follower.address)
    with pytest.raises(UnknownOutcome, match="stopped responding"):
        await follower.propose_nowait("sent")
    with pytest.raises(NotLeader):
        await follower.propose("queued")
    follower.propose_nowait("cancelled").cancel()
    cluster.network.restore(follower.address)
    assert await follower.propose("a") == 0


async def test_the_leaders_size_limit_rejects_only_the_oversized_command(cluster):
    leader, follower = await cluster.start()
    await leader.reconfigure(max_payload_bytes=50)
    first, large, last = await follower.propose_many(["a", "x" * 100, "b"])
    assert (first, type(large), last) == (0, PayloadTooLarge, 1)


async def test_pending_commands_are_bounded_and_fail_at_shutdown(cluster):
    _, follower = await cluster.start(max_uncommitted_entries=2)
    cluster.drop(Forward)
    futures = []
    for command in "abc":
        futures.append(follower.propose_nowait(command))
        await asyncio.sleep(0.01)
    await follower.shutdown()
    assert [type(one.exception()) for one in futures] == [UnknownOutcome, ShuttingDown, Busy]


async def test_nothing_is_forwarded_to_an_older_release(cluster, monkeypatch):
    monkeypatch.setattr(Transport, "lacks_forwarding", lambda self, peer: True, raising=False)
    leader, follower = await cluster.start()
    with pytest.raises(NotLeader, match="upgrade that node") as caught:
        await follower.propose("a")
    assert caught.value.leader_id == leader.node_id
    assert await leader.read(list) == []

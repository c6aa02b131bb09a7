"""`IsolatedRaftNode` behaves like `RaftNode`, and handles failures of its second process."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from conveyor_raft import (
    Applied,
    Busy,
    CommandRejected,
    Entry,
    IsolatedRaftNode,
    KeyValueCommand,
    KeyValueStateMachine,
    ListenError,
    Locked,
    MemoryNetwork,
    MemoryTransport,
    NodeStopped,
    NotLeader,
    RaftConfig,
    RaftEvent,
    RaftNode,
    ShuttingDown,
    UnknownOutcome,
)
from conveyor_raft.backup.backups import Backups

pytestmark = [pytest.mark.asyncio, pytest.mark.slow, pytest.mark.processes]
put = KeyValueCommand.put
QUIET = {
    "election_timeout_min_ms": 1_000,
    "election_timeout_max_ms": 2_000,
    "heartbeat_interval_ms": 100,
}
"""Timeouts for hosts that are busy with other tests."""


class Moody(KeyValueStateMachine):
    """A machine that rejects one key and raises on another."""

    def apply(self, entry: Entry[KeyValueCommand]) -> object:
        if entry.command.key == "refuse":
            raise CommandRejected("no", "not this key")
        if entry.command.key == "break":
            raise ZeroDivisionError("by chance")
        return super().apply(entry)


def alone(folder: Path | None = None, **settings: object) -> IsolatedRaftNode:
    config = RaftConfig(node_id=1, data_dir=folder, **{**QUIET, **settings})
    return IsolatedRaftNode(config, Moody())


def free_addresses(count: int) -> list[str]:
    sockets = [socket.socket() for _ in range(count)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    addresses = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    for one in sockets:
        one.close()
    return addresses


@asynccontextmanager
async def cluster(**settings: object) -> AsyncIterator[list[IsolatedRaftNode]]:
    peers = dict(enumerate(free_addresses(3), start=1))
    async with AsyncExitStack() as stack:
        nodes = [
            IsolatedRaftNode(RaftConfig(node_id=n, **{**QUIET, **settings}), Moody(), peers)
            for n in peers
        ]
        await asyncio.gather(*map(stack.enter_async_context, nodes))
        yield nodes


async def leader_of(nodes: list[IsolatedRaftNode]) -> IsolatedRaftNode:
    async with asyncio.timeout(60):
        while True:
            member = await nodes[0].wait_for_leader()
            leader = next(node for node in nodes if node.node_id == member.node_id)
            if leader.is_leader:
                return leader
            await asyncio.sleep(0.01)


@pytest.mark.long
async def test_it_is_used_like_a_node_of_one_process(tmp_path: Path) -> None:
    """Commands, reads, sessions, snapshots and settings work, and the state survives a restart."""
    async with alone(tmp_path) as node:
        assert node.is_leader and node.leader_member == node.members[0]
        assert await node.propose(put("a", b"1")) == (True, None)
        assert node.applied_index == node.commit_index
        with pytest.raises(CommandRejected, match="not this key"):
            await node.propose(put("refuse", b""))
        outcomes = await node.propose_many([put("b", b"%d" % n) for n in range(3_000)])
        assert [one.previous for one in outcomes[1:]] == [b"%d" % n for n in range(2_999)]
        assert await node.read(dict) == {"a": b"1", "b": b"2999"}
        assert await node.read(dict, consistency="local", max_staleness=60) == await node.state()
        async with node.session() as session:
            assert await session.propose(put("c", b"1")) == (True, None)
        index = await node.snapshot()
        assert node.status().snapshot_index == index == node.applied_index
        assert await node.compact(keep=0) == index + 1
        await node.reconfigure(propose_timeout_ms=10_000)
        assert node.status().statistics["proposals"] > 3_000
    assert node.events.counts[RaftEvent.NODE_STOPPED.code] == 1
    with pytest.raises(ShuttingDown):
        await node.propose(put("a", b"2"))
    async with alone(tmp_path) as again:
        assert await again.state() == {"a": b"1", "b": b"2999", "c": b"1"}
    async with RaftNode(RaftConfig(node_id=1, data_dir=tmp_path), Moody()) as plain:
        assert await plain.read(len) == 3


@pytest.mark.long
async def test_three_nodes_agree_and_followers_name_the_leader() -> None:
    """Three isolated nodes replicate, redirect to the leader, and transfer leadership."""
    async with cluster() as nodes:
        leader = await leader_of(nodes)
        await leader.propose(put("a", b"1"))
        for node in nodes:
            await node.wait_applied(leader.commit_index, 30)
            assert await node.state() == {"a": b"1"}
        follower = next(node for node in nodes if node is not leader)
        with pytest.raises(NotLeader) as caught:
            await follower.propose(put("a", b"2"))
        assert caught.value.leader_id == leader.node_id
        with pytest.raises(NotLeader):
            await follower.propose_many([put("a", b"2")])
        assert await follower.read(dict) == {"a": b"1"}
        assert await leader.transfer_leadership(follower.node_id) == follower.node_id
        assert not leader.is_leader


@pytest.mark.long
async def test_what_is_seen_is_never_behind_the_state() -> None:
    """After a follower installs a snapshot, its status is never behind its applied state."""
    kept = {"snapshot_interval_entries": 50, "snapshot_trailing_entries": 0}
    async with cluster(**kept, snapshot_spared_entries=1) as nodes:
        leader = await leader_of(nodes)
        frozen = next(node for node in nodes if node is not leader)
        assert frozen.process_id is not None
        os.kill(frozen.process_id, signal.SIGSTOP)
        for number in range(300):
            await leader.propose(put("a", b"%d" % number))
        os.kill(frozen.process_id, signal.SIGCONT)
        async for event in frozen.watch():
            status = frozen.status()
            assert status.last_index >= status.commit_index >= status.applied_index
            if isinstance(event, Applied) and event.index >= 50:
                assert status.snapshot_index >= 50
                break


async def test_a_backup_is_taken_and_restored(tmp_path: Path) -> None:
    """The application can restore a backup, which increments the generation."""
    async with alone(tmp_path) as node:
        await node.propose(put("a", b"1"))
        backups = Backups(node)
        backup = await backups.create()
        await node.propose(put("a", b"2"))
        restored = await backups.restore(backup.header.backup_id)
        assert restored.generation == node.generation == 2
        assert await node.state() == {"a": b"1"}


@pytest.mark.long
async def test_a_broken_state_machine_stops_the_node_and_says_where() -> None:
    """A state machine error stops the node, as it does in a single process."""
    node = alone()
    await node.start()
    with pytest.raises(UnknownOutcome, match="state machine failed at entry"):
        await node.propose(put("break", b""))
    with pytest.raises(NodeStopped, match=r"ZeroDivisionError: by chance"):
        await node.wait_stopped()
    with pytest.raises(ShuttingDown, match="by chance"):
        await node.propose(put("a", b"1"))
    await node.shutdown()


@pytest.mark.long
async def test_who_loses_its_process_is_told(tmp_path: Path) -> None:
    """If the Raft process is killed, the node stops and its directory is unlocked.

    The outcome of a pending membership change is then unknown.
    """
    node = alone(tmp_path)
    await node.start()
    await node.add_learner(2, "127.0.0.1:1")
    promoting = asyncio.create_task(node.promote(2))
    await asyncio.sleep(0)
    await node.propose(put("a", b"1"))
    os.kill(node.process_id or 0, signal.SIGKILL)
    with pytest.raises(UnknownOutcome, match="stopped before it responded"):
        await promoting
    with pytest.raises(NodeStopped, match="process"):
        await node.wait_stopped()
    async with alone(tmp_path) as again:
        await again.wait_for_leader(30)
        assert await again.read(dict) == {"a": b"1"}


@pytest.mark.long
async def test_what_keeps_a_node_from_starting_is_raised(tmp_path: Path) -> None:
    """Startup failures raise the same errors as in a single process."""
    async with alone(tmp_path):
        with pytest.raises(Locked):
            await alone(tmp_path).start()
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        with pytest.raises(ListenError):
            await alone(listen_address=f"127.0.0.1:{taken.getsockname()[1]}").start()
    with pytest.raises(TypeError, match="own process"):
        await IsolatedRaftNode(
            RaftConfig(node_id=1), Moody(), transport=MemoryTransport(MemoryNetwork(), "a")
        ).start()


async def test_more_than_the_bound_is_refused() -> None:
    """Proposals beyond the limit are rejected before they are sent to the Raft process."""
    async with alone(max_uncommitted_entries=10) as node:
        outcomes = await node.propose_many([put("a", b"1")] * 12)
        assert [isinstance(one, Busy) for one in outcomes] == [False] * 10 + [True] * 2


@pytest.mark.long
async def test_a_busy_application_delays_applying_and_says_so() -> None:
    """A blocked application delays only the applying of entries, and the stall is reported."""
    async with alone() as node:
        future = node.propose_nowait(put("a", b"1"))
        await asyncio.sleep(0)
        time.sleep(1.5)
        assert await future == (True, None)
        async with asyncio.timeout(30):
            async for event in node.events.follow():
                if event.event is RaftEvent.APPLICATION_STALLED:
                    break
        assert "test_isolated_node.py" in str(event.fields["where"])
        assert node.statistics()["application_lag_ms"] >= 1_000


FORKED = """
import asyncio, os, sys
from conveyor_raft import IsolatedRaftNode, KeyValueStateMachine, RaftConfig
from conveyor_raft.isolated.launch import forked_raft_process

async def main():
    async with IsolatedRaftNode(RaftConfig(node_id=1), KeyValueStateMachine()) as node:
        command = open(f"/proc/{node.process_id}/cmdline").read()
        print(node.is_leader, command == open("/proc/self/cmdline").read())

with forked_raft_process():
    pass  # No node has started: nothing is left behind.
with forked_raft_process():
    asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="looks into /proc")
async def test_a_program_may_fork_before_it_begins() -> None:
    """If a program forks at startup, its first node runs in that forked process."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", FORKED, stdout=asyncio.subprocess.PIPE
    )
    assert process.stdout is not None
    assert await process.stdout.read() == b"True True\n"
    assert await process.wait() == 0


@pytest.mark.skipif(sys.platform != "linux", reason="looks into /proc")
async def test_rafts_process_has_no_secret_of_the_application(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The Raft process inherits the environment without its secrets."""
    from conveyor_raft.isolated.launch import launch

    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "marked")
    monkeypatch.setenv("CONVEYOR_JOIN", "marked")
    monkeypatch.setenv("TZ", "Europe/Paris")
    launched = launch()
    try:
        seen = Path(f"/proc/{launched.pid}/environ").read_bytes()
    finally:
        launched.kill()
        launched.connection.close()
        await launched.wait()
    assert b"marked" not in seen
    assert b"TZ=Europe/Paris" in seen

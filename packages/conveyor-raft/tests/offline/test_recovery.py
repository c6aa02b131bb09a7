"""Recovering a single surviving node, and seeding a cluster from a backup."""

from __future__ import annotations

import asyncio
import io
import shutil
from pathlib import Path
from typing import Any

import pytest

from conveyor_raft import (
    FormationError,
    KeyValueCommand,
    KeyValueStateMachine,
    Member,
    NodeId,
    RaftConfig,
    RaftNode,
)
from conveyor_raft.backup.backups import Backups
from conveyor_raft.backup.format import read_backup
from conveyor_raft.errors import BackupDamaged, Failed, Missing, SessionExpired
from conveyor_raft.machines.generations import INDEX_GAP
from conveyor_raft.offline.directory import read_directory
from conveyor_raft.offline.recovery import recover, seed
from conveyor_raft.offline.verification import verify_directory
from conveyor_raft.testing.cluster import wait_for_leader
from conveyor_raft.transport.memory import MemoryNetwork, MemoryTransport

CALM = {"election_timeout_min_ms": 300, "election_timeout_max_ms": 600}
put = KeyValueCommand.put


def cluster(folder: Path, network: MemoryNetwork, node_id: int, peers: Any = None) -> RaftNode:
    addresses = {number: f"memory:{number}" for number in (1, 2, 3)}
    return RaftNode(
        RaftConfig(node_id=node_id, data_dir=folder / str(node_id), **CALM),
        KeyValueStateMachine(),
        addresses if peers is None else peers,
        transport=MemoryTransport(network, addresses[node_id]),
    )


async def lived(folder: Path) -> dict[str, Any]:
    """Run three nodes, snapshot the first, stop them and return their final state."""
    network = MemoryNetwork()
    nodes = [cluster(folder, network, number) for number in (1, 2, 3)]
    for node in nodes:
        await node.start()
    leader = await wait_for_leader(nodes)
    for number in range(10):
        await leader.propose(put(f"k{number}", b"1"))
    await leader.propose(KeyValueCommand.delete("k0"))
    async with leader.session(600) as session:
        await session.propose(put("in", b"session"))
        token = session.detach()
    for node in nodes:
        await node.wait_applied(leader.applied_index, 10)
    await nodes[0].compact(keep=2)
    await leader.propose(put("last", b"1"))
    for node in nodes:
        await node.wait_applied(leader.applied_index, 10)
    state = dict(await leader.state())
    found = {
        "state": state,
        "token": token,
        "index": leader.applied_index,
        "cluster_id": leader.cluster_id,
    }
    for node in nodes:
        await node.shutdown()
    return found


def whole(path: Path) -> bool:
    return all(f.verdict != "damaged" for f in asyncio.run(verify_directory(path)))


@pytest.mark.long
@pytest.mark.parametrize("survivor", [1, 2])
def test_a_survivor_goes_on_alone(tmp_path: Path, survivor: int) -> None:
    """A recovered node keeps its whole state, with a new cluster ID and generation."""
    before = asyncio.run(lived(tmp_path))
    path = tmp_path / str(survivor)
    done = asyncio.run(recover(path))
    assert done.node_id == survivor
    assert done.last_index >= before["index"]
    assert done.former is not None
    assert whole(path)
    assert whole(done.former)
    assert not list(tmp_path.glob("*.recovering"))
    former = asyncio.run(read_directory(done.former))
    assert former.membership is not None
    assert len(former.membership.members) == 3

    async def go_on() -> None:
        network = MemoryNetwork()
        async with cluster(tmp_path, network, survivor, ()) as node:
            assert node.is_leader
            assert dict(await node.state()) == before["state"]
            assert node.cluster_id != before["cluster_id"]
            assert [member.node_id for member in node.members] == [survivor]
            assert node.generation == 2
            assert node.index_shift == INDEX_GAP
            with pytest.raises(SessionExpired):
                async with node.session(resume=before["token"]) as stale:
                    await stale.propose(put("a", b"of the past"))
            await node.propose(put("after", b"wards"))
        # The node also restarts from its new directory.
        async with cluster(tmp_path, network, survivor, ()) as node:
            assert dict(await node.state()) == {**before["state"], "after": b"wards"}
        # Starting with peers would mix two clusters.
        with pytest.raises(FormationError, match="single-node cluster"):
            await cluster(tmp_path, network, survivor).start()

    asyncio.run(go_on())


@pytest.mark.long
def test_a_node_of_the_former_cluster_is_refused(tmp_path: Path) -> None:
    """A node of the old cluster neither joins the recovered one nor receives its entries."""
    asyncio.run(lived(tmp_path))
    asyncio.run(recover(tmp_path / "1"))

    async def meet() -> None:
        network = MemoryNetwork()
        lonely, returning = cluster(tmp_path, network, 1, ()), cluster(tmp_path, network, 2)
        async with lonely as alone, returning as former:
            await alone.propose(put("new", b"1"))
            for _ in range(50):
                await asyncio.sleep(0)
            assert former.cluster_id != alone.cluster_id
            assert "new" not in await former.state()
            assert len(alone.members) == 1

    asyncio.run(meet())


def test_recovering_needs_a_node(tmp_path: Path) -> None:
    """Recovering an empty or missing directory fails and leaves no files."""

    async def empty() -> None:
        from conveyor_raft import SQLiteLogStorage

        storage = SQLiteLogStorage(tmp_path / "n")
        await storage.open(1)
        await storage.close()
        with pytest.raises(Failed, match="contains no cluster"):
            await recover(tmp_path / "n")
        with pytest.raises(Missing, match="does not exist"):
            await recover(tmp_path / "none")

    asyncio.run(empty())
    assert [path.name for path in tmp_path.iterdir()] == ["n"]


def test_backups_stay_with_the_node(left: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Recovery keeps backups, and `keep=False` leaves no copy of the original."""
    names = {path.name for path in (left / "backups").iterdir()}
    monkeypatch.chdir(left)
    asyncio.run(recover(Path(), keep=False))
    assert {path.name for path in (left / "backups").iterdir()} == names
    assert [path.name for path in left.parent.iterdir()] == [left.name]
    assert whole(left)


@pytest.mark.long
def test_a_backup_becomes_a_cluster(tmp_path: Path) -> None:
    """Members seeded from one backup agree on the cluster ID, state and generation."""
    before = asyncio.run(lived(tmp_path / "old"))

    async def backed_up() -> Path:
        network = MemoryNetwork()
        nodes = [cluster(tmp_path / "old", network, number) for number in (1, 2, 3)]
        for node in nodes:
            await node.start()
        leader = await wait_for_leader(nodes)
        path = (await Backups(leader, tmp_path / "safe").create()).path
        for node in nodes:
            await node.shutdown()
        return path

    backup = read_backup(asyncio.run(backed_up()))
    members = [Member(NodeId(number), f"memory:{number}") for number in (1, 2, 3)]
    ids = {asyncio.run(seed(tmp_path / "new" / str(n), backup, n, members)) for n in (1, 2, 3)}
    assert len(ids) == 1
    assert ids != {asyncio.run(seed(tmp_path / "other", backup, 1, members, "another word"))}

    async def go_on() -> None:
        network = MemoryNetwork()
        nodes = [cluster(tmp_path / "new", network, number) for number in (1, 2, 3)]
        for node in nodes:
            await node.start()
        leader = await wait_for_leader(nodes)
        await leader.propose(put("after", b"wards"))
        for node in nodes:
            await node.wait_applied(leader.applied_index, 10)
            assert dict(await node.state()) == {**before["state"], "after": b"wards"}
            assert node.generation == 2
        assert leader.index_shift == INDEX_GAP
        assert leader.applied_index > before["index"]
        for node in nodes:
            await node.shutdown()

    asyncio.run(go_on())


def test_a_fresh_volume_is_empty(tmp_path: Path, left: Path) -> None:
    """A directory that contains only `lost+found` counts as empty."""
    (tmp_path / "volume" / "lost+found").mkdir(parents=True)
    (file,) = (left / "backups").iterdir()
    asyncio.run(seed(tmp_path / "volume", read_backup(file), 3, [Member(NodeId(3), "a:1")]))
    assert whole(tmp_path / "volume")


def test_seeding_refuses_what_would_go_wrong(tmp_path: Path, left: Path) -> None:
    """Seeding rejects a non-empty directory, a non-member and a corrupted backup."""
    (file,) = (left / "backups").iterdir()
    backup = read_backup(file)
    with pytest.raises(Failed, match="is not empty"):
        asyncio.run(seed(left, backup, 3, [Member(NodeId(3), "a:1")]))
    with pytest.raises(Failed, match="not among the members"):
        asyncio.run(seed(tmp_path / "new", backup, 1, [Member(NodeId(3), "a:1")]))
    data = bytearray(file.read_bytes())
    data[backup.state_offset + 9] ^= 1
    file.write_bytes(data)
    with pytest.raises((BackupDamaged, Failed)):
        asyncio.run(seed(tmp_path / "new", backup, 3, [Member(NodeId(3), "a:1")]))
    assert not (tmp_path / "new").exists()
    assert io.BytesIO(data).read(8) == b"CVBACKUP"
    (tmp_path / "volume" / "lost+found").mkdir(parents=True)
    with pytest.raises((BackupDamaged, Failed)):
        asyncio.run(seed(tmp_path / "volume", backup, 3, [Member(NodeId(3), "a:1")]))
    assert [path.name for path in (tmp_path / "volume").iterdir()] == ["lost+found"]
    shutil.rmtree(left)

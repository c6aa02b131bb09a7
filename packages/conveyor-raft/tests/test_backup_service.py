"""Backups of real clusters over gRPC: taken on any node, restored on all nodes or none."""

from __future__ import annotations

import asyncio
import hashlib
import io
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from conveyor_raft import BackupServiceImpl, KeyValueCommand, KeyValueStateMachine, RaftConfig
from conveyor_raft import RaftNode as Node
from conveyor_raft.backup.backups import Backups
from conveyor_raft.backup.format import BackupFile, read_backup, write_backup
from conveyor_raft.errors import (
    BackupDamaged,
    BackupFailed,
    BackupNotFound,
    BackupUnsuitable,
    NotLeader,
    SessionExpired,
    Unreachable,
)
from conveyor_raft.events import RaftEvent
from conveyor_raft.machines.generations import INDEX_GAP
from conveyor_raft.remote import RemoteNode
from conveyor_raft.testing.certificates import Authority
from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader
from conveyor_raft.wire import backup_pb2 as pb
from conveyor_raft.wire import backup_pb2_grpc

pytestmark = pytest.mark.asyncio
put = KeyValueCommand.put
CALM = {
    "election_timeout_min_ms": 1_000,
    "election_timeout_max_ms": 2_000,
    "heartbeat_interval_ms": 100,
}
Cluster = Callable[..., AbstractAsyncContextManager[tuple[Node, list[Node]]]]


def free_addresses(count: int) -> list[str]:
    sockets = [socket.socket() for _ in range(count)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    addresses = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    for one in sockets:
        one.close()
    return addresses


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    """Return a context manager that starts nodes, and yields the leader and the followers."""

    @asynccontextmanager
    async def started(
        count: int = 3,
        *,
        name: str = "cluster",
        machine: Callable[[], Any] = KeyValueStateMachine,
        tls: Authority | None = None,
        **settings: Any,
    ) -> AsyncIterator[tuple[Node, list[Node]]]:
        addresses = free_addresses(count)
        async with AsyncExitStack() as stack:
            nodes = []
            for node_id, address in enumerate(addresses, 1):
                fields = {**CALM, **settings, "node_id": node_id, "listen_address": address}
                fields["data_dir"] = tmp_path / name / str(node_id)
                if tls is not None:
                    fields["tls"] = tls.write(tmp_path / f"tls{node_id}", node_id)
                node = Node(RaftConfig(**fields), machine(), addresses)
                nodes.append(await stack.enter_async_context(node))
            leader = await wait_for_leader(nodes, 30)
            yield leader, [node for node in nodes if node is not leader]

    return started


async def all_applied(leader: Node, others: list[Node]) -> None:
    for node in others:
        await node.wait_applied(leader.applied_index, 20)


async def states(*nodes: Node) -> list[dict[str, bytes]]:
    return [dict(await node.state()) for node in nodes]


@pytest.mark.long
async def test_a_backup_of_a_follower_is_restored_by_everybody(
    cluster: Cluster, tmp_path: Path
) -> None:
    """A follower's online backup can be downloaded, and restored through the leader."""
    async with cluster() as (leader, others):
        for number in range(20):
            await leader.propose(put(f"k{number}", b"before"))
        async with RemoteNode(others[0].address) as follower:
            info = await follower.create_backup("the twenty")
            backup = await follower.fetch_backup(info.snapshot_id, tmp_path / "b.backup")
        assert info.state.index >= leader.commit_index - 1
        assert info.description == "the twenty"
        for number in range(20):
            await leader.propose(put(f"k{number}", b"after"))
        await leader.propose(put("new", b"after"))
        async with RemoteNode(leader.address) as remote:
            uploaded = await remote.upload_backup(backup.path)
            checked = await remote.restore_backup(uploaded.snapshot_id, validate_only=True)
            assert (checked.validated_only, checked.generation, checked.index) == (True, 2, 0)
            assert "entries after the backup will be rolled back" in checked.warnings[0]
            assert (await leader.state())["new"] == b"after"
            done = await remote.restore_backup(uploaded.snapshot_id)
        assert done.generation == 2
        await all_applied(leader, others)
        expected = {f"k{number}": b"before" for number in range(20)}
        assert await states(leader, *others) == [expected] * 3
        assert {node.generation for node in (leader, *others)} == {2}
        assert {node.status().generation for node in others} == {2}
        # A slow restore advances the applied index one time slice before the event is recorded.
        await leader.propose(put("afterwards", b"works"))
        await all_applied(leader, others)
        for node in (leader, *others):
            assert RaftEvent.GENERATION_BEGAN in {e.event for e in node.events.recent()}


@pytest.mark.long
async def test_a_node_that_was_away_restores_when_it_comes_back(tmp_path: Path) -> None:
    """A restore is in the log, so a returning or restarted node applies it too."""
    addresses = free_addresses(3)

    def node(node_id: int) -> Node:
        config = RaftConfig(
            node_id=node_id,
            data_dir=tmp_path / str(node_id),
            listen_address=addresses[node_id - 1],
            **CALM,
        )
        return Node(config, KeyValueStateMachine(), addresses)

    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(node(number)) for number in (1, 2, 3)]
        leader = await wait_for_leader(nodes, 30)
        away, other = [one for one in nodes if one is not leader]
        await leader.propose(put("a", b"1"))
        backup = await Backups(leader).create()
        await leader.propose(put("a", b"2"))
        await away.shutdown()
        restored = await Backups(leader).restore(backup.header.backup_id)
        assert restored.generation == 2
        back = await stack.enter_async_context(node(away.node_id))
        await all_applied(leader, [other, back])
        assert await states(leader, other, back) == [{"a": b"1"}] * 3
        assert back.generation == 2
    async with AsyncExitStack() as stack:
        again = [await stack.enter_async_context(node(number)) for number in (1, 2, 3)]
        leader = await wait_for_leader(again, 30)
        await leader.propose(put("b", b"3"))
        await all_applied(leader, again)
        assert {one.generation for one in again} == {2}
        assert await states(*again) == [{"a": b"1", "b": b"3"}] * 3


@pytest.mark.long
async def test_a_new_cluster_takes_the_state_of_a_lost_one(
    cluster: Cluster, tmp_path: Path
) -> None:
    """A backup restores into a new cluster without reusing indexes or session IDs."""
    async with cluster(1, name="old") as (old, _):
        for number in range(30):
            await old.propose(put(f"k{number}", b"1"))
        async with old.session() as session:
            await session.propose(put("in", b"session"))
            token = session.detach()
        async with RemoteNode(old.address) as remote:
            info = await remote.create_backup()
            await remote.fetch_backup(info.snapshot_id, tmp_path / "b", pb.COMPRESSION_NONE)
    async with cluster(3, name="new") as (leader, others):
        async with RemoteNode(leader.address) as remote:
            uploaded = await remote.upload_backup(tmp_path / "b", pb.COMPRESSION_NONE)
            done = await remote.restore_backup(uploaded.snapshot_id)
            assert "the backup is from cluster" in done.warnings[0]
        await all_applied(leader, others)
        assert [len(state) for state in await states(leader, *others)] == [31] * 3
        assert leader.index_shift > INDEX_GAP
        async with leader.session() as fresh:
            assert fresh.session_id > INDEX_GAP
        with pytest.raises(SessionExpired):
            async with leader.session(resume=token) as stale:
                await stale.propose(put("in", b"the past"))


@pytest.mark.long
async def test_only_the_leader_restores_and_says_who_that_is(cluster: Cluster) -> None:
    """A follower rejects a restore with the leader's address, and changes nothing."""
    async with cluster() as (leader, others):
        await leader.propose(put("a", b"1"))
        async with RemoteNode(others[0].address) as remote:
            info = await remote.create_backup()
            with pytest.raises(NotLeader) as refused:
                await remote.restore_backup(info.snapshot_id)
        assert refused.value.leader_id == leader.node_id
        assert refused.value.leader_raft_address == leader.address
        assert leader.generation == 1


class Counter:
    """A state machine of another type."""

    machine_name = "test.counter"

    def __init__(self, version: int = 1) -> None:
        self.state = 0
        self.snapshot_version = version

    def apply(self, entry: Any) -> int:
        self.state += 1
        return self.state

    def snapshot(self) -> bytes:
        return self.state.to_bytes(8, "little")

    def restore(self, data: bytes) -> None:
        self.state = int.from_bytes(data, "little")


async def refused_by(node: Node, path: Path) -> Exception:
    """Upload and restore a backup, check that nothing changed, and return the error."""
    before = dict(await node.state()) if not isinstance(node.machine, Counter) else 0
    async with RemoteNode(node.address) as remote:
        try:
            info = await remote.upload_backup(path)
            await remote.restore_backup(info.snapshot_id)
        except Exception as error:
            assert node.generation == 1
            if not isinstance(node.machine, Counter):
                assert dict(await node.state()) == before
            return error
    raise AssertionError("it was restored")


def rewritten(backup: BackupFile, path: Path, state: bytes, **changes: Any) -> Path:
    """Write a backup with other content and valid digests."""
    header = backup.header
    header = header.model_copy(
        update={
            "state": header.state.model_copy(update=changes),
            "state_size": len(state),
            "state_sha256": hashlib.sha256(state).hexdigest(),
        }
    )
    return write_backup(path, header, io.BytesIO(state)).path


async def test_what_cannot_become_the_state_is_refused(cluster: Cluster, tmp_path: Path) -> None:
    """A backup of another machine or a newer version, or with an invalid state, is rejected."""
    async with cluster(1) as (node, _):
        await node.propose(put("a", b"1"))
        backup = await Backups(node).create()
        state = b"".join(backup.state_pieces(1 << 20))
        other = rewritten(backup, tmp_path / "other", state, machine="test.counter")
        error = await refused_by(node, other)
        assert isinstance(error, BackupUnsuitable)
        assert "'test.counter', but this cluster runs 'conveyor_raft.key_value'" in str(error)
        newer = rewritten(backup, tmp_path / "newer", state, machine_version=9)
        error = await refused_by(node, newer)
        assert isinstance(error, BackupUnsuitable)
        assert "upgrade the nodes first" in str(error)
        broken = rewritten(backup, tmp_path / "broken", state[:-2], index=5)
        error = await refused_by(node, broken)
        assert isinstance(error, BackupUnsuitable)
        assert "cannot restore the state" in str(error)
        assert "nothing was changed" in str(error)
        no_state = rewritten(backup, tmp_path / "none", b"something else", index=6)
        error = await refused_by(node, no_state)
        assert isinstance(error, BackupUnsuitable)
    async with cluster(1, name="counters", machine=Counter) as (node, _):
        error = await refused_by(node, backup.path)
        assert isinstance(error, BackupUnsuitable)


async def test_damage_is_noticed_wherever_it_happens(cluster: Cluster, tmp_path: Path) -> None:
    """Corruption before, during or after an upload is rejected, and changes nothing."""
    async with cluster(1) as (node, _):
        await node.propose(put("a", b"x" * 10_000))
        async with RemoteNode(node.address) as remote:
            info = await remote.create_backup()
            backup = await remote.fetch_backup(info.snapshot_id, tmp_path / "good")
            data = backup.path.read_bytes()
            (tmp_path / "cut").write_bytes(data[:-1])
            with pytest.raises(BackupDamaged, match="truncated"):
                await remote.upload_backup(tmp_path / "cut")
            # Send what a faulty client would.
            async with grpc.aio.insecure_channel(node.address) as channel:
                stub = backup_pb2_grpc.BackupServiceStub(channel)

                async def send(*requests: pb.UploadSnapshotRequest) -> grpc.aio.AioRpcError:
                    async def stream() -> AsyncIterator[pb.UploadSnapshotRequest]:
                        for request in requests:
                            yield request

                    with pytest.raises(grpc.aio.AioRpcError) as refused:
                        await stub.UploadSnapshot(stream(), timeout=10)
                    return refused.value

                header = pb.UploadSnapshotHeader(file_size=len(data))
                begin = pb.UploadSnapshotRequest(header=header)
                changed = data[:5_000] + b"?" + data[5_001:]
                for pieces, said in (
                    ([pb.UploadSnapshotRequest(data=data)], "does not start with a header"),
                    ([begin, pb.UploadSnapshotRequest(data=data[:-5])], "upload it again"),
                    ([begin, pb.UploadSnapshotRequest(data=data + b"x")], "more than the"),
                    ([begin, pb.UploadSnapshotRequest(data=changed)], "digest does not match"),
                    ([], "does not start with a header"),
                ):
                    error = await send(*pieces)
                    assert error.code() is grpc.StatusCode.DATA_LOSS
                    assert said in (error.details() or "")
            kept = node.config.data_dir / "backups"
            assert [path.name for path in kept.iterdir()] == [f"{info.snapshot_id}.backup"]
            # Corrupt the stored file.
            (kept / f"{info.snapshot_id}.backup").write_bytes(changed)
            with pytest.raises(BackupDamaged, match="digest does not match"):
                await remote.restore_backup(info.snapshot_id)
            with pytest.raises(BackupDamaged, match="digest does not match"):
                await remote.fetch_backup(info.snapshot_id, tmp_path / "again")
            assert not (tmp_path / "again").exists()
            await remote.delete_backup(info.snapshot_id)
            with pytest.raises(BackupNotFound):
                await remote.restore_backup(info.snapshot_id)
        assert node.generation == 1


async def test_no_room_is_said_before_the_node_suffers(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A backup never takes the space that the log needs."""
    monkeypatch.setattr("conveyor_raft.backup.store.SPARE_BYTES", 1 << 60)
    monkeypatch.setattr(
        "conveyor_raft.backup.backups.BackupStore",
        lambda directory: BackupStoreWithoutRoom(directory),
    )
    async with cluster(1) as (node, _):
        await node.propose(put("a", b"1"))
        async with RemoteNode(node.address) as remote:
            with pytest.raises(BackupFailed, match="are reserved for the log"):
                await remote.create_backup()
            assert await remote.list_backups() == []
        await node.propose(put("a", b"2"))
        assert RaftEvent.BACKUP_FAILED in {event.event for event in node.events.recent()}


def BackupStoreWithoutRoom(directory: Path) -> Any:
    from conveyor_raft.backup.store import BackupStore

    return BackupStore(directory, spare_bytes=1 << 60)


@pytest.mark.long
async def test_a_backup_without_a_leader_must_be_wanted(cluster: Cluster) -> None:
    """Without a leader, a node takes a backup only with `allow_stale`."""
    async with cluster(3) as (leader, others):
        await leader.propose(put("a", b"1"))
        await all_applied(leader, others)
        await leader.shutdown()
        await others[0].shutdown()
        async with RemoteNode(others[1].address, timeout=20) as remote:
            with pytest.raises(Exception, match=r"not confirmed|not the leader|confirmed"):
                await remote.create_backup()
            info = await remote.create_backup(allow_stale=True)
            assert info.state.index >= 2
            assert [one.snapshot_id for one in await remote.list_backups()] == [info.snapshot_id]


async def test_large_states_travel_in_pieces(cluster: Cluster, tmp_path: Path) -> None:
    """A large state is split into messages and entries within the log's payload limit."""
    blob = b"".join(number.to_bytes(4, "little") for number in range(100_000))
    async with cluster(1, max_payload_bytes=64 * 1024) as (node, _):
        for at in range(0, len(blob), 50_000):
            await node.propose(put(str(at), blob[at : at + 50_000]))
        async with RemoteNode(node.address) as remote:
            info = await remote.create_backup()
            for compression in (pb.COMPRESSION_NONE, pb.COMPRESSION_GZIP):
                path = tmp_path / str(compression)
                assert (await remote.fetch_backup(info.snapshot_id, path, compression)).size
            await node.propose(KeyValueCommand.delete("0"))
            last = node.applied_index
            await remote.restore_backup(info.snapshot_id)
        assert node.applied_index > last + 8
        assert len(await node.state()) == 8


async def test_metadata_says_what_a_backup_would_be(cluster: Cluster) -> None:
    """The metadata describes the state without taking a backup."""
    async with cluster(1) as (node, _):
        await node.propose(put("a", b"1"))
        async with RemoteNode(node.address) as remote:
            state = await remote.state_metadata()
        assert state.cluster_id == node.cluster_id
        assert (state.index, state.generation) == (node.applied_index, 1)
        assert (state.machine, state.machine_version) == ("conveyor_raft.key_value", 1)
        assert [member.node_id for member in state.members] == [1]


async def test_any_server_can_offer_it() -> None:
    """`BackupServiceImpl` needs an explicit directory for an in-memory node."""
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        with pytest.raises(ValueError, match="needs an explicit backup directory"):
            BackupServiceImpl(node)


async def test_any_server_can_serve_backups(tmp_path: Path) -> None:
    """The backup service can be added to an application's own gRPC server."""
    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        await node.propose(put("a", b"1"))
        server = grpc.aio.server()
        service = BackupServiceImpl(node, tmp_path)
        backup_pb2_grpc.add_BackupServiceServicer_to_server(service, server)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        try:
            async with RemoteNode(f"127.0.0.1:{port}") as remote:
                info = await remote.create_backup()
                await node.propose(put("a", b"2"))
                await remote.restore_backup(info.snapshot_id)
            assert dict(await node.state()) == {"a": b"1"}
            assert read_backup(tmp_path / f"{info.snapshot_id}.backup").header.state.node_id == 1
        finally:
            await server.stop(None)


async def test_who_may_not_upload_is_told_why(tmp_path: Path) -> None:
    """A rejected upload gets its real status, even if the sender is still writing."""

    def nobody(context: Any) -> None:
        raise ValueError("nobody knows you")

    async def one_piece() -> AsyncIterator[bytes]:
        yield b""

    async with memory_cluster(1, KeyValueStateMachine) as (node,):
        server = grpc.aio.server()
        service = BackupServiceImpl(node, tmp_path, check=nobody)
        backup_pb2_grpc.add_BackupServiceServicer_to_server(service, server)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            name = pb.DESCRIPTOR.services_by_name["BackupService"].full_name
            upload = channel.stream_stream(f"/{name}/UploadSnapshot")
            for _ in range(200):
                with pytest.raises(grpc.aio.AioRpcError, match="nobody knows you") as refused:
                    await upload(one_piece()).read()
                assert refused.value.code() is grpc.StatusCode.UNAUTHENTICATED
        await server.stop(None)


async def test_operators_need_a_certificate_where_nodes_have_one(
    cluster: Cluster, tmp_path: Path
) -> None:
    """Any node certificate of the cluster is accepted; none, or one of another CA, is not."""
    authority = Authority()
    async with cluster(1, tls=authority) as (node, _):
        await node.propose(put("a", b"1"))
        mine = authority.write(tmp_path / "operator", 7)
        async with RemoteNode(node.address, tls=mine) as remote:
            assert (await remote.status()).role == "leader"
            assert (await remote.create_backup()).state.index == node.applied_index
        with pytest.raises(Unreachable):
            async with RemoteNode(node.address, timeout=3) as stranger:
                await stranger.status()
        foreign = Authority("another").write(tmp_path / "foreign", 7)
        with pytest.raises(Unreachable):
            async with RemoteNode(node.address, tls=foreign, timeout=3) as stranger:
                await stranger.status()


@pytest.mark.long
async def test_restoring_goes_on_beside_traffic(cluster: Cluster) -> None:
    """Proposals succeed during a restore, and all nodes end with the same state."""
    async with cluster() as (leader, others):
        await leader.propose(put("a", b"1"))
        backup = await Backups(leader).create()
        stop = asyncio.Event()

        async def write() -> int:
            count = 0
            while not stop.is_set():
                await leader.propose(put("b", str(count).encode()))
                count += 1
            return count

        writing = asyncio.create_task(write())
        await asyncio.sleep(0)
        restored = await Backups(leader).restore(backup.header.backup_id)
        stop.set()
        assert await writing > 0
        await all_applied(leader, others)
        assert restored.generation == 2
        after = await states(leader, *others)
        assert after[0]["a"] == b"1"
        assert after[1:] == after[:1] * 2

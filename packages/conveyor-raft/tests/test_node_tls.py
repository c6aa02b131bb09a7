"""Nodes with mutual TLS form a cluster, and renew certificates without an election."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import grpc
import pytest

from conveyor_raft import KeyValueCommand, KeyValueStateMachine, RaftConfig, RaftNode
from conveyor_raft.config import TlsConfig
from conveyor_raft.core.types import Member, NodeId
from conveyor_raft.errors import RaftError
from conveyor_raft.isolated.node import IsolatedRaftNode
from conveyor_raft.remote import RemoteNode
from conveyor_raft.testing.certificates import Authority
from conveyor_raft.testing.cluster import wait_for_leader
from conveyor_raft.wire import admin_pb2, backup_pb2, backup_pb2_grpc, raft_pb2

pytestmark = pytest.mark.asyncio
CALM = {"election_timeout_min_ms": 2_000, "election_timeout_max_ms": 3_000}


def free_addresses(count: int) -> list[str]:
    sockets = [socket.socket() for _ in range(count)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    addresses = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
    for one in sockets:
        one.close()
    return addresses


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(60):
        while not condition():
            await asyncio.sleep(0.01)


async def write_for_ever(leader: RaftNode) -> None:
    number = 0
    while True:
        number += 1
        await leader.propose(KeyValueCommand.put("key", str(number).encode()))


@pytest.mark.long
async def test_a_cluster_renews_everything_within_one_term(tmp_path: Path) -> None:
    """Replacing the files rotates the CA while commands keep committing."""
    first, second = Authority("first"), Authority("second")
    both = first.pem + second.pem
    addresses = free_addresses(3)

    def issue(authority: Authority, authorities: bytes) -> list[TlsConfig]:
        return [
            authority.write(tmp_path / str(node_id), node_id, authorities=authorities)
            for node_id in (1, 2, 3)
        ]

    async with AsyncExitStack() as stack:
        nodes = []
        for node_id, tls in enumerate(issue(first, both), 1):
            config = RaftConfig(
                node_id=node_id,
                listen_address=addresses[node_id - 1],
                tls=tls.model_copy(update={"reload_interval_ms": 20}),
                **CALM,
            )
            node = RaftNode(config, KeyValueStateMachine(), addresses)
            nodes.append(await stack.enter_async_context(node))
        leader = await wait_for_leader(nodes)
        term = leader.term
        async with asyncio.TaskGroup() as group:
            writing = group.create_task(write_for_ever(leader))
            for step, authorities in enumerate((both, second.pem), 1):
                issue(second, authorities)
                await until(lambda step=step: all(reloads(node) == step for node in nodes))
                agreed = leader.applied_index
                for node in nodes:
                    await node.wait_applied(agreed + 50, timeout=60)
            writing.cancel()
        assert leader.is_leader
        assert {node.term for node in nodes} == {term}


def reloads(node: RaftNode) -> int:
    """Return a node's number of TLS reloads, capped at 2 since a partial update may count too."""
    return min(2, node.statistics().get("tls_reloads", 0))


FILES = (raft_pb2, admin_pb2, backup_pb2)
METHODS = [
    f"/{service.full_name}/{method.name}"
    for file in FILES
    for service in file.DESCRIPTOR.services_by_name.values()
    for method in service.methods
]


async def nothing() -> AsyncIterator[bytes]:
    yield b""


@pytest.mark.long
@pytest.mark.parametrize("method", METHODS)
async def test_no_call_of_the_port_is_for_strangers(tmp_path: Path, method: str) -> None:
    """Every method in the descriptors, including future ones, rejects a caller that is no node."""
    authority = Authority()
    stranger = authority.issue(uris=["spiffe://conveyor/sidecar/1"])
    tls = authority.write(tmp_path, 1)
    config = RaftConfig(
        node_id=1, listen_address="127.0.0.1:0", data_dir=tmp_path / "data", tls=tls
    )
    credentials = grpc.ssl_channel_credentials(authority.pem, stranger.key, stranger.certificate)
    name = ("grpc.ssl_target_name_override", "node-1.raft.conveyor")
    async with (
        RaftNode(config, KeyValueStateMachine()) as node,
        grpc.aio.secure_channel(node.address, credentials, options=[name]) as channel,
    ):
        call = channel.stream_stream(method)(nothing(), timeout=30)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call.read()
        assert caught.value.code() is grpc.StatusCode.PERMISSION_DENIED
        assert node.is_leader


async def test_a_backup_under_way_ends_when_its_reader_is_refused(tmp_path: Path) -> None:
    """Revoking a node ends its backup stream, and lifting that restores its access."""
    authority = Authority()
    config = RaftConfig(
        node_id=1,
        listen_address="127.0.0.1:0",
        data_dir=tmp_path / "data",
        tls=authority.write(tmp_path, 1),
        refused_nodes={2},
    )
    other = authority.issue_node(2)
    credentials = grpc.ssl_channel_credentials(authority.pem, other.key, other.certificate)
    options = [
        ("grpc.ssl_target_name_override", "node-1.raft.conveyor"),
        ("grpc.http2.bdp_probe", 0),
    ]
    async with (
        RaftNode(config, KeyValueStateMachine()) as node,
        grpc.aio.secure_channel(node.address, credentials, options=options) as channel,
    ):
        for number in range(16):
            await node.propose(KeyValueCommand.put(str(number), os.urandom(512 * 1024)))
        backups = backup_pb2_grpc.BackupServiceStub(channel)
        with pytest.raises(grpc.aio.AioRpcError, match="certificates of node 2 were revoked"):
            await backups.CreateSnapshot(backup_pb2.CreateSnapshotRequest())
        await node.reconfigure(refused_nodes=())
        made = (await backups.CreateSnapshot(backup_pb2.CreateSnapshotRequest())).snapshot
        stream = backups.StreamSnapshot(
            backup_pb2.StreamSnapshotRequest(snapshot_id=made.snapshot_id)
        )
        pieces = aiter(stream)
        await anext(pieces)
        await node.reconfigure(refused_nodes={2})
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            _ = [piece async for piece in pieces]
        assert caught.value.code() is grpc.StatusCode.UNAUTHENTICATED


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize("kind", [RaftNode, IsolatedRaftNode])
async def test_what_operators_do_is_in_the_audit_log(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: type[RaftNode]
) -> None:
    """Changes are audited with caller, address and outcome, also when isolated; reads are not."""
    authority = Authority()
    tls = authority.write(tmp_path / "1", 1)
    config = RaftConfig(
        node_id=1, listen_address="127.0.0.1:0", data_dir=tmp_path / "data", tls=tls
    )

    def lines() -> list[dict[str, Any]]:
        return [vars(one) for one in caplog.records if one.name == "conveyor.audit"]

    async with (
        kind(config, KeyValueStateMachine()) as node,
        RemoteNode(node.address, tls=authority.write(tmp_path / "7", 7)) as remote,
    ):
        await remote.status()
        made = (await remote.create_backup()).snapshot_id
        await remote.list_backups()
        fetched = await remote.fetch_backup(made, tmp_path / "fetched")
        await remote.delete_backup(made)
        await remote.upload_backup(fetched.path)
        await remote.restore_backup(made)
        await remote.change_membership(add=[Member(NodeId(2), *free_addresses(1))])
        await remote.change_membership(remove=[2])
        with pytest.raises(RaftError) as refusal:
            await remote.transfer_leadership(2)
        await until(lambda: len(lines()) >= 8)
    assert [(one["method"], one["outcome"]) for one in lines()] == [
        *(
            (f"{verb}Snapshot", "done")
            for verb in ["Create", "Stream", "Delete", "Upload", "Restore"]
        ),
        *2 * [("ChangeMembership", "done")],
        ("TransferLeadership", type(refusal.value).__name__),
    ]
    assert {one["who"] for one in lines()} == {"node 7"}
    assert all(one["address"].startswith("ipv4:127.0.0.1:") for one in lines())
    assert [lines()[at]["what"] for at in (1, 6, 7)] == [
        f"backup {made!r}",
        "members (remove 2)",
        "node 2",
    ]

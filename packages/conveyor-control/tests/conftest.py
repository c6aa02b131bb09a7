"""Fixtures for all backends: `store` is each one in turn, with injectable faults.

The S3 server is MinIO on a loopback port, with throwaway credentials.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from uuid import uuid4

import obstore.store
import pytest
import pytest_asyncio
from harness.servers.minio import CREDENTIALS, MinioServer

from control_harness.swallowing_proxy import SwallowingProxy
from conveyor_control.cluster_server import ClusterServer
from conveyor_control.store.base import ControlStore
from conveyor_control.store.bucket import BucketStore
from conveyor_control.store.directory import DirectoryStore
from conveyor_control.store.memory import MemoryStore
from conveyor_control.store.raft import RaftStore
from conveyor_control.store.remote import RemoteStore
from conveyor_control.store.remote_service import RemoteStoreService
from conveyor_control.store.urls import open_store
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_raft.machines.key_value import (
    KeyValueCommand,
    KeyValueResult,
    KeyValueState,
    KeyValueStateMachine,
)
from conveyor_raft.node import RaftNode
from conveyor_raft.testing.cluster import memory_cluster, wait_for_leader

Node = RaftNode[KeyValueCommand, KeyValueResult, KeyValueState]

BACKENDS = ["memory", "directory", "obstore", "s3", "raft", "raft follower", "raft client"]


@pytest.fixture(scope="session")
def s3_endpoint(minio: MinioServer) -> str:
    """Return the endpoint of an S3-compatible server with the bucket `control`."""
    minio.make_bucket("control")
    return minio.endpoint


@pytest_asyncio.fixture
async def swallowing_proxy() -> AsyncIterator[SwallowingProxy]:
    """Yield a proxy that can silently drop the traffic of existing connections."""
    proxy = SwallowingProxy()
    yield proxy
    await proxy.close()


@pytest.fixture(scope="session", autouse=True)
def _credentials() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for name in ("ENDPOINT", "ENDPOINT_URL", "ENDPOINT_URL_S3", "SESSION_TOKEN"):
            patch.delenv(f"AWS_{name}", raising=False)
        for name, value in CREDENTIALS.items():
            patch.setenv(name, value)
        yield


async def served(stack: AsyncExitStack, nodes: Sequence[Node]) -> RemoteStore:
    """Serve each node's store, and return a client that tries a follower first."""
    addresses = {}
    for node in sorted(nodes, key=lambda one: one.is_leader):
        server = ClusterServer(RemoteStoreService(RaftStore(node)).add_to)
        addresses[node.node_id] = await server.start("127.0.0.1:0")
        stack.push_async_callback(server.stop, 0)
    return RemoteStore(addresses)


@pytest_asyncio.fixture(params=BACKENDS)
async def store(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[FaultyStore]:
    """Yield each backend in turn; Raft is used from its leader, a follower and a client."""
    async with AsyncExitStack() as stack:
        backend: ControlStore
        nodes: list[Node] = []
        if request.param == "memory":
            backend = MemoryStore()
        elif request.param == "directory":
            backend = DirectoryStore(tmp_path / "control")
        elif request.param == "obstore":
            backend = BucketStore(obstore.store.MemoryStore())
        elif request.param == "s3":
            endpoint = request.getfixturevalue("s3_endpoint")
            backend = open_store(f"s3://control/{uuid4().hex}?endpoint={endpoint}")
        else:
            rhythm = {"heartbeat_interval_ms": 20, "election_timeout_min_ms": 100}
            cluster = memory_cluster(3, KeyValueStateMachine, **rhythm, election_timeout_max_ms=200)
            nodes = await stack.enter_async_context(cluster)
            await wait_for_leader(nodes, 60)
            for node in nodes:  # A stall must not depose the node that the store writes to.
                await node.reconfigure(election_timeout_min_ms=5000, election_timeout_max_ms=6000)
            leader = await wait_for_leader(nodes, 60)
            follower = next(node for node in nodes if node is not leader)
            backend = RaftStore(leader)
            if request.param != "raft":
                remote = await stack.enter_async_context(await served(stack, nodes))
                backend = remote
                if request.param == "raft follower":
                    backend = RaftStore(follower, leader_store=remote.led_by)
        yield FaultyStore(backend)
        await asyncio.gather(*(node.shutdown(transfer=False) for node in nodes))

"""A cluster scan returns every row once, or an error that names the missing nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from random import Random

import grpc
import pyarrow as pa
import pytest
import pytest_asyncio

from conveyor_control.errors import ScanError
from conveyor_control.kv.base import InMemoryKv
from conveyor_control.members import NodeId
from conveyor_control.peer_channels import ADDRESS_KEY, PeerChannels
from conveyor_control.scan.arrow_tables import ArrowTables
from conveyor_control.scan.cluster_scan import cluster_scan
from conveyor_control.scan.merged_scan import MergedScan
from conveyor_control.scan.query_handler import QueryHandlerSlot, ScanRequest
from conveyor_control.scan.service import RemoteScanService

pytestmark = pytest.mark.asyncio

PARTS = 32
ROWS_OF_A_PART = 50


class Cluster:
    """Nodes that own parts of a table, and learn of new assignments at different times."""

    def __init__(self) -> None:
        self.kv = InMemoryKv(NodeId(99))
        self.pool = PeerChannels()
        self.servers: dict[NodeId, grpc.aio.Server] = {}
        self.known: dict[NodeId, int] = {}
        self.assignments: list[list[NodeId]] = [[]]

    async def start(self, nodes: int) -> None:
        for number in range(1, nodes + 1):
            await self.start_node(NodeId(number))
        self.assignments = [[NodeId(1 + part % nodes) for part in range(PARTS)]]

    async def start_node(self, node: NodeId) -> None:
        server = grpc.aio.server()
        tables = ArrowTables({"t": lambda: self.table(node)}, lambda: self.known[node])
        RemoteScanService(QueryHandlerSlot(tables)).add_to(server)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        self.kv.seed(node, ADDRESS_KEY, f"127.0.0.1:{port}")
        self.servers[node], self.known[node] = server, 0

    def table(self, node: NodeId) -> pa.Table:
        """Return a node's rows under the assignment that it knows."""
        parts = [p for p, owner in enumerate(self.assignments[self.known[node]]) if owner == node]
        rows = [(part, row) for part in parts for row in range(ROWS_OF_A_PART)]
        return pa.table({"part": [p for p, _ in rows], "row": [r for _, r in rows]}, _SCHEMA)

    async def rotate(self, chance: Random) -> None:
        """Reassign parts, and inform each node after a random delay."""
        moved = [chance.choice([owner, *self.servers]) for owner in self.assignments[-1]]
        self.assignments.append(moved)
        for node in chance.sample(list(self.servers), len(self.servers)):
            await asyncio.sleep(chance.random() * 0.01)
            self.known[node] = len(self.assignments) - 1

    async def scan(self, *wanted: object, partial: bool = False, **more: int) -> MergedScan:
        request = ScanRequest("t", *wanted, **more)  # type: ignore[arg-type]
        owners = lambda: sorted(self.servers)  # noqa: E731
        return await cluster_scan(self.pool, self.kv, owners, request, partial=partial)


_SCHEMA = pa.schema([("part", pa.int64()), ("row", pa.int64())])


@pytest_asyncio.fixture
async def cluster() -> AsyncIterator[Cluster]:
    one = Cluster()
    await one.start(4)
    yield one
    await one.pool.close()
    for server in one.servers.values():
        await server.stop(None)


async def read(scan: MergedScan) -> list[tuple[int, int]]:
    async with scan:
        batches = [batch async for batch in scan]
    rows = pa.Table.from_batches(batches, scan.schema).to_pylist()
    return sorted((row["part"], row["row"]) for row in rows)


EVERY_ROW = [(part, row) for part in range(PARTS) for row in range(ROWS_OF_A_PART)]


@pytest.mark.long
async def test_rows_that_move_while_they_are_read_come_once(cluster: Cluster) -> None:
    chance = Random(15)

    async def rotate() -> None:
        while True:
            await cluster.rotate(chance)
            await asyncio.sleep(chance.random() * 0.2)

    rotating = asyncio.create_task(rotate())
    while len(cluster.assignments) < 8:
        assert await read(await cluster.scan()) == EVERY_ROW
    rotating.cancel()


async def test_filter_and_limit_are_those_of_the_whole(cluster: Cluster) -> None:
    rows = await read(await cluster.scan(None, "part >= 30 AND row < 2"))
    assert rows == [(30, 0), (30, 1), (31, 0), (31, 1)]
    assert len(await read(await cluster.scan(None, "part >= 2", limit=7))) == 7
    async with await cluster.scan([]) as scan:
        assert sum([batch.num_rows async for batch in scan]) == len(EVERY_ROW)


async def test_a_node_that_is_away_is_an_error_or_a_label(cluster: Cluster) -> None:
    """A stopped or unaddressed node fails a scan, or is listed as missing in a partial one."""
    away = NodeId(2)
    await cluster.servers[away].stop(None)
    for reason in ("node 2 at 127.0.0.1:", "node 2 has published no address"):
        with pytest.raises(ScanError, match=f"1 of 4 nodes cannot be read: {reason}"):
            await cluster.scan()
        scan = await cluster.scan(partial=True)
        assert await read(scan) == [row for row in EVERY_ROW if row[0] % 4 != 1]
        assert [name for name, why in scan.missing.items() if reason in why] == ["node 2"]
        cluster.kv.seed(away, ADDRESS_KEY, "")


async def test_nodes_that_never_agree_are_told(cluster: Cluster) -> None:
    cluster.assignments.append(cluster.assignments[0])
    cluster.known[NodeId(1)] = 1
    request = ScanRequest("t")
    with pytest.raises(
        ScanError, match=r"assignment versions 0, 1, and did not agree within 0\.1 s"
    ):
        await cluster_scan(
            cluster.pool, cluster.kv, lambda: sorted(cluster.servers), request, settle_seconds=0.1
        )


async def test_nobody_to_ask_is_no_empty_table(cluster: Cluster) -> None:
    with pytest.raises(ScanError, match="there are no nodes to scan"):
        await cluster_scan(cluster.pool, cluster.kv, list, ScanRequest("t"), partial=True)

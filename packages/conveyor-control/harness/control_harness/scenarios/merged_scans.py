"""Multi-node scans while partitions move and nodes are slow, disconnect or die.

Each node and reader learns of a new assignment after its own delay. Invariants:

* A successful scan returns every row once, up to its limit. A partial scan has no duplicates and
lacks only the rows of the nodes that it names.
* Concurrency stays within its limit, and at most one batch per node is read ahead.
* After a scan finishes or fails, no node keeps reading.
* Opening a scan takes no longer than assignment convergence plus the response times.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from functools import partial

import pyarrow as pa

from conveyor_control.errors import ScanError
from conveyor_control.scan.client import AssignmentMovedError
from conveyor_control.scan.merged_scan import MergedScan, Open, merge_scans
from conveyor_raft.testing.violated import Violated

_PARTS = 12
_ROWS = 7
_BATCH = 5
_SETTLE_SECONDS = 4.0
_ANSWER_SECONDS = 1.0
_SCHEMA = pa.schema([("row", pa.int64())])
_ALL = Counter(range(_PARTS * _ROWS))


class _Node:
    """Has the rows of its parts, by the assignment that it knows."""

    def __init__(self, cluster: _Cluster, number: int) -> None:
        self.cluster = cluster
        self.number = number
        self.version = 0
        self.down = False
        self.reading: set[_Stream] = set()

    async def open(self, wanted: int | None) -> _Stream:
        """Respond to a request for an assignment version."""
        with self.cluster.busy():
            await self.cluster.answer()
            if self.down:
                raise ScanError(f"node {self.number} cannot be reached")
            if wanted not in {None, self.version}:
                raise AssignmentMovedError(f"node {self.number} is elsewhere", self.version)
            return _Stream(self)


class _Stream:
    """What a node sends: its rows as they were when it was opened."""

    def __init__(self, node: _Node) -> None:
        self.schema = _SCHEMA
        self.assignment_version: int | None = node.version
        self.node = node
        owners = node.cluster.assignments[node.version]
        parts = [part for part, owner in enumerate(owners) if owner == node.number]
        self.rows = [part * _ROWS + row for part in parts for row in range(_ROWS)]
        self.breaks_after = -1
        if node.cluster.chance.random() < 0.05:
            self.breaks_after = node.cluster.chance.randrange(3)
        node.reading.add(self)

    def __aiter__(self) -> AsyncIterator[pa.RecordBatch]:
        return self

    async def __anext__(self) -> pa.RecordBatch:
        cluster = self.node.cluster
        with cluster.busy():
            await cluster.answer()
        if self.node.down or not self.breaks_after:
            self.breaks_after = 0
            raise ScanError(f"node {self.node.number} broke off")
        self.breaks_after -= 1
        if not self.rows:
            raise StopAsyncIteration
        batch, self.rows = self.rows[:_BATCH], self.rows[_BATCH:]
        cluster.ahead += 1
        return pa.record_batch([pa.array(batch, pa.int64())], _SCHEMA)

    async def aclose(self) -> None:
        await asyncio.sleep(0)
        self.node.reading.discard(self)


class _Busy:
    """Counts the nodes that are read at this moment."""

    def __init__(self, cluster: _Cluster) -> None:
        self._cluster = cluster

    def __enter__(self) -> None:
        self._cluster.now_read += 1
        if self._cluster.now_read > self._cluster.at_once:
            detail = f"{self._cluster.now_read}, not {self._cluster.at_once}"
            raise Violated("no more nodes are read at a time than may be", detail)

    def __exit__(self, *_: object) -> None:
        self._cluster.now_read -= 1


class _Cluster:
    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.at_once = chance.choice([1, 2, 16])
        self.now_read = 0
        self.ahead = 0
        """Batches that nodes have given, and that the reader has not taken yet."""
        self.nodes = [_Node(self, number) for number in range(5)]
        self.assignments = [[part % 3 for part in range(_PARTS)]]
        self.known = 0
        """Which assignment the reader knows."""

    def busy(self) -> _Busy:
        return _Busy(self)

    async def answer(self) -> None:
        """Wait for the duration of a response."""
        await asyncio.sleep(self.chance.random() * _ANSWER_SECONDS)

    def sources(self) -> Mapping[str, Open]:
        """Return the nodes that have rows, according to the reader's assignment."""
        owners = sorted(set(self.assignments[self.known]))
        return {f"node {number}": partial(_open, self.nodes[number]) for number in owners}

    async def live(self) -> None:
        """Move partitions, delay some updates, and take nodes down temporarily."""
        while True:
            await asyncio.sleep(self.chance.random() * 12)
            if self.chance.random() < 0.3:
                node = self.chance.choice(self.nodes)
                node.down = True
                await asyncio.sleep(self.chance.random() * 3)
                node.down = False
                continue
            moved = [
                self.chance.choice([owner, owner, *range(5)]) for owner in self.assignments[-1]
            ]
            self.assignments.append(moved)
            learning = [self.learn(node) for node in self.nodes]
            await asyncio.gather(*learning, self.learn(None))

    async def learn(self, node: _Node | None) -> None:
        """Let a node, or the reader, hear of the newest assignment."""
        await asyncio.sleep(self.chance.random() * 2)
        if node is None:
            self.known = len(self.assignments) - 1
        else:
            node.version = len(self.assignments) - 1


async def _open(node: _Node, version: int | None) -> _Stream:
    return await node.open(version)


async def run(chance: random.Random) -> int:
    """Return how many rows were read."""
    cluster = _Cluster(chance)
    living = asyncio.ensure_future(cluster.live())
    read = 0
    for _ in range(25):
        limit = chance.choice([None, None, 0, 1, 30, _PARTS * _ROWS, 1_000])
        wants_partial = chance.random() < 0.3
        began = asyncio.get_running_loop().time()
        try:
            scan = await merge_scans(
                cluster.sources,
                limit=limit,
                partial=wants_partial,
                at_once=cluster.at_once,
                settle_seconds=_SETTLE_SECONDS,
                sources_version=lambda: cluster.known,
            )
        except ScanError:
            scan = None
        took = asyncio.get_running_loop().time() - began
        if took > _SETTLE_SECONDS + 5 * _ANSWER_SECONDS + 0.1:
            raise Violated("opening ends in time", f"after {took:.1f} s")
        if scan is not None:
            read += await _read(cluster, scan, limit, may_lack=wants_partial)
        left = [node.number for node in cluster.nodes if node.reading]
        if left or cluster.now_read:
            raise Violated("nothing goes on reading after a scan", f"nodes {left}")
    living.cancel()
    return read


async def _read(cluster: _Cluster, scan: MergedScan, limit: int | None, *, may_lack: bool) -> int:
    """Read to the end, or leave early; compare the rows with those that there are."""
    rows: Counter[int] = Counter()
    leaves = cluster.chance.random() < 0.2
    cluster.ahead = 0
    try:
        async with scan:
            async for batch in scan:
                cluster.ahead -= 1
                rows.update(batch.column(0).to_pylist())
                await cluster.answer()
                if cluster.ahead > cluster.at_once + 1:
                    raise Violated("nothing is read ahead but a batch of each", f"{cluster.ahead}")
                if leaves:
                    break
    except ScanError:
        if may_lack:
            raise Violated("a partial answer is no error", "") from None
        leaves = True
    _check(cluster, scan, rows, limit, whole=not leaves)
    return rows.total()


def _check(
    cluster: _Cluster, scan: MergedScan, rows: Counter[int], limit: int | None, *, whole: bool
) -> None:
    if rows - _ALL:
        raise Violated("no row comes twice", f"{rows - _ALL}")
    if limit is not None and rows.total() > limit:
        raise Violated("the limit is that of the whole", f"{rows.total()} rows, not {limit}")
    if not whole or rows.total() == limit:
        return
    version = scan.assignment_version
    assert version is not None
    owners = cluster.assignments[version]
    lacking = {f"node {owners[row // _ROWS]}" for row in _ALL - rows}
    if not lacking <= scan.missing.keys():
        detail = f"{lacking}, and {sorted(scan.missing)} are named"
        raise Violated("who has rows that did not come is named", detail)

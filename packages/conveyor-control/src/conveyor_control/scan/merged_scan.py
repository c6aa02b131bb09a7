"""Merge the scans of many nodes into one stream that is complete or marked as partial.

Invariants:

- All nodes are opened at the same assignment version before the first row is returned. If the
  assignment changes meanwhile, all are reopened, so a row that moves between nodes appears once.
- An unavailable or interrupted node fails the scan with an error that names it. A partial result is
  returned only on request, and `missing` then lists the affected nodes.
- At most `at_once` nodes are read concurrently, in turns, with one batch of read-ahead each.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping
from types import TracebackType
from typing import Protocol, Self

import pyarrow as pa

from conveyor_control.errors import ScanError
from conveyor_control.scan.client import AssignmentMovedError
from conveyor_control.scan.row_selection import RowSelection

AT_ONCE = 16
SETTLE_SECONDS = 10.0
_PAUSE_SECONDS = 0.05


class BatchStream(Protocol):
    """The scan result of one node, such as a `RemoteBatchStream`."""

    schema: pa.Schema
    assignment_version: int | None

    def __aiter__(self) -> AsyncIterator[pa.RecordBatch]:
        """Yield batches. Raises `ScanError` if the scan is interrupted."""
        ...

    async def aclose(self) -> None:
        """Stop the remote scan."""
        ...


Open = Callable[[int | None], Awaitable[BatchStream]]
"""Opens a node's scan at an assignment version. Raises `ScanError` if it is unavailable."""


class MergedScan:
    """An async iterator over the batches of all nodes, interleaved in no particular order.

    `merge_scans` and `cluster_scan` create it. Close it with `async with` or `aclose`.
    """

    def __init__(
        self,
        streams: Mapping[str, BatchStream],
        missing: dict[str, str],
        *,
        partial: bool,
        limit: int | None,
        at_once: int,
    ) -> None:
        first = next(iter(streams.values()))
        self.schema: pa.Schema = first.schema
        self.assignment_version = first.assignment_version
        self.missing = missing
        """The nodes whose rows are missing from a partial result, with the reason for each.

        It is final only after the last batch has been read.
        """
        self._partial = partial
        self._streams = streams
        self._selection = RowSelection(first.schema, limit=limit)
        self._at_once = at_once
        self._batches = self._merged()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> pa.RecordBatch:
        return await anext(self._batches)

    async def aclose(self) -> None:
        """Stop the scan on all nodes."""
        await self._batches.aclose()
        await _close(self._streams.values())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.aclose()

    async def _merged(self) -> AsyncGenerator[pa.RecordBatch]:
        ready: _Ready = asyncio.Queue(1)
        turns = asyncio.Semaphore(self._at_once)
        tasks = [
            asyncio.create_task(_read(name, stream, ready, turns))
            for name, stream in self._streams.items()
        ]
        reading = len(tasks)
        try:
            while reading and not self._selection.full:
                name, got = await ready.get()
                if isinstance(got, pa.RecordBatch):
                    yield self._selection.pick(got)
                    continue
                reading -= 1
                if isinstance(got, ScanError) and self._partial:
                    self.missing[name] = str(got)
                elif got is not None:
                    raise got
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await _close(self._streams.values())


_Ready = asyncio.Queue[tuple[str, pa.RecordBatch | Exception | None]]
"""The queue of results by node name: a batch, an error, or None at the end."""


async def _read(name: str, stream: BatchStream, ready: _Ready, turns: asyncio.Semaphore) -> None:
    """Read a node to the end, one batch per turn."""
    batches = aiter(stream)
    going_on = True
    while going_on:
        async with turns:
            got: pa.RecordBatch | Exception | None
            try:
                got = await anext(batches, None)
            except Exception as error:
                got = error
            going_on = isinstance(got, pa.RecordBatch)
            await ready.put((name, got))


async def merge_scans(
    sources: Callable[[], Mapping[str, Open]],
    *,
    limit: int | None = None,
    assignment_version: int | None = None,
    partial: bool = False,
    at_once: int = AT_ONCE,
    settle_seconds: float = SETTLE_SECONDS,
    sources_version: Callable[[], int | None] = lambda: None,
) -> MergedScan:
    """Open scans on all nodes and merge them into one stream.

    Args:
        sources: Returns the nodes that have rows, by display name. It is called again whenever the
            assignment has changed.
        limit: The maximum total number of rows.
        assignment_version: The version to request first. If a node has a newer one, that is used
            instead.
        partial: Continue without unavailable nodes, and list them in `missing`.
        at_once: The number of nodes to read concurrently.
        settle_seconds: How long to wait for all nodes to reach the same assignment version.
        sources_version: Returns the assignment version that `sources` is based on, or None if it is
            independent of any. This detects that a newer version may have given rows to another
            node.

    Raises:
        ScanError: A node is unavailable, or the nodes do not reach the same version in time.
        FilterError: The filter or projection does not match the table.
    """
    wanted, deadline = assignment_version, asyncio.get_running_loop().time() + settle_seconds
    while True:
        known = sources_version()
        if known is not None:
            wanted = max(wanted or 0, known)
        streams, failed = await _open_all(sources(), wanted, at_once)
        moved = [one.version for one in failed.values() if isinstance(one, AssignmentMovedError)]
        there = (stream.assignment_version for stream in streams.values())
        versions = {*moved, *(one for one in there if one is not None)}
        if not moved and len(versions) <= 1 and (known is None or versions <= {known}):
            break
        await _close(streams.values())
        if asyncio.get_running_loop().time() > deadline:
            raise ScanError(
                f"the nodes are at assignment versions {', '.join(map(str, sorted(versions)))}, and"
                f" did not agree within {settle_seconds:g} s; scan again"
            )
        wanted = max(wanted or 0, *versions)
        await asyncio.sleep(_PAUSE_SECONDS)
    missing = {name: str(error) for name, error in failed.items()}
    if not streams or (missing and not partial):
        await _close(streams.values())
        raise ScanError(_refusal(missing, len(streams)))
    return MergedScan(streams, missing, partial=partial, limit=limit, at_once=at_once)


async def _open_all(
    sources: Mapping[str, Open], version: int | None, at_once: int
) -> tuple[dict[str, BatchStream], dict[str, ScanError]]:
    """Open all nodes. Return the open streams and the errors of the other nodes."""
    turns = asyncio.Semaphore(at_once)

    async def begin(open_node: Open) -> BatchStream:
        async with turns:
            return await open_node(version)

    tasks = [asyncio.create_task(begin(open_node)) for open_node in sources.values()]
    try:
        outcomes = await asyncio.gather(*tasks, return_exceptions=True)
    except asyncio.CancelledError:
        ended = await asyncio.gather(*tasks, return_exceptions=True)  # They were cancelled too.
        await _close(one for one in ended if not isinstance(one, BaseException))
        raise
    streams: dict[str, BatchStream] = {}
    failed: dict[str, ScanError] = {}
    mistakes: list[BaseException] = []
    schema: pa.Schema | None = None
    for name, outcome in zip(sources, outcomes, strict=True):
        if isinstance(outcome, ScanError):
            failed[name] = outcome
        elif isinstance(outcome, BaseException):
            mistakes.append(outcome)
        else:
            streams[name] = outcome
            schema = schema or outcome.schema
            if outcome.schema != schema:
                mistakes.append(ScanError(_difference(name, outcome.schema, schema)))
    if mistakes:
        await _close(streams.values())
        raise mistakes[0]
    return streams, failed


async def _close(streams: Iterable[BatchStream]) -> None:
    for stream in streams:
        await stream.aclose()


def _refusal(missing: Mapping[str, str], answering: int) -> str:
    if not missing:
        return "there are no nodes to scan"
    reasons = "; ".join(missing.values())
    if not answering:
        return f"no node is available: {reasons}"
    count = f"{len(missing)} of {len(missing) + answering} nodes"
    return f"{count} cannot be read: {reasons}; scan again, or request a partial result"


def _difference(name: str, schema: pa.Schema, others: pa.Schema) -> str:
    own, usual = (", ".join(f"{one.name} {one.type}" for one in each) for each in (schema, others))
    return f"the table on {name} has the columns ({own}), but other nodes have ({usual})"

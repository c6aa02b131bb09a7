"""Notifies a router's streams when its state advances.

One task reads the node's events and wakes the waiting streams, which then read the state
themselves. Only the notification is passed on, so a slow stream builds no backlog. Table streams
wait on `tables`, which computes the tables first.
"""

from __future__ import annotations

import asyncio

from conveyor_raft.node import RaftNode
from conveyor_raft.router import Outcome, RouterCommand, RouterState
from conveyor_router.monotonic_value import MonotonicValue
from conveyor_router.sidecars.table_feed import TableFeed


class StateFeed:
    """Publishes the revisions of one node. Start it with `run`."""

    def __init__(self, node: RaftNode[RouterCommand, Outcome, RouterState]) -> None:
        self._node = node
        self.state = RouterState()
        self.revision = MonotonicValue()
        self.tables = TableFeed()

    async def run(self) -> None:
        """Follow the node until it stops, then wake all streams so that they end."""
        async with asyncio.TaskGroup() as group:
            tables = group.create_task(self.tables.run(self._node.state), name="tables")
            try:
                self._take(await self._node.state())
                async for _ in self._node.watch():
                    self._take(await self._node.state())
            finally:
                self.close()
                tables.cancel()

    def close(self) -> None:
        """Close the feed and wake all streams."""
        self.revision.close()
        self.tables.close()

    def _take(self, state: RouterState) -> None:
        self.state = state
        self.revision.raise_to(state.revision)
        self.tables.note(state.table_revision)

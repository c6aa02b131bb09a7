"""Stream the changes to the replicated state since a revision.

Higher layers use this to react to changes and to stream them to operators. A watcher stores only
the last revision that it saw. The change history belongs to the state, is bounded, and is shared by
all watchers, so a slow watcher uses no extra memory. A watcher that falls behind the history gets
`WatchOverflow`, and must list the state and watch from there. The same happens after the node
installs a snapshot. The number of watchers per node is limited.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Sequence

from conveyor_raft.router import Change, Table
from conveyor_registry.errors import TooManyWatchers, WatchOverflow
from conveyor_registry.port import RaftPort

WATCHERS_MAX = 1_000


class StateWatch:
    """Streams changes to one node's replicated state.

    Args:
        raft_node: The node to watch. It does not have to be the leader.
        watchers_max: The maximum number of concurrent watchers.
    """

    def __init__(self, raft_node: RaftPort, *, watchers_max: int = WATCHERS_MAX) -> None:
        self._raft = raft_node
        self._max = watchers_max
        self._watchers = 0

    @property
    def watchers(self) -> int:
        """The current number of watchers."""
        return self._watchers

    async def changes(
        self, since: int, tables: Collection[Table] | None = None
    ) -> AsyncIterator[tuple[int, Sequence[Change]]]:
        """Yield `(revision, changes)` after each change, until the node stops.

        Args:
            since: The revision that the caller has already seen.
            tables: The tables of interest, or None for all. A change to another table still yields
                its revision, with an empty list.

        Raises:
            WatchOverflow: The changes after `since` are no longer retained.
            TooManyWatchers: The node has reached `watchers_max`.
        """
        if self._watchers >= self._max:
            raise TooManyWatchers(f"this node already has {self._max} watchers; use another node")
        self._watchers += 1
        try:
            seen = since
            events = self._raft.watch()
            while True:
                state = await self._raft.state()
                if state.revision > seen:
                    known = state.changes_since(seen)
                    if known is None:
                        raise WatchOverflow(seen)
                    seen = state.revision
                    yield seen, [one for one in known if tables is None or one.table in tables]
                    continue
                if await anext(events, None) is None:
                    return
        finally:
            self._watchers -= 1

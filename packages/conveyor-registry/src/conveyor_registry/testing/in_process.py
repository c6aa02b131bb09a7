"""An in-memory, single-node stand-in for a Raft cluster.

Use it to test code that sits above the consensus layer. As on a real node, commands are serialised
and then applied by the real state machine, so a command that cannot be logged also fails here. The
test controls the time.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from conveyor_raft.core.types import LogIndex, NodeId, RaftRole, Term
from conveyor_raft.errors import NotLeader, ShuttingDown
from conveyor_raft.machines.base import Entry
from conveyor_raft.router import Outcome, RouterCommand, RouterState, RouterStateMachine
from conveyor_raft.status import Applied, LeadershipChanged, NodeEvent
from conveyor_raft.watch import Watchers

WATCHERS_MAX = 1_000


class InProcessRaft:
    """A `RaftPort` for tests that applies each command immediately.

    Attributes:
        machine: The real state machine.
        now_ms: The wall-clock timestamp given to new entries.
        is_leader: Set this to False to make `propose` raise `NotLeader`.
    """

    def __init__(self, now_ms: int = 1_700_000_000_000) -> None:
        self.machine = RouterStateMachine()
        self.now_ms = now_ms
        self.is_leader = True
        self.proposals = 0
        self._index = 0
        self._closed = False
        self._watchers = Watchers(WATCHERS_MAX)

    async def propose(self, command: RouterCommand, *, timeout: float | None = None) -> Outcome:
        """Apply the command as the next entry."""
        if self._closed:
            raise ShuttingDown("the node is stopping")
        if not self.is_leader:
            raise NotLeader
        return self.apply(command)

    def apply(self, command: RouterCommand) -> Outcome:
        """Apply a command synchronously, regardless of `is_leader`."""
        decoded = self.machine.decode_command(self.machine.encode_command(command))
        self._index += 1
        self.proposals += 1
        try:
            return self.machine.apply(Entry(self._index, 1, self.now_ms, decoded))
        finally:
            self._watchers.notify(self._applied())

    async def state(self) -> RouterState:
        """Return the current state."""
        return self.machine.state

    def watch(self) -> AsyncIterator[NodeEvent]:
        """Yield the latest leadership status and applied index until `shutdown`."""
        role = RaftRole.LEADER if self.is_leader else RaftRole.FOLLOWER
        leadership = LeadershipChanged(role=role, term=Term(1), leader_id=NodeId(1))
        return self._watchers.add(leadership, self._applied())

    async def shutdown(self) -> None:
        """End all watches and reject further proposals."""
        self._closed = True
        self._watchers.notify(None)

    def _applied(self) -> Applied:
        return Applied(index=LogIndex(self._index))

"""The interface that the registry requires of a replicated log.

It is implemented by a `RaftNode` with a `RouterStateMachine`, and by the fake
`conveyor_registry.testing.InProcessRaft`. The same contract test runs against both.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

from conveyor_raft.router import Outcome, RouterCommand, RouterState
from conveyor_raft.status import NodeEvent


class RaftPort(Protocol):
    """A replicated log of router commands, such as a `RaftNode` with a `RouterStateMachine`."""

    @property
    def is_leader(self) -> bool:
        """Whether this node accepts proposals."""
        ...

    async def propose(self, command: RouterCommand, *, timeout: float | None = None) -> Outcome:
        """Replicate and apply a command, and return its outcome."""
        ...

    async def state(self) -> RouterState:
        """Return the applied state. It is valid until the next `await`."""
        ...

    def watch(self) -> AsyncIterator[NodeEvent]:
        """Yield the latest leadership status and applied index until the node shuts down."""
        ...

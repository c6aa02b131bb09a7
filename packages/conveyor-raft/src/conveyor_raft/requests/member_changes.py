"""The membership changes that callers of this node are waiting for.

As with commands, every caller gets one of three outcomes: the change is committed, it will not take
effect (`RejectedError`), or its outcome is unknown (`UnknownOutcome`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import Applied, Outcome, Refused, RefusedReason, Unknown
from conveyor_raft.errors import (
    ChangeRefused,
    NotLeader,
    RaftError,
    ShuttingDown,
    UnknownOutcome,
)
from conveyor_raft.requests.waiters import fail

ChangeFuture = asyncio.Future[None]


class MemberChanges:
    """The pending changes of one driver, by token. The core runs one at a time."""

    def __init__(self, core: RaftCore, not_leader: Callable[[], NotLeader]) -> None:
        self._core = core
        self._not_leader = not_leader
        self._asked: dict[int, ChangeFuture] = {}
        self._open: dict[int, ChangeFuture] = {}

    def ask(self, token: int) -> ChangeFuture:
        """Return the future of a change that the driver will `begin` in its next iteration."""
        future = self._asked[token] = asyncio.get_running_loop().create_future()
        return future

    def begin(self, change: MembershipChange, token: int) -> None:
        """Submit a change to the core."""
        future = self._asked.pop(token)
        if future.done():
            return
        try:
            answer = self._core.change_membership(change, token=token)
        except RaftError as error:
            future.set_exception(error)
            return
        if isinstance(answer, Refused):
            future.set_exception(self._error(answer.reason))
        else:
            self._open[token] = future

    def finish(self, token: int, outcome: Outcome) -> bool:
        """Complete a change, and return whether the token belonged to one."""
        future = self._open.pop(token, None)
        if future is None:
            return False
        if not future.done():
            if isinstance(outcome, Applied):
                future.set_result(None)
            elif isinstance(outcome, Unknown):
                error = UnknownOutcome(outcome.reason, outcome.first_index, outcome.term)
                future.set_exception(error)
            else:
                future.set_exception(ChangeRefused(outcome.reason))
        return True

    def abandon(self, reason: str) -> None:
        """Fail all pending changes because the node is stopping."""
        fail(tuple(self._asked.values()), ShuttingDown(reason))
        fail(tuple(self._open.values()), UnknownOutcome(reason))
        self._asked.clear()
        self._open.clear()

    def _error(self, reason: RefusedReason) -> RaftError:
        if reason is RefusedReason.NOT_LEADER:
            return self._not_leader()
        if reason is RefusedReason.FAILED:
            return ShuttingDown("this node's disk has failed; try another node")
        return ChangeRefused(reason.value)

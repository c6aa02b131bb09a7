"""A call to a node from another thread or process, and its execution on the node's event loop."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from conveyor_raft.core.types import Member
from conveyor_raft.errors import NoQuorum, NotReady, ResultNotKept, UnknownOutcome
from conveyor_raft.node import RaftNode
from conveyor_raft.status import RaftStatus

AnyNode = RaftNode[Any, Any, Any]


class NotRunning(NotReady):
    """No process is serving the shared node, so the call did not begin."""


class Call(NamedTuple):
    """The call `await function(node, seconds, *args)`. `writes` says if it can have an effect."""

    function: Callable[..., Awaitable[Any]]
    args: tuple[Any, ...]
    writes: bool

    @property
    def repeatable(self) -> bool:
        """Whether a rejection proves that no part of the call had an effect."""
        return self.function is not custom

    async def perform(self, node: AnyNode, seconds: float) -> Any:
        """Return a copy of the result, because it may refer to state that keeps changing."""
        result = await self.function(node, seconds, *self.args)
        try:
            return copy.deepcopy(result)
        except Exception as error:
            raise self.unusable_result(error) from error

    def unusable_result(self, error: Exception) -> Exception:
        """Return the exception for a result that cannot be passed to the caller."""
        problem = f"cannot be copied to the caller ({error}); return plain data, such as a list"
        if self.writes:
            return ResultNotKept(f"the call succeeded, but its result {problem}")
        return TypeError(f"the result of the read {problem}")

    def interrupted(self, reason: str) -> Exception:
        """Return the exception for a call that began but got no response."""
        return UnknownOutcome(reason) if self.writes else NoQuorum(reason)


async def propose(node: AnyNode, seconds: float, command: Any) -> Any:
    """Propose a command."""
    return await node.propose(command, timeout=seconds)


async def propose_many(node: AnyNode, seconds: float, commands: list[Any]) -> Any:
    """Propose several commands."""
    return await node.propose_many(commands, timeout=seconds)


async def read(
    node: AnyNode, seconds: float, options: dict[str, Any], function: Callable[..., Any], *args: Any
) -> Any:
    """Call a function on the state."""
    return await node.read(lambda state: function(state, *args), timeout=seconds, **options)


async def status(node: AnyNode, seconds: float) -> RaftStatus:
    """Return the node's status."""
    return node.status()


async def wait_for_leader(node: AnyNode, seconds: float) -> Member:
    """Wait for a leader."""
    try:
        return await node.wait_for_leader(seconds)
    except TimeoutError:
        reason = "; ".join(node.status().waiting_for) or "check that a majority is running"
        raise TimeoutError(f"node {node.node_id} knows no leader: {reason}") from None


async def custom(
    node: AnyNode, seconds: float, function: Callable[..., Awaitable[Any]], *args: Any
) -> Any:
    """Run a coroutine function of the application."""
    try:
        async with asyncio.timeout(seconds):
            return await function(node, *args)
    except TimeoutError:
        raise UnknownOutcome("the function timed out") from None

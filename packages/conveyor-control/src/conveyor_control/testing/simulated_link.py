"""`SimulatedLink`: barrier RPCs between simulated processes, with delay and loss."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

from conveyor_control.barrier.grpc_calls import BarrierListener
from conveyor_control.barrier.messages import BarrierAck, BarrierAnnouncement
from conveyor_control.members import NodeId
from conveyor_control.testing.simulated_host import SimulatedHost

T = TypeVar("T")


class Callee(NamedTuple):
    """The target of a call: its process and its handler."""

    host: SimulatedHost
    listener: BarrierListener


class SimulatedLink:
    """A `BarrierLink` of one process."""

    def __init__(
        self,
        chance: random.Random,
        caller: SimulatedHost,
        node: NodeId,
        find: Callable[[NodeId], Callee],
        is_lost: Callable[[NodeId, NodeId], bool],
    ) -> None:
        """Make calls as `node`. `is_lost(sender, receiver)` decides each message's fate.

        A lost request still arrives up to ten seconds late, after its sender has timed out.
        """
        self._chance = chance
        self._caller = caller
        self._node = node
        self._find = find
        self._is_lost = is_lost

    async def prepare(self, to: NodeId, said: BarrierAnnouncement, seconds: float) -> BarrierAck:
        """Send Prepare and return the response."""
        return await self._call(to, seconds, lambda other: other.answer_prepare(self._node, said))

    async def announce(self, to: NodeId, said: BarrierAnnouncement, seconds: float) -> None:
        """Announce any other phase."""
        await self._call(to, seconds, lambda other: other.hear(self._node, said))

    async def _call(
        self, to: NodeId, seconds: float, call: Callable[[BarrierListener], Awaitable[T]]
    ) -> T:
        await self._caller.step()
        callee = self._find(to)
        # The receiver owns the delivery, so the sender cannot cancel it.
        message = callee.host.spawn(self._deliver(to, callee, call))
        message.add_done_callback(lambda done: done.cancelled() or done.exception())
        await asyncio.wait([message], timeout=seconds)
        await self._caller.step()
        if not message.done() or message.cancelled() or self._is_lost(to, self._node):
            raise ConnectionError("simulated: no answer")
        return message.result()

    async def _deliver(
        self, to: NodeId, callee: Callee, call: Callable[[BarrierListener], Awaitable[T]]
    ) -> T:
        if self._is_lost(self._node, to):
            await asyncio.sleep(self._chance.random() * 10)
        await callee.host.step()
        return await call(callee.listener)

"""The line to one member, where no real connection can be made to fail at the right moment."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest

from conveyor_raft.testing.listener import Listener
from conveyor_raft.transport.outbox import Outbox
from conveyor_raft.transport.peer import Peer, _Connection

pytestmark = pytest.mark.asyncio


class BreakingStream:
    """Breaks when nobody wants to read it any more."""

    async def read(self) -> Any:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            raise asyncio.InvalidStateError("the call has ended") from None


class BreakingPeer(Peer):
    async def _connect(self) -> _Connection:
        return _Connection(BreakingStream(), AsyncExitStack())


class EndedStream:
    """Has ended."""

    async def read(self) -> None:
        return None


class FailingPeer(Peer):
    """Its streams end, and fail who still writes to them; between two it waits as it does."""

    lines = 0

    async def _connect(self) -> _Connection:
        await self._pause(0.001)
        self.lines += 1
        return _Connection(EndedStream(), AsyncExitStack())

    async def _write(self, line: _Connection) -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            raise asyncio.InvalidStateError("the call has ended") from None


@pytest.mark.virtual_time
async def test_it_connects_again_whatever_ended_the_line(listener: Callable[..., Listener]) -> None:
    """Also when the end is told twice, by the reader and by the writer."""
    peer = FailingPeer(listener(2).member(), listener(1), Outbox(1024), dial=None, greet=None)
    async with asyncio.timeout(10):
        while peer.lines < 3:
            await asyncio.sleep(0.001)
            assert not peer._task.done()
        await asyncio.wait([peer.stop()])


async def test_it_stops_although_its_line_breaks_at_that_moment(
    listener: Callable[..., Listener],
) -> None:
    """Or a node could not be shut down."""
    a = listener(1)
    peer = BreakingPeer(listener(2).member(), a, Outbox(1024), dial=None, greet=None)
    async with asyncio.timeout(10):
        while not peer.outbox.connected:
            await asyncio.sleep(0)
        await asyncio.sleep(0)
        (stopped,), _ = await asyncio.wait([peer.stop()])
    assert stopped.cancelled() or stopped.exception() is None

"""The connection to one peer, with fake streams that fail at exact moments."""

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
    """A stream that raises when its read is cancelled."""

    async def read(self) -> Any:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            raise asyncio.InvalidStateError("the call has ended") from None


class BreakingPeer(Peer):
    async def _connect(self) -> _Connection:
        return _Connection(BreakingStream(), AsyncExitStack())


class EndedStream:
    """A stream that has already ended."""

    async def read(self) -> None:
        return None


class FailingPeer(Peer):
    """A peer whose streams end at once, and whose writer raises when cancelled."""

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
    """The peer reconnects even if both its reader and its writer report the failure."""
    peer = FailingPeer(listener(2).member(), listener(1), Outbox(1024), dial=None, greet=None)
    async with asyncio.timeout(10):
        while peer.lines < 3:
            await asyncio.sleep(0.001)
            assert not peer._task.done()
        await asyncio.wait([peer.stop()])


async def test_it_stops_although_its_line_breaks_at_that_moment(
    listener: Callable[..., Listener],
) -> None:
    """A failure during `stop` does not prevent the shutdown."""
    a = listener(1)
    peer = BreakingPeer(listener(2).member(), a, Outbox(1024), dial=None, greet=None)
    async with asyncio.timeout(10):
        while not peer.outbox.connected:
            await asyncio.sleep(0)
        await asyncio.sleep(0)
        (stopped,), _ = await asyncio.wait([peer.stop()])
    assert stopped.cancelled() or stopped.exception() is None

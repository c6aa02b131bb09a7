"""Closing a meeting closes its row connection, even if the closing task is cancelled."""

from __future__ import annotations

import asyncio
import socket

import pytest

from conveyor_control.scan.row_connection import RowConnection
from conveyor_control.scan.row_offer import Meeting

pytestmark = pytest.mark.asyncio


@pytest.mark.parametrize("come_about", [True, False])
async def test_a_meeting_ended_by_a_task_that_is_cancelled_leaves_no_connection(
    come_about: bool,
) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as reader,
    ):
        connected = listener.accept()[0]

        async def coming() -> RowConnection:
            try:
                await asyncio.sleep(0 if come_about else 60)
            except asyncio.CancelledError:
                await asyncio.sleep(0)  # The connection arrives at the last moment.
            return RowConnection(connected, 1.0)

        meeting = Meeting(coming())
        for _ in range(3):
            await asyncio.sleep(0)
        ending = asyncio.create_task(meeting.aclose())
        await asyncio.sleep(0)
        ending.cancel()
        await asyncio.gather(ending, return_exceptions=True)
        for _ in range(5):
            await asyncio.sleep(0)
        assert connected.fileno() == -1
        assert reader.recv(1) == b""

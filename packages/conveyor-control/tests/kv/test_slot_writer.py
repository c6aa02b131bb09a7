"""Slots are written in the background, despite store errors."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_control.errors import StoreUnavailable
from conveyor_control.kv.base import InMemoryKv
from conveyor_control.kv.slot_writer import SlotWriter
from conveyor_control.members import NodeId


class RefusingKv(InMemoryKv):
    """A store that raises the given errors, one for each write, and then works."""

    def __init__(self, *errors: Exception) -> None:
        super().__init__(NodeId(1))
        self.errors = [*errors]

    async def write(self, key: str, value: str) -> None:
        if self.errors:
            raise self.errors.pop(0)
        await super().write(key, value)


@pytest.mark.virtual_time
@pytest.mark.asyncio
async def test_what_no_slot_takes_does_not_keep_other_texts_from_being_written() -> None:
    kv = RefusingKv(ValueError("too long"), StoreUnavailable("for a moment"))
    writer = SlotWriter(kv)
    writer.start()
    writer.write("barrier", "x" * 9_999)
    writer.write("address", "host:1")
    async with asyncio.timeout(5):
        while await kv.read_from(NodeId(1), "address") != "host:1":
            await asyncio.sleep(0.01)
    assert await kv.read_from(NodeId(1), "barrier") is None
    await writer.close()

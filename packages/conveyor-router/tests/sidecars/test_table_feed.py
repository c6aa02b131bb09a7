"""When table streams are woken."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from conveyor_raft.router import RouterCommand, RouterState
from conveyor_registry.testing import InProcessRaft
from conveyor_router.sidecars import table_feed
from conveyor_router.sidecars.table_feed import Listener, TableFeed


class World:
    """A state with a feed, and a listener for each sidecar."""

    def __init__(self, sidecars: int) -> None:
        self.raft = InProcessRaft()
        self.feed = TableFeed()
        self.sidecar_ids = [f"sidecar-{number}" for number in range(sidecars)]

    async def state(self) -> RouterState:
        return self.raft.machine.state

    def register(self, sidecar_id: str) -> None:
        self.raft.apply(
            RouterCommand.RegisterSidecar(sidecar_id=sidecar_id, boot_id="b", endpoint="host:1")
        )
        self.feed.note(self.raft.machine.state.table_revision)

    @contextmanager
    def followed(self) -> Iterator[list[Listener]]:
        with ExitStack() as stack:
            listeners = [
                stack.enter_context(self.feed.listener(one, always=False))
                for one in self.sidecar_ids
            ]
            running = asyncio.create_task(self.feed.run(self.state))
            try:
                yield listeners
            finally:
                running.cancel()


@pytest.mark.asyncio
async def test_changes_that_come_in_one_go_are_told_in_one_go(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Tables are built once, however many sidecars return in quick succession."""
    monkeypatch.setattr(table_feed, "GATHERED_PER_SIDECAR_S", 60.0)
    monkeypatch.setattr(table_feed, "GATHERED_MAX_S", 60.0)
    world = World(200)
    with world.followed():
        for one in world.sidecar_ids:
            world.register(one)
            await asyncio.sleep(0)
            assert world.feed.revision.value == 0
        assert await world.feed.revision.wait_above(0, 10)
        assert world.feed.revision.value == world.raft.machine.state.table_revision


@pytest.mark.asyncio
async def test_changes_that_do_not_end_are_told_nevertheless() -> None:
    """The debounce has a maximum delay."""
    world = World(20)
    with world.followed():
        async with asyncio.timeout(10):
            number = 0
            while world.feed.revision.value < 3:
                world.register(f"another-{(number := number + 1)}")
                await asyncio.sleep(0)


@pytest.mark.asyncio
async def test_when_changes_pause_everybody_hears_how_far_the_router_is() -> None:
    """Until then, only the affected sidecars are woken."""
    world = World(20)
    with world.followed() as listeners:
        async with asyncio.timeout(10):
            first, *others = listeners
            hearing = [asyncio.create_task(one.wait(10)) for one in others]
            world.register(world.sidecar_ids[0])
            assert await first.wait(10)
            assert not any(one.done() for one in hearing)
            assert all(await asyncio.gather(*hearing))

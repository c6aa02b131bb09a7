"""Dead letters expire by age, and a wrong clock never makes them older."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from conveyor_sidecar.core.table import Table
from conveyor_sidecar.data_plane.server import DataPlane
from conveyor_sidecar.dead_letters import (
    DeadLetter,
    DeadLetterLimits,
    DeadLetterStore,
    KeptLetter,
    dead_letters,
)
from conveyor_sidecar.dead_letters.age_clock import STEADY_MS, TOLERANCE_MS, AgeClock
from conveyor_sidecar.errors import DeadLetterError
from conveyor_sidecar.routing import ClientPool
from conveyor_sidecar.routing.routing_table import Routes, RoutingTable

LETTER = DeadLetter("flights", "enrich", "no", at_ms=0, record=b"abc")

HOUR_S, DAY_S = 3_600, 86_400
NOW_S = 1_800_000_000


class Machine:
    """A machine whose wall clock can be set, and may be wrong."""

    def __init__(self, wall_s: float = NOW_S) -> None:
        self.wall_s, self.running_s = wall_s, 5.0

    def clock(self) -> AgeClock:
        return AgeClock(lambda: self.wall_s, lambda: self.running_s)

    def store(self, directory: Path) -> DeadLetterStore:
        """Return the store of a process that starts now."""
        return DeadLetterStore(directory, self.clock())

    def pass_time(self, seconds: float) -> None:
        self.wall_s += seconds
        self.running_s += seconds

    async def run(self, store: DeadLetterStore, seconds: float) -> None:
        """Advance time, and let the store observe it."""
        self.pass_time(seconds)
        await store.follow_clock()


async def numbers(store: DeadLetterStore) -> list[int]:
    """Return the numbers of the stored letters."""
    page, _ = await store.read("flights")
    return [kept.number for kept in page if isinstance(kept, KeptLetter)]


@pytest.mark.asyncio
async def test_old_segments_go_by_age_and_are_counted(tmp_path: Path) -> None:
    """Letters expire by age, a whole segment at a time."""
    machine = Machine()
    store = machine.store(tmp_path)
    await store.append("flights", [LETTER])
    await machine.run(store, 3 * HOUR_S)
    await store.close()
    again = machine.store(tmp_path)
    await again.load()
    await machine.run(again, HOUR_S)
    await again.append("flights", [LETTER])
    limits = DeadLetterLimits(keep_ms=5 * HOUR_S * 1000)
    await again.expire("flights", limits=limits)
    assert await numbers(again) == [0, 1]
    await machine.run(again, 2 * HOUR_S)
    await again.expire("flights", limits=limits)
    assert await numbers(again) == [1]
    assert again.statistics()["expired_segments_total"] == 1
    await again.close()


@pytest.mark.asyncio
async def test_letters_of_a_quiet_pipeline_go_by_age_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Letters expire even if no new one arrives, but not before the sidecar has a table.

    A removed pipeline's letters keep its last retention, or the default.
    """
    monkeypatch.setattr(dead_letters, "EXPIRY_INTERVAL_S", 0.001)
    machine, table, peers = Machine(), RoutingTable(), ClientPool()
    short, long = (DeadLetterLimits(keep_ms=days * DAY_S * 1000) for days in (1, 90))
    plane = DataPlane(lambda event: None, "127.0.0.1:0")
    letters = dead_letters.DeadLetters(
        tmp_path,
        table,
        lambda event: None,
        peers=peers,
        release=AsyncMock(),
        on_redrive=lambda: None,
        sidecar_id="a",
        clock=machine.clock(),
    )
    await letters.open(plane)
    for pipeline in ("flights", "former", "flights"):
        await letters.store.append(pipeline, [LETTER])
    await letters.store.append("patient", [LETTER], limits=long)
    assert letters.store.next_number("flights") == 2
    machine.pass_time(8 * DAY_S)
    await asyncio.sleep(0.05)
    assert len(letters.held()) == 3
    table.swap(Routes(table=Table(revision=1), dead_letters={"flights": short}))
    async with asyncio.timeout(10):
        while letters.statistics()["dead_letter_segments_expired_total"] < 2:
            await asyncio.sleep(0.001)
    await asyncio.sleep(0.05)
    assert [held.pipeline for held in letters.held()] == ["patient"]
    await letters.store.append("flights", [LETTER])
    (kept,), _ = await letters.store.read("flights")
    assert (kept.number, kept.letter) == (2, LETTER)
    await letters.close()
    await plane.stop(0)
    await peers.close()


@pytest.mark.asyncio
async def test_how_long_letters_are_kept_outlives_the_process(tmp_path: Path) -> None:
    """The latest retention applies after a restart, even if the pipeline is unknown."""
    machine = Machine()
    for days, kept in ((90, True), (30, False)):
        store = machine.store(tmp_path)
        limits = DeadLetterLimits(keep_ms=days * DAY_S * 1000)
        await store.append("flights", [LETTER], limits=limits)
        await store.close()
        again = machine.store(tmp_path)
        await again.load()
        await machine.run(again, 80 * DAY_S)
        await again.expire("flights")
        assert bool(again.held()) is kept
        await again.close()


@pytest.mark.asyncio
@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize(("begin_s", "jump_s"), [(NOW_S, NOW_S), (0, NOW_S), (NOW_S, -NOW_S)])
async def test_no_jump_of_the_clock_makes_letters_older(
    begin_s: int, jump_s: int, restarted: bool, tmp_path: Path
) -> None:
    """Letters are kept for their full retention across clock jumps, with or without a restart."""
    machine = Machine(begin_s)
    store = machine.store(tmp_path)
    await store.load()
    await store.append("flights", [LETTER])
    await machine.run(store, 6 * DAY_S)
    machine.wall_s += jump_s
    await store.expire("flights")
    if restarted:
        await store.close()
        store = machine.store(tmp_path)
        await store.load()
    for _ in range(2):
        await machine.run(store, HOUR_S)
        await store.expire("flights")
        assert await numbers(store) == [0]
    await machine.run(store, 7 * DAY_S)
    await store.expire("flights")
    assert await numbers(store) == []
    await store.close()


@pytest.mark.asyncio
async def test_a_letter_written_between_two_jumps_is_not_old(tmp_path: Path) -> None:
    """A letter written while the clock was briefly in 1970 does not expire early."""
    machine = Machine()
    store = machine.store(tmp_path)
    await machine.run(store, DAY_S)
    machine.wall_s -= NOW_S
    await store.append("flights", [LETTER])
    machine.wall_s += NOW_S
    await machine.run(store, 60)
    await store.expire("flights")
    assert await numbers(store) == [0]
    await store.close()


@pytest.mark.asyncio
async def test_nothing_expires_until_the_clock_is_steady(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Expiry pauses while the clock is unsteady, with one warning for each episode."""
    machine = Machine()
    store = machine.store(tmp_path)
    await store.append("flights", [LETTER])
    await machine.run(store, 8 * DAY_S)
    for _ in range(3):
        machine.wall_s += 2 * TOLERANCE_MS / 1000
        await machine.run(store, STEADY_MS / 1000 - 1)
        await store.expire("flights")
        assert await numbers(store) == [0]
    (warning,) = caplog.messages
    assert "jumped ahead by 20 s" in warning
    assert "set it" in warning
    machine.wall_s += TOLERANCE_MS / 1000
    await machine.run(store, STEADY_MS / 1000)
    await store.expire("flights")
    assert await numbers(store) == []
    machine.wall_s -= DAY_S
    await store.follow_clock()
    assert "jumped back by 1.0 days" in caplog.messages[1]
    await store.close()


@pytest.mark.asyncio
@pytest.mark.parametrize("restarted", [False, True])
async def test_letters_whose_dates_cannot_follow_the_clock_stay(
    restarted: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If file times cannot be adjusted after a clock jump, letters stay and that is retried.

    This happens on a volume whose files belong to another user. The sidecar still starts and stores
    letters.
    """
    machine = Machine()
    store = machine.store(tmp_path)
    await store.append("flights", [LETTER])
    await machine.run(store, HOUR_S)

    def refuse(*_: object, **__: object) -> None:
        raise PermissionError(1, "Operation not permitted")

    monkeypatch.setattr(os, "utime", refuse)
    machine.wall_s += NOW_S
    if restarted:
        await store.close()
        store = machine.store(tmp_path)
        await store.load()
    for _ in range(3):
        with pytest.raises(DeadLetterError, match="user must own the files"):
            await machine.run(store, HOUR_S)
        await store.expire("flights")
    await store.append("other", [LETTER])
    monkeypatch.undo()
    for _ in range(2):
        await machine.run(store, HOUR_S)
        await store.expire("flights")
    assert await numbers(store) == [0]
    assert len(store.held()) == 2
    await store.close()

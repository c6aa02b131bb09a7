"""Spilled frames on a real disk are read back unchanged, and deleted when unneeded."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from conveyor_sidecar.core.effects import ForgetSpilled, ReadSpilled, SpillFrame
from conveyor_sidecar.core.events import Event, FrameSpilled, SpilledRead, SpillFailed
from conveyor_sidecar.errors import DataDirectoryError, SpoolError
from conveyor_sidecar.spool import Spool
from sidecar_harness.harness import frame_of

FRAME = frame_of("a1", "b1", keyed=True)


class Shell:
    """A collector of a spool's events and fatal errors."""

    def __init__(self, directory: Path) -> None:
        self.heard: asyncio.Queue[Event | BaseException] = asyncio.Queue(16)
        self.spool = Spool(directory, self.heard.put_nowait, self.heard.put_nowait)

    async def answer(self) -> Event | BaseException:
        async with asyncio.timeout(20):
            return await self.heard.get()


@pytest.mark.asyncio
async def test_a_frame_comes_back_as_it_was(tmp_path: Path) -> None:
    """A frame is read back with every column, and forgetting it deletes its file."""
    shell = Shell(tmp_path / "spill")
    shell.spool.spill(SpillFrame(7, FRAME))
    assert await shell.answer() == FrameSpilled(7)
    assert len(list(tmp_path.rglob("*.frame"))) == 1
    shell.spool.read(ReadSpilled(7))
    assert await shell.answer() == SpilledRead(7, FRAME)
    shell.spool.forget(ForgetSpilled(7))
    shell.spool.spill(SpillFrame(8, FRAME))
    shell.spool.forget(ForgetSpilled(8))
    await shell.spool.close()
    assert not list(tmp_path.rglob("*.frame"))


@pytest.mark.asyncio
async def test_a_disk_that_refuses_is_told_and_tried_again(tmp_path: Path) -> None:
    """A failed spill is reported, and a later one succeeds."""
    blocked = tmp_path / "spill"
    shell = Shell(blocked)
    blocked.write_text("in the way")
    shell.spool.spill(SpillFrame(1, FRAME))
    answer = await shell.answer()
    assert isinstance(answer, SpillFailed)
    assert str(blocked) in answer.reason
    blocked.unlink()
    shell.spool.spill(SpillFrame(2, FRAME))
    assert await shell.answer() == FrameSpilled(2)
    await shell.spool.close()


@pytest.mark.parametrize("damage", ["flipped", "cut", "gone"])
@pytest.mark.asyncio
async def test_a_damaged_frame_ends_the_process(tmp_path: Path, damage: str) -> None:
    """A damaged frame is fatal, so that its senders redeliver the records instead of losing
    them.
    """
    shell = Shell(tmp_path)
    shell.spool.spill(SpillFrame(1, FRAME))
    await shell.answer()
    (path,) = tmp_path.glob("*.frame")
    data = bytearray(path.read_bytes())
    data[-1] ^= 1
    if damage == "gone":
        path.unlink()
    else:
        path.write_bytes(data if damage == "flipped" else data[:-3])
    shell.spool.read(ReadSpilled(1))
    answer = await shell.answer()
    assert isinstance(answer, SpoolError)
    assert "will be redelivered" in str(answer)
    await shell.spool.close()


@pytest.mark.asyncio
async def test_what_a_former_life_left_is_deleted(tmp_path: Path) -> None:
    """Frames of a previous run are deleted at startup, and other files are kept."""
    (tmp_path / "12.frame").write_bytes(b"old")
    (tmp_path / "notes.txt").write_text("mine")
    shell = Shell(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["notes.txt"]
    await shell.spool.close()
    (tmp_path / "13.frame").mkdir()
    with pytest.raises(DataDirectoryError, match="delete them"):
        Shell(tmp_path)

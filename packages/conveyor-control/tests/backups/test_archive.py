"""Archived versions of a file are atomic, and a stale leader cannot add one."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from conveyor_control.backups.archive import LEFTOVER_SECONDS, PART_BYTES, Archive
from conveyor_control.errors import Fenced, StoreError, UnreadableObject
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_control.testing.manual_clock import ManualClock

pytestmark = pytest.mark.asyncio


class Kept:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.clock = ManualClock()
        self.store = FaultyStore(MemoryStore())
        self.archive = Archive(self.store, "routers", clock=self.clock)

    def file(self, content: bytes) -> Path:
        path = self.folder / "source"
        path.write_bytes(content)
        return path

    async def fetched(self) -> bytes:
        newest = await self.archive.newest()
        assert newest is not None
        await self.archive.fetch(newest, self.folder / "back")
        return (self.folder / "back").read_bytes()


@pytest.fixture
def kept(tmp_path: Path) -> Kept:
    return Kept(tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("size", [0, 1, PART_BYTES, 5 * PART_BYTES + 1])
async def test_a_file_comes_back_as_it_was(kept: Kept, size: int) -> None:
    content = os.urandom(size)
    saved = await kept.archive.save(kept.file(content), {"pipelines": 3}, token=1)
    assert (saved.number, saved.size, saved.facts) == (1, size, {"pipelines": 3})
    assert saved == await kept.archive.newest()
    assert await kept.fetched() == content


async def test_a_deposed_leader_saves_nothing(kept: Kept) -> None:
    await kept.archive.save(kept.file(b"present"), {}, token=7)
    with pytest.raises(Fenced, match="6 is older than 7"):
        await kept.archive.save(kept.file(b"past"), {}, token=6)
    assert await kept.fetched() == b"present"


async def test_a_leader_deposed_while_it_uploads_saves_nothing(kept: Kept) -> None:
    other = Archive(kept.store, "routers", clock=kept.clock)

    async def overtake(call: str, key: str) -> None:
        if call == "create":
            kept.store.before = None
            path = kept.folder / "newer"
            path.write_bytes(b"present")
            await other.save(path, {}, token=8)

    kept.store.before = overtake
    with pytest.raises(Fenced):
        await kept.archive.save(kept.file(b"past"), {}, token=7)
    assert await kept.fetched() == b"present"


async def test_a_save_that_breaks_off_leaves_the_last_version(kept: Kept) -> None:
    await kept.archive.save(kept.file(b"whole"), {}, token=1)
    kept.store.writes_fail = True
    with pytest.raises(StoreError):
        await kept.archive.save(kept.file(b"half"), {}, token=1)
    kept.store.writes_fail = False
    assert await kept.fetched() == b"whole"


async def test_a_damaged_part_is_told_and_leaves_no_file(kept: Kept) -> None:
    saved = await kept.archive.save(kept.file(b"content"), {}, token=1)
    key = f"routers/files/{saved.folder}/000000.z"
    await kept.store.delete([key])
    with pytest.raises(UnreadableObject, match="missing"):
        await kept.fetched()
    await kept.store.create(key, b"something else")
    with pytest.raises(UnreadableObject, match="damaged"):
        await kept.fetched()
    assert [path.name for path in kept.folder.iterdir()] == ["source"]


async def test_old_versions_go_and_the_newest_stay(kept: Kept) -> None:
    for number in range(20):
        await kept.archive.save(kept.file(b"%d" % number), {}, token=1)
    await kept.archive.prune(3)
    versions = await kept.archive.versions()
    assert [version.number for version in versions] == [20, 19, 18]
    assert len(await kept.store.list("routers/files/")) == 3
    assert await kept.fetched() == b"19"


async def test_what_a_dead_saver_left_goes_after_a_day(kept: Kept) -> None:
    await kept.archive.save(kept.file(b"whole"), {}, token=1)
    left = "routers/files/00000000000000000001-dead/000000.z"
    await kept.store.create(left, b"half")
    await kept.archive.prune(3)
    assert await kept.store.read(left)
    kept.clock.advance(LEFTOVER_SECONDS)
    await kept.archive.prune(3)
    assert await kept.store.read(left) is None
    assert await kept.fetched() == b"whole"


async def test_a_foreign_or_newer_record_is_told(kept: Kept) -> None:
    key = "routers/versions/v0000000000000001.json"
    await kept.store.create(key, b"hello")
    with pytest.raises(UnreadableObject, match=key):
        await kept.archive.newest()
    await kept.store.delete([key])
    await kept.store.create(key, b'{"format": 2}')
    with pytest.raises(UnreadableObject, match="newer release"):
        await kept.archive.newest()

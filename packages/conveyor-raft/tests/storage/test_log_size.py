"""The log file shrinks when its space is no longer needed."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from pathlib import Path

import pytest

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import SnapshotMeta
from conveyor_raft.core.output import Write
from conveyor_raft.core.types import HardState, LogIndex, Member, NodeId, Term
from conveyor_raft.storage import log_database
from conveyor_raft.storage.sqlite import SQLiteLogStorage

pytestmark = pytest.mark.asyncio
MakeFrame = Callable[..., Frame]
VALUE = "x" * 100_000


async def grown(path: Path, frame: MakeFrame) -> SQLiteLogStorage:
    """A log with 50 large values, 5 MB, and a small one."""
    storage = SQLiteLogStorage(path)
    await storage.open(1)
    await storage.write(Write(0, HardState(Term(1), None), None, None, ()))
    for index in range(1, 51):
        await storage.write(Write(index, None, None, None, (frame(index, text=VALUE),)))
    meta = SnapshotMeta(LogIndex(50), Term(1), 1, Membership((Member(NodeId(1), "n1:1"),)))
    await storage.snapshots.put(meta, b"state")
    await storage.write(Write(51, None, meta, None, (frame(51),)))
    return storage


async def cut(storage: SQLiteLogStorage) -> int:
    """Compact the large values away, and return the file size after idle maintenance."""
    while await storage.compact(LogIndex(50)):
        pass
    await storage.maintain(idle=True)
    return storage.database_path.stat().st_size


async def test_a_log_shrinks_when_large_values_are_gone(
    tmp_path: Path, frame: MakeFrame, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A running node shrinks its log file, but only beyond `FREE_PAGES_MAX`."""
    storage = await grown(tmp_path, frame)
    assert await cut(storage) > 5_000_000
    monkeypatch.setattr(log_database, "FREE_PAGES_MAX", 100)
    assert await cut(storage) < 500_000
    assert await storage.get_range(1, 60) == [b"entry 51"]
    await storage.close()
    assert (await storage.open(1)).loaded.frames == (frame(51),)
    await storage.close()


async def test_a_log_of_the_first_release_shrinks_as_well(
    tmp_path: Path, frame: MakeFrame, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A log file of the first release is rewritten at the first start, so it can shrink."""
    await (await grown(tmp_path, frame)).close()
    with sqlite3.connect(tmp_path / "raft.db", isolation_level=None) as file:
        file.execute("PRAGMA auto_vacuum = NONE")
        file.execute("VACUUM")
        assert file.execute("PRAGMA auto_vacuum").fetchone() == (0,)
    file.close()
    monkeypatch.setattr(log_database, "FREE_PAGES_MAX", 100)
    storage = SQLiteLogStorage(tmp_path)
    assert not (await storage.open(1)).suspicion
    assert await cut(storage) < 500_000
    await storage.close()

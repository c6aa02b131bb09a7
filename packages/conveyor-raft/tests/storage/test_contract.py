"""The built-in storages pass the public `LogStorage` conformance checks."""

from __future__ import annotations

from pathlib import Path

import pytest

from conveyor_raft.storage.base import LogStorage
from conveyor_raft.storage.memory import MemoryLogStorage
from conveyor_raft.storage.sqlite import SQLiteLogStorage
from conveyor_raft.testing.conformance import STORAGE_CHECKS, Place, StorageCheck


@pytest.fixture(params=["memory", "sqlite"])
def place(request: pytest.FixtureRequest, tmp_path: Path) -> Place:
    in_memory: dict[str, LogStorage] = {}
    if request.param == "memory":
        return lambda name: in_memory.setdefault(name, MemoryLogStorage())
    return lambda name: SQLiteLogStorage(tmp_path / name)


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("check", STORAGE_CHECKS, ids=lambda check: check.__name__)
async def test_storage(check: StorageCheck, place: Place) -> None:
    await check(place)

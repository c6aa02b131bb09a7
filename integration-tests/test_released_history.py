"""The dashboard shows the history that a release saved as that release showed it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from harness.recorded.history import STEPS, pages
from harness.recorded.selection import directories

from conveyor_router.history.keeper import FILE_NAME, HistoryKeeper
from conveyor_router.history.store import HistoryStore
from conveyor_router.testing import router_cluster


@pytest.mark.asyncio
@pytest.mark.parametrize("recording", directories("stored/history"))
async def test_charts_and_manifest_versions_are_read_back(recording: Path) -> None:
    """The router's clock is that of the recording, because points expire after an hour."""
    facts = json.loads((recording / "facts.json").read_text())
    async with router_cluster() as (router,):
        router.plane.wall_ms = lambda: facts["now_ms"]
        router.plane.history = HistoryStore()  # Without this router's election.
        await HistoryKeeper(router.plane).load(recording / FILE_NAME)
        shown = pages(router.plane.history, facts["now_ms"])

    written = [one for one in shown["hour"]["columns"]["written"] if one is not None]
    assert written == [100 + n for n in range(STEPS)]
    assert len(shown["manifest"]["versions"]) == 2
    for period in ("hour", "day"):
        was, now = facts["pages"][period], shown[period]
        assert (now["times"], now["marks"]) == (was["times"], was["marks"])
        assert {name: now["columns"][name] for name in was["columns"]} == was["columns"]
    assert {name: shown["manifest"][name] for name in facts["pages"]["manifest"]} == facts["pages"][
        "manifest"
    ]

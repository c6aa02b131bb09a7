"""The current packages open each release's stored data and resume its application."""

from __future__ import annotations

import asyncio
import json
import re
from pathlib import Path

import pytest
from compatibility import outputs, stored
from compatibility.breaks import Break, excepted, without_exceptions
from compatibility.release import EXCEPTIONS, releases
from compatibility.running import ORDERS, PIPELINE, ROUTERS, Shop, shop
from compatibility.texts import Package
from harness.recorded.selection import directories

from conveyor_grpc.wire.admin_pb2 import APPLY_OUTCOME_UNCHANGED
from conveyor_raft import RaftConfig, RaftNode, RouterStateMachine

ROOT = Path(__file__).resolve().parents[1]
MORE = 3
"""The number of orders added since the release."""

pytestmark = [pytest.mark.asyncio, pytest.mark.parametrize("data", directories("stored"))]


def written(running: Shop) -> int:
    """How many orders the application's sink has printed."""
    log = running.application.log.read_text()
    return sum(map(int, re.findall(r"^(\d+) orders$", log, re.MULTILINE)))


def lost_answers(answered: outputs.Answered) -> list[Break]:
    """Return the metrics, endpoints and JSON keys of any release that are now missing."""
    source = ROOT / "packages" / "conveyor-raft" / "src" / "conveyor_raft"
    counted = set(Package(source).statistics())
    lost = [
        one
        for release in releases()
        for one in outputs.lost(
            json.loads((release / "running.json").read_text()), answered, counted
        )
    ]
    return without_exceptions(lost, excepted(EXCEPTIONS, "running"))


@pytest.mark.long
async def test_a_cluster_goes_on_from_what_it_stored(data: Path, tmp_path: Path) -> None:
    """The source resumes without duplicates, and old dead letters can be redriven.

    The release's metrics, endpoints and JSON keys are still available.
    """
    known = json.loads((data / stored.FACTS).read_text())
    stored.copied(data, tmp_path)
    application = tmp_path / "shop.py"
    application.write_text((data / "shop.py").read_text().replace(str(ORDERS), str(ORDERS + MORE)))

    async with shop(tmp_path, application, copied=True) as running:
        again = await running.apply(data / "shop.yaml")
        assert [one.outcome for one in again.documents] == [APPLY_OUTCOME_UNCHANGED]
        assert await stored.facts(running) == known

        running.open()
        await running.until_read(ORDERS + MORE)
        new = sum(1 for order in range(ORDERS, ORDERS + MORE) if order % 7)
        assert written(running) == new
        answered = await outputs.answered(running)

        redrive = f"dlq redrive {PIPELINE} --to show"
        sent = await asyncio.to_thread(outputs.printed, redrive, running.cluster.endpoints)
        assert sent["ended"] == len(known["dead_letters"])
        assert written(running) == new + len(known["dead_letters"])
        doubts = [name for name in ROUTERS if "E4001" in running.cluster.processes[name].tail(9999)]
        assert not doubts, "these routers had to be brought up by the others"
    breaks = lost_answers(answered)
    assert not breaks, "\n".join(map(str, breaks))


async def test_router_data_and_dead_letters_open_whole(data: Path, tmp_path: Path) -> None:
    known = json.loads((data / stored.FACTS).read_text())
    stored.copied(data, tmp_path)
    for router in ROUTERS:
        await asyncio.to_thread(stored.run_raft, "verify", str(tmp_path / router))
    assert stored.letters(tmp_path) == known["dead_letters"]


async def test_a_backup_becomes_a_cluster(data: Path, tmp_path: Path) -> None:
    known = json.loads((data / stored.FACTS).read_text())
    restore = ("restore", str(data / stored.BACKUP), "--node-id=1", "--member=1=127.0.0.1:1")
    await asyncio.to_thread(stored.run_raft, *restore, f"--data-dir={tmp_path}")
    async with RaftNode(RaftConfig(node_id=1, data_dir=tmp_path), RouterStateMachine()) as node:
        await node.wait_for_leader(timeout=30)
        state = await node.state()
        assert stored.told(state.positions.values()) == known["positions"]
        assert [*state.pipelines] == [known["pipeline"]["name"]]

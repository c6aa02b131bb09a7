"""The dashboard's history, with a different value in each column and two versions of a manifest."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import orjson

from conveyor_grpc import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_router.dashboard.history_data import charts, manifest
from conveyor_router.history.keeper import FILE_NAME, HistoryKeeper
from conveyor_router.history.store import HistoryStore, Mark
from conveyor_router.testing import router_cluster

PIPELINE = "default/shop"
STEP_MS, STEPS = 10_000, 40


def pages(store: HistoryStore, now_ms: int) -> dict[str, Any]:
    """Return the data of the pipeline's charts and of its manifest page."""
    data = {period: charts(store, PIPELINE, period, now_ms) for period in ("hour", "day")}
    data["manifest"] = manifest(store.pipelines[PIPELINE].versions, 0)
    return orjson.loads(orjson.dumps(data))


async def record(recording: Path) -> None:
    """Fill a router's history, and keep its file and what the dashboard shows of it."""
    recording.mkdir()
    async with router_cluster() as (router,), LeaderChannel([router.address]) as channel:
        plane = router.plane
        for steps in (["clean"], ["clean", "price"]):
            spec = {"source": "orders", "steps": steps, "sink": "archive"}
            head = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": "shop"}}
            await RouterAdminClient(channel).apply([json.dumps(head | {"spec": spec}).encode()])
            plane.history.observe(await router.state())
        history, start_ms = plane.history.pipelines[PIPELINE], plane.wall_ms()
        for n in range(STEPS):
            figures = [100 * column + n for column in range(9)]
            history.add(start_ms // STEP_MS + n, figures, {4: 90, 500 + n: 10})
        history.outages.add([Mark(start_ms + 1, "Sidecar etl was lost")])
        plane.history.elections.add([Mark(start_ms + 2, "Router 2 was elected")])
        now_ms = start_ms + STEPS * STEP_MS
        plane.wall_ms = lambda: now_ms
        await HistoryKeeper(plane).save(recording / FILE_NAME)
        facts = {"now_ms": now_ms, "pages": pages(plane.history, now_ms)}
    (recording / "facts.json").write_text(json.dumps(facts) + "\n")

"""Zones, weights and consistent hashing, from the sidecars' settings to the records."""

from __future__ import annotations

from collections import Counter
from itertools import groupby
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(280)]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {{name: {}}}
spec:
  stages:
    - {{id: read, source: {}}}
    - {{id: out, sink: out, loadBalancing: {}}}
  edges: [{{from: read, to: out, order: {}}}]
"""
PIPELINES = {
    "shares": ("regions", "null", "none"),
    "pinned": ("regions, loadBalancing: {zones: [a], partitionZones: {us-*: b}}", "null", "none"),
    "near": ("numbers", "null", "none"),
    "weighted": ("numbers", "{strategy: weighted, preferOwnZone: false, zones: [typo]}", "none"),
    "keyed": ("numbers", "{strategy: consistent-hash}", "key"),
}


async def test_records_partitions_and_keys_follow_zones_and_weights(tmp_path: Path) -> None:
    def written(name: str) -> list[list[str]]:
        file = tmp_path / name
        return [*map(str.split, file.read_text().split("\n")[:-1])] if file.exists() else []

    def latest(name: str) -> Counter[str]:
        return Counter(by for _, by in written(name)[-100:])

    def add(name: str, zone: str, **variables: str) -> None:
        variables |= {"SERVICE": name, "CONVEYOR_ZONE": zone}
        running.cluster.add_service(name, app("zoned_services"), variables)

    environment = {"DIRECTORY": str(tmp_path), "HEARTBEAT_INTERVAL_SECS": "1"}
    environment["CONVEYOR_DISCOVERY__INTERVAL_MS"] = "200"
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        add("feed", "a")
        add("small", "a")
        add("large", "b", CONVEYOR_WEIGHT="3")
        running.cluster.start()
        await running.wait_for_services(5)
        for name, parts in PIPELINES.items():
            assert await running.apply_documents(PIPELINE.format(name, *parts))
        for name in ("shares", "pinned"):
            await running.wait_for_phase(name, "Completed")
        assert Counter(value[3:] for value, _ in written("shares")) == {"small": 2, "large": 6}
        assert {value for value, _ in written("pinned")} == {"eu@small", "us@large"}

        shares = pytest.approx({"small": 25, "large": 75}, abs=2)
        await wait_until(lambda: latest("weighted") == shares, "1 to 3", timeout_seconds=60)
        await wait_until(lambda: latest("near")["small"] > 95, "one zone", timeout_seconds=60)
        await wait_until(lambda: latest("keyed").total() == 100, "all keys", timeout_seconds=60)
        await running.tells(
            "no instance is in zone typo (its instances are in a, b)", "why", "weighted"
        )

        add("new", "b", LABEL="heavy")
        running.cluster.start()
        await running.tells("invalid weight 'heavy'", "why", "near")
        await wait_until(
            lambda: sum(by == "new" for _, by in written("keyed")) > 40,
            "keys to move",
            timeout_seconds=60,
        )
        (tmp_path / "enough").touch()
        for name in PIPELINES:
            await running.wait_for_phase(name, "Completed")

    for name in ("near", "weighted", "keyed"):
        numbers = sorted(int(value) for value, _ in written(name))
        assert numbers == list(range(len(numbers))), name
    moved_to: Counter[str] = Counter()
    for key in range(100):
        rows = [(int(value), by) for value, by in written("keyed") if int(value) % 100 == key]
        assert rows == sorted(rows)
        moved_to.update([by for by, _ in groupby(by for _, by in rows)][1:])
    assert moved_to == {"new": pytest.approx(20, abs=9)}

"""One of two instances on an ordered edge fails for every record, and then recovers."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(180)]

PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {{name: {name}}}
spec:
  stages:
    - {{id: numbers, source: numbers}}
    - {{id: scored, transform: scored, retry: {{backoff: 20ms}}}}
    - {{id: out, sink: out}}
  edges:
    - {{from: numbers, to: scored, order: {order}}}
    - {{from: scored, to: out, order: {order}}}
"""
ORDERS = {"by-key": "key", "by-partition": "partition", "poisoned": "key"}


def written(file: Path) -> list[tuple[str, int, str]]:
    """Partition, number and transform instance of each write."""
    rows = map(str.split, file.read_text().split("\n")[:-1]) if file.exists() else ()
    return [(partition, int(number), by) for partition, number, by in rows]


async def test_keys_leave_a_broken_instance_in_order_and_return(tmp_path: Path) -> None:
    """No record is dead-lettered, duplicated or reordered; poison records move no other record."""
    broken = tmp_path / "two-is-broken"
    broken.touch()
    environment = {"DIRECTORY": str(tmp_path), "HEARTBEAT_INTERVAL_SECS": "1"}
    environment["CONVEYOR_DISCOVERY__INTERVAL_MS"] = "200"
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        for name in ("ends", "one", "two"):
            running.cluster.add_service(name, app("keyed_services"), {"SERVICE": name})
        running.cluster.start()
        await running.wait_for_services(4)
        for name, order in ORDERS.items():
            assert await running.apply_documents(PIPELINE.format(name=name, order=order))

        for name in ("by-key", "by-partition"):
            said = await running.tells("fails far more often than the others", "why", name)
            assert "two-sidecar" in said
            assert "API_KEY" in said
        broken.unlink()
        for name in ("by-key", "by-partition"):
            await wait_until(
                lambda name=name: sum(by == "two" for *_, by in written(tmp_path / name)) > 50,
                f"the keys of {name} to return",
                timeout_seconds=60,
            )
        (tmp_path / "enough").touch()
        for name in ORDERS:
            await running.wait_for_phase(name, "Completed")
        for name in ("by-key", "by-partition"):
            assert "no dead letters" in (await running.said("dlq", "ls", name))[1]
        log = running.cluster.processes["ends-sidecar"].log.read_text().splitlines()
        assert not [line for line in log if "ejected" in line and "poisoned" in line]

    for name, order in ORDERS.items():
        rows = written(tmp_path / name)
        for partition in "01":
            numbers = [number for of, number, _ in rows if of == partition]
            poison = range(7, 13) if (name, partition) == ("poisoned", "0") else ()
            assert sorted([*numbers, *poison]) == list(range(max(numbers) + 1)), name
            for key in range(10):
                ordered = [n for n in numbers if order == "partition" or n % 10 == key]
                assert ordered == sorted(ordered), name
    instances = defaultdict(set)
    for partition, number, by in written(tmp_path / "poisoned"):
        instances[partition, number % 10].add(by)
    assert {len(names) for names in instances.values()} == {1}

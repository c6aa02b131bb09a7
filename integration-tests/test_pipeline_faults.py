"""kill -9 of each sidecar and each service of a running pipeline, then of everything at once."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import Deployment, deployed

from conveyor_cli.processes import LocalProcess, wait_until

pytestmark = pytest.mark.asyncio

SERVICES = {
    "numbers": "numbers_source",
    "label": "label_transform",
    "append": "append_sink",
}
COUNT = 12_000
PER_SECOND = 3_000
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: numbers}
spec: {source: numbers, steps: [label], sink: append}
"""
BRANCHES = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: numbers}
spec:
  stages:
    - {id: numbers, source: numbers}
    - {id: append, sink: append}
    - {id: spare, sink: spare}
  edges:
    - {from: numbers, to: append}
    - {from: numbers, to: spare, slow: spill}
"""
ROUTERS = {
    "CONVEYOR_BUFFER__MAX_TOTAL_RECORDS": "4000",
    "CONVEYOR_BUFFER__MAX_PER_STAGE": "2000",
}
Key = tuple[str, int]


@dataclass(frozen=True)
class Killed:
    """The sink's line count and the committed positions at one kill."""

    name: str
    lines: int
    committed: dict[str, int]


def delivered(output: Path) -> list[Key]:
    """Return the deliveries in order, ignoring a line truncated by a kill."""
    if not output.exists():
        return []
    lines = output.read_text().rpartition("\n")[0].splitlines()
    found = []
    for line in lines:
        partition, _, offset = line.partition(" ")
        found.append((partition, int(offset)))
    return found


async def committed(deployment: Deployment, output: Path) -> dict[str, int]:
    """Return the committed ordinals of the source's partitions; none may be ahead of the sink."""
    positions = await deployment.checkpoints.get_positions("default/numbers")
    found = {each.partition: each.ordinal for each in positions}
    ended = {(p, offset) for p, end in found.items() for offset in range(end) if offset % 10 != 9}
    assert ended <= set(delivered(output)), "records are committed and not delivered"
    return found


def kill_in_one_moment(processes: Collection[LocalProcess]) -> None:
    """Kill processes so that none of them observes another's death."""
    for process in processes:
        process.pause()
    for process in processes:
        process.kill()


@pytest.mark.long
async def test_killing_each_process_and_then_all_loses_nothing(tmp_path: Path) -> None:
    """Every record arrives, and only records uncommitted at a kill are duplicated."""
    output, held_back = tmp_path / "delivered.txt", tmp_path / "held-back"
    held_back.touch()
    environment = {
        "NUMBERS_HELD_BACK": str(held_back),
        "NUMBERS_COUNT": str(COUNT),
        "NUMBERS_PER_SECOND": str(PER_SECOND),
        "APPEND_OUTPUT": str(output),
        "HEARTBEAT_INTERVAL_SECS": "1",
    }
    async with deployed(tmp_path, environment=environment, router_environment=ROUTERS) as running:
        cluster = running.cluster
        for name, script in SERVICES.items():
            cluster.add_service(name, app(script))
        cluster.start()
        await running.wait_for_services(3)
        await running.apply(PIPELINE)
        victims = [name for name in cluster.processes if not name.startswith("router-")]
        kills: list[Killed] = []
        total = 2 * COUNT * 9 // 10

        async def note_kill(name: str) -> None:
            """Let records flow, then record the state before a kill."""
            target = total * (len(kills) + 1) // (len(victims) + 4)
            await wait_until(
                lambda: len(delivered(output)) >= target,
                f"{target} deliveries before {name} is killed",
                timeout_seconds=60,
                needs=list(cluster.processes.values()),
            )
            positions = await committed(running, output)
            kills.append(Killed(name, len(delivered(output)), positions))

        for name in victims:
            await note_kill(name)
            cluster.processes[name].kill()
            cluster.processes[name].start()
        await note_kill("everything")
        kill_in_one_moment(cluster.processes.values())
        assert len(set(delivered(output))) < total
        held_back.unlink()
        cluster.start()
        await running.leader()
        kept = await committed(running, output)
        assert all(kept[name] >= ordinal for name, ordinal in kills[-1].committed.items())
        await running.wait_for_phase("numbers", "Completed", timeout_seconds=90)
        deliveries = delivered(output)
    wanted = {(p, offset) for p in ("a", "b") for offset in range(COUNT) if offset % 10 != 9}
    assert set(deliveries) == wanted
    check_duplicates(deliveries, kills)


def check_duplicates(deliveries: list[Key], kills: list[Killed]) -> None:
    """Check that each duplicate was uncommitted at the preceding kill."""
    seen: set[Key] = set()
    for line, (partition, offset) in enumerate(deliveries):
        if (partition, offset) in seen:
            before = [kill for kill in kills if kill.lines <= line]
            assert before, f"line {line}: {partition} {offset} came twice and nothing was killed"
            low = before[-1].committed.get(partition, 0)
            assert offset >= low, (
                f"line {line}: {partition} {offset} came twice, though {low} was committed "
                f"before {before[-1].name} was killed"
            )
        seen.add((partition, offset))


@pytest.mark.long
async def test_a_branch_without_its_service_does_not_stop_the_others(tmp_path: Path) -> None:
    """While the sink of a spilling edge is down, the other branch completes without duplicates."""
    outputs = {name: tmp_path / f"{name}.txt" for name in ("append", "spare")}
    environment = {"NUMBERS_COUNT": str(COUNT), "NUMBERS_PER_SECOND": str(PER_SECOND)}
    async with deployed(tmp_path, routers=1, environment=environment) as running:
        cluster = running.cluster
        cluster.add_service("numbers", app(SERVICES["numbers"]))
        for name, output in outputs.items():
            cluster.add_service(
                name,
                app(SERVICES["append"]),
                {"APPEND_NAME": name, "APPEND_OUTPUT": str(output)},
            )
        cluster.start()
        await running.wait_for_services(3)
        await running.apply(BRANCHES)
        await wait_until(lambda: len(delivered(outputs["spare"])) > 0, "the first records")
        cluster.processes["spare"].kill()
        wanted = {(p, offset) for p in ("a", "b") for offset in range(COUNT)}
        await wait_until(
            lambda: len(delivered(outputs["append"])) >= len(wanted),
            "the other branch to end",
            timeout_seconds=60,
        )
        assert "stage spare has no instance" in await running.conveyor("why", "numbers")
        assert set(delivered(outputs["spare"])) < wanted
        cluster.processes["spare"].start()
        await running.wait_for_phase("numbers", "Completed")
    assert sorted(delivered(outputs["append"])) == sorted(wanted)
    assert set(delivered(outputs["spare"])) == wanted

"""Group members and a watch, while members and routers are killed and frozen."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest
from harness.apps import app
from harness.deployment import deployed

from conveyor_cli.processes import wait_until
from conveyor_operations import MissingError, UnavailableError
from conveyor_operations.registry import AsyncRegistry

pytestmark = [pytest.mark.asyncio, pytest.mark.long, pytest.mark.timeout(280)]


async def settled(registry: AsyncRegistry, names: str) -> None:
    """Wait until these workers are discovered, share the partitions, and advance all of them."""
    workers, first = await registry.discover("worker"), {}

    async def advances() -> bool:
        with contextlib.suppress(MissingError, UnavailableError):
            group = await registry.group("counters")
            shares = sorted((key[0], len(owned)) for key, owned in group.members.items())
            found = "".join(one.service_id for one in workers.services)
            if found == names and shares == [(one, 6 // len(names)) for one in names]:
                offsets = {key: at or 0 for key, at in group.offsets.items()}
                ahead = [at - first.setdefault(key, at) for key, at in offsets.items()]
                return min(ahead) > 3
        return False

    await wait_until(advances, f"the workers {names} to share the work", timeout_seconds=90)


def steps(journal: Path, kind: str) -> list[tuple[str, int]]:
    rows = map(str.split, journal.read_text().splitlines())
    return sorted((partition, int(offset)) for one, _, partition, offset in rows if one == kind)


async def test_no_step_is_skipped_or_committed_twice(tmp_path: Path) -> None:
    journal = tmp_path / "journal"
    async with (
        deployed(tmp_path) as deployment,
        AsyncRegistry(deployment.cluster.endpoints) as registry,
    ):
        cluster = deployment.cluster
        a, b, c = (
            cluster.add(name, app("group_worker", cluster.endpoints, name, str(journal)))
            for name in "abc"
        )
        a.start()
        await settled(registry, "a")
        cluster.start()
        await settled(registry, "abc")
        assert a.stop() == 0
        assert len((await registry.group("counters")).members) == 2
        a.start()
        await settled(registry, "abc")
        worked = steps(journal, "worked")
        assert len(worked) == len(set(worked)), "a graceful rebalance repeats no work"

        generation = (await registry.group("counters")).generation
        (leader := await deployment.leader()).kill()
        await settled(registry, "abc")
        assert (await registry.group("counters")).generation == generation
        leader.start()
        await deployment.caught_up(leader)

        (leader := await deployment.leader()).pause()
        a.kill()
        b.pause()
        await settled(registry, "c")
        b.resume()
        leader.resume()
        await settled(registry, "bc")

        for router in deployment.routers:
            router.kill()
        assert len((await registry.discover("worker")).services) == 2
        for router in deployment.routers:
            router.start()
        await settled(registry, "bc")
        assert (b.stop(), c.stop()) == (0, 0)
        offsets = (await registry.group("counters")).offsets

    committed = steps(journal, "committed")
    assert len(committed) == len(set(committed))
    assert set(steps(journal, "worked")) == {
        (partition, step + 1) for partition, end in offsets.items() for step in range(end or 0)
    }
    assert "evicted from group counters" in b.log.read_text()
    assert not any("Traceback" in one.log.read_text() for one in cluster.processes.values())

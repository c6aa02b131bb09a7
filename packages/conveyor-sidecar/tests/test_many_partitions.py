"""A whole sidecar and a real source with thousands of partitions, over real sockets."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_sdk import Server, sink, source

PARTITIONS = 2_000


@pytest.mark.long
@pytest.mark.asyncio
async def test_every_one_of_thousands_of_partitions_is_committed(router, sidecar) -> None:
    """Thousands of partitions all commit, and heartbeats continue meanwhile."""
    written: list[str] = []
    told_of_a_part = asyncio.Event()

    @source(name="many", partitions=[str(number) for number in range(PARTITIONS)])
    async def one_each(partition: str, resume: bytes | None):
        if partition == str(PARTITIONS - 1):
            await told_of_a_part.wait()
        if resume is None:
            yield partition, b"1"
        await asyncio.Event().wait()

    @sink(name="collect")
    async def collect(values: list[str]) -> None:
        written.extend(values)

    async with Server([one_each, collect]) as server:
        await sidecar("a", server.port)
        await router.until(lambda: len(router.sidecars) == 1)
        await router.apply({"spec": {"source": "many", "sink": "collect"}})

        def committed() -> bool:
            heartbeat = router.heartbeats.get("a")
            if heartbeat is not None and any(stage.records_in for stage in heartbeat.stages):
                told_of_a_part.set()
            return len(router.positions) == PARTITIONS

        await router.until(committed, timeout_s=100)
    assert sorted(written, key=int) == [str(number) for number in range(PARTITIONS)]
    assert len(router.left) <= 1

"""Enriching records with an SDK lookup over real sidecars: caching, misses and failures."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

import pytest

from conveyor_sdk import Record, Reject, Server, lookup, sink, source
from conveyor_sidecar.dead_letters import read_dead_letters

COUNT = 60
PEOPLE = {"0": {"name": "Ada", "age": 36}, "1": {"name": "Grace", "age": None}}


@source(name="visits", bounded=True)
async def visits(resume: int | None) -> AsyncIterator[tuple[Record[int], int]]:
    for number in range(resume or 0, COUNT):
        yield Record(number, key=str(number % 3).encode(), headers={"kept": "yes"}), number + 1


async def nothing() -> None:
    pass


async def run(
    router, sidecar, users, then: Callable[[], Awaitable[None]] = nothing, **stage: object
) -> dict[int, dict[str, str]]:
    """Run visits > users > collect, then await `then`, and return the headers by value."""
    written: dict[int, dict[str, str]] = {}

    @sink(name="collect")
    async def collect(record: Record[int]) -> None:
        written[record.value] = dict(record.headers)

    retry = {"attempts": 2, "backoff": "10ms", "max": "20ms"}
    stages = [
        {"id": "visits", "source": "visits"},
        {"id": "users", "lookup": "users", "batch": {"records": 10}, "retry": retry, **stage},
        {"id": "collect", "sink": "collect"},
    ]
    async with Server([visits, users, collect]) as server:
        await sidecar("a", server.port)
        await router.until(lambda: "a" in router.sidecars)
        await router.apply({"spec": {"stages": stages}})
        await router.until(lambda: any(p.finished for p in router.positions.values()))
        await then()
    return written


@pytest.mark.asyncio
async def test_many_keys_are_asked_for_once(router, sidecar) -> None:
    """Keys are deduplicated and cached, and records keep their payload and headers."""
    asked: Counter[str] = Counter()

    @lookup
    async def users(ids: list[str]) -> dict[str, dict[str, object]]:
        asked.update(ids)
        return PEOPLE

    written = await run(router, sidecar, users, cache="60s")
    assert sorted(written) == list(range(COUNT))
    assert written[0] == {"kept": "yes", "name": "Ada", "age": "36"}
    assert written[1] == {"kept": "yes", "name": "Grace"}
    assert written[2] == {"kept": "yes"}
    assert max(asked.values()) <= 2  # Two concurrent calls may each request a key.


@pytest.mark.asyncio
async def test_what_was_found_goes_with_its_stage(router, sidecar, free_port) -> None:
    """A stage's cache is dropped when the stage leaves the table, before its entries expire."""

    async def cached_bytes() -> float:
        reader, writer = await asyncio.open_connection("127.0.0.1", free_port)
        writer.write(b"GET /metrics HTTP/1.1\r\n\r\n")
        page = (await reader.read()).decode()
        writer.close()
        return float(page.partition("\nconveyor_sidecar_lookup_cache_bytes ")[2].split()[0])

    async def leave() -> None:
        assert await cached_bytes() > 0
        router.pipelines.clear()
        await router.changed()
        async with asyncio.timeout(10):
            while await cached_bytes():
                await asyncio.sleep(0.01)

    @lookup
    def users(key: str) -> dict[str, object] | None:
        return PEOPLE.get(key)

    await run(router, partial(sidecar, METRICS_PORT=str(free_port)), users, leave, cache="1h")


@pytest.mark.asyncio
async def test_a_miss_may_be_tried_again(router, sidecar) -> None:
    """With `miss: retry` a miss is not cached, so the second attempt finds the value."""
    asked: Counter[str] = Counter()

    @lookup
    def users(key: str) -> dict[str, object] | None:
        asked[key] += 1
        return PEOPLE.get(key) or (None if asked[key] == 1 else {"name": "late"})

    written = await run(router, sidecar, users, cache="60s", miss="retry")
    assert sorted(written) == list(range(COUNT))
    assert written[2]["name"] == "late"


@pytest.mark.asyncio
async def test_a_key_that_fails_costs_its_own_records(router, sidecar, tmp_path) -> None:
    """A failing key dead-letters only its own records, as does a miss with `miss: dead-letter`."""

    @lookup
    def users(key: str) -> dict[str, object] | None:
        if key == "1":
            raise Reject("no Grace here")
        return PEOPLE.get(key)

    written = await run(router, sidecar, users, miss="dead-letter")
    assert sorted(written) == list(range(0, COUNT, 3))
    letters = read_dead_letters(tmp_path / "a" / "dead-letters" / "default~p")
    assert Counter(letter.reason for letter in letters) == {
        "no Grace here": COUNT // 3,
        "the lookup has no value for the record's key": COUNT // 3,
    }

"""Secret references, resolved by real sidecars for SDK services."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from conveyor_sdk import Context, Record, Reject, Server, sink, source
from conveyor_sidecar.dead_letters import read_dead_letters

STAGES = [
    {"id": "numbers", "source": "numbers", "config": {"key": "k-${file:pg/password}"}},
    {
        "id": "collect",
        "sink": "collect",
        "config": {"url": "postgres://app:${file:pg/password}@db/x", "text": "$${env:HOME}"},
        "retry": {"backoff": "10ms", "max": "50ms"},
    },
]


def mount(folder: Path, password: str) -> None:
    """Mount a secret as the kubelet does, by switching a symlink to a new directory."""
    new = folder / "pg" / f"..{password}"
    new.mkdir(parents=True)
    (new / "password").write_text(f"{password}\n")
    turned = folder / "pg" / "..data_tmp"
    turned.symlink_to(new.name)
    turned.rename(folder / "pg" / "..data")
    if not (folder / "pg" / "password").is_symlink():
        (folder / "pg" / "password").symlink_to("..data/password")


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("streams", ["true", "false"], ids=["streams", "gRPC"])
async def test_a_stage_waits_for_its_secret_and_takes_up_a_new_one(
    router, sidecar, tmp_path: Path, streams: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Only services see a secret's value; routers see the reference, and its absence logs once."""
    folder = tmp_path / "secrets"
    folder.mkdir()
    keys, urls = [], []

    @source
    async def numbers(resume: int | None, ctx: Context) -> AsyncIterator[tuple[Record[int], int]]:
        keys.append(ctx.config["key"])
        number = resume or 0
        while True:
            yield Record(number), number + 1
            number += 1
            await asyncio.sleep(0.02)

    @sink
    async def collect(values: list[int], ctx: Context) -> None:
        urls.append(ctx.config["url"])
        assert ctx.config["text"] == "${env:HOME}"

    async def until(wanted: str) -> None:
        async with asyncio.timeout(20):
            while f"postgres://app:{wanted}@db/x" not in urls or f"k-{wanted}" not in keys:
                await asyncio.sleep(0.02)

    def told() -> set[str]:
        heartbeat = router.heartbeats.get("a")
        return {stage.last_error for stage in heartbeat.stages} if heartbeat else set()

    async with Server([numbers, collect]) as server:
        settings = {"CONVEYOR_DATA_PLANE__STREAM_CARRIER": streams}
        await sidecar("a", server.port, CONVEYOR_SECRETS_DIR=str(folder), **settings)
        await router.until(lambda: "a" in router.sidecars)
        await router.apply({"spec": {"stages": STAGES}})
        await router.until(lambda: told() == {"waits for ${file:pg/password}"})
        assert not keys
        assert not urls
        assert "waits for" not in caplog.text
        assert caplog.text.count("${file:pg/password} has no value") == 1
        mount(folder, "first-one")
        await until("first-one")
        mount(folder, "second-one")
        await until("second-one")
        await router.until(lambda: "waits for ${file:pg/password}" not in told())
    assert "-one" not in "".join(map(str, router.heartbeats.values()))


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("streams", ["true", "false"], ids=["streams", "gRPC"])
async def test_a_secret_that_has_come_is_not_told_as_missing(
    router, sidecar, tmp_path: Path, streams: str
) -> None:
    """Once a secret appears, the stage no longer reports the calls that failed without it."""
    written: list[int] = []
    folder = tmp_path / "secrets"
    folder.mkdir()

    @source
    async def numbers(resume: int | None) -> AsyncIterator[tuple[Record[int], int]]:
        for number in range(resume or 0, 10):
            yield Record(number), number + 1
        await asyncio.Event().wait()

    @sink
    async def collect(values: list[int], ctx: Context) -> None:
        written.extend(values)

    def retried() -> bool:
        heartbeat = router.heartbeats.get("a")
        return heartbeat is not None and any(one.retried for one in heartbeat.stages)

    def told() -> set[str]:
        return {stage.last_error for stage in router.heartbeats["a"].stages}

    async with Server([numbers, collect]) as server:
        settings = {"CONVEYOR_DATA_PLANE__STREAM_CARRIER": streams}
        await sidecar("a", server.port, CONVEYOR_SECRETS_DIR=str(folder), **settings)
        await router.until(lambda: "a" in router.sidecars)
        await router.apply(
            {"spec": {"stages": [{"id": "numbers", "source": "numbers"}, STAGES[1]]}}
        )
        await router.until(retried)
        assert "waits for ${file:pg/password}" in told()
        mount(folder, "first-one")
        async with asyncio.timeout(20):
            while len(written) < 10:
                await asyncio.sleep(0.02)
        await router.until(lambda: told() == {""})


@pytest.mark.asyncio
async def test_a_service_that_tells_its_secret_is_not_repeated(
    router, sidecar, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog
) -> None:
    """A secret that a service echoes is redacted from dead letters, heartbeats and the log."""
    monkeypatch.setenv("PGPASSWORD", "hunter-2")

    @source(bounded=True)
    async def numbers(resume: int | None) -> AsyncIterator[tuple[Record[int], int]]:
        for number in range(resume or 0, 3):
            yield Record(number), number + 1

    @sink
    async def collect(value: int, ctx: Context) -> None:
        url = ctx.config["url"]
        raise Reject(f"{'x' * 1_003 if value else ''} cannot connect to {url}")

    stages = [
        {"id": "numbers", "source": "numbers"},
        {"id": "collect", "sink": "collect", "config": {"url": "pg://${env:PGPASSWORD}@db"}},
    ]
    async with Server([numbers, collect]) as server:
        await sidecar("a", server.port)
        await router.until(lambda: "a" in router.sidecars)
        await router.apply({"spec": {"stages": stages}})
        await router.until(lambda: any(p.finished for p in router.positions.values()))
    letters = list(read_dead_letters(tmp_path / "a" / "dead-letters" / "default~p"))
    reasons = [letter.reason for letter in letters]
    assert "cannot connect to pg://${env:PGPASSWORD}@db" in reasons[0]
    assert len(letters) == 3
    everything = [*map(str, letters), *map(str, router.heartbeats.values()), caplog.text]
    assert not any("hunt" in text for text in everything)

"""Reading and writing objects concurrently with other clients."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
import pytest_asyncio
from harness.kubernetes_api import KubernetesApi
from lightkube import AsyncClient, KubeConfig

from conveyor_kubernetes.pipeline_objects import FINALIZER, PipelineObjects


def pipeline(name: str) -> dict[str, Any]:
    return {"metadata": {"name": name, "namespace": "etl"}, "spec": {"source": "a", "sink": "b"}}


@pytest_asyncio.fixture
async def api() -> AsyncIterator[KubernetesApi]:
    async with KubernetesApi() as served:
        yield served


@pytest_asyncio.fixture
async def objects(api: KubernetesApi) -> AsyncIterator[PipelineObjects]:
    async with AsyncClient(KubeConfig.from_dict(api.kubeconfig())) as client:
        yield PipelineObjects(client)


async def until(happened: Callable[[], bool]) -> None:
    async with asyncio.timeout(10):
        while not happened():
            await asyncio.sleep(0.01)


@pytest.mark.asyncio
async def test_a_finalizer_that_somebody_has_just_added_stays(
    api: KubernetesApi, objects: PipelineObjects
) -> None:
    """The write conflicts (409) and is left to the next round."""
    seen = api.create("pipelines", pipeline("flights"))
    api.update("pipelines", {**seen, "metadata": {**seen["metadata"], "finalizers": ["theirs"]}})
    await objects.hold(seen, held=True)
    newest = api.get("pipelines", "flights", "etl")
    assert newest is not None
    assert newest["metadata"]["finalizers"] == ["theirs"]
    await objects.hold(newest, held=True)
    newest = api.get("pipelines", "flights", "etl")
    assert newest is not None
    assert newest["metadata"]["finalizers"] == ["theirs", FINALIZER]


@pytest.mark.asyncio
async def test_an_object_that_is_gone_needs_no_status(
    api: KubernetesApi, objects: PipelineObjects
) -> None:
    """The object was deleted before the write."""
    seen = api.create("pipelines", pipeline("flights"))
    api.delete("pipelines", "flights", "etl")
    await objects.write_status(seen, {"phase": "Running"})


@pytest.mark.asyncio
async def test_a_watch_that_has_fallen_silent_costs_a_cycle(
    api: KubernetesApi, objects: PipelineObjects, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next listing finds the additions and deletions that the watch missed."""
    monkeypatch.setattr("conveyor_kubernetes.pipeline_objects.CYCLE_S", 0.5)
    api.create("pipelines", pipeline("old"))
    following = asyncio.create_task(objects.follow())
    await until(lambda: objects.known.keys() == {("etl", "old")})
    monkeypatch.setattr(api, "_changed", asyncio.Event())  # Watchers are not notified.
    api.delete("pipelines", "old", "etl")
    api.create("pipelines", pipeline("new"))
    api._events.clear()
    await until(lambda: objects.known.keys() == {("etl", "new")})
    following.cancel()


@pytest.mark.asyncio
async def test_it_knows_while_the_api_cannot_be_read(
    api: KubernetesApi, objects: PipelineObjects, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The controller is not ready during that time."""
    monkeypatch.setattr("conveyor_kubernetes.pipeline_objects.CYCLE_S", 0.1)
    monkeypatch.setattr("conveyor_kubernetes.pipeline_objects.PAUSE_S", 0.01)
    following = asyncio.create_task(objects.follow("etl"))
    await until(lambda: objects.readable == {"etl"})
    api.refuse["GET"] = 1_000
    await until(lambda: not objects.readable)
    api.refuse.clear()
    await until(lambda: objects.readable == {"etl"})
    following.cancel()

"""Applied documents are saved to the backup store at once, unless the save is fenced."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from collections.abc import AsyncIterator
from typing import Any

import pytest

from conveyor_control.backups.document_catalog import DocumentCatalog
from conveyor_control.core.catalog import CatalogManifest
from conveyor_control.core.router_documents import applied_to, entry_text, put_documents
from conveyor_control.store.memory import MemoryStore
from conveyor_control.testing.faulty_store import FaultyStore
from conveyor_raft.machines.generations import BeginGeneration
from conveyor_raft.router import Moment, RouterCommand, RouterState, apply_command
from conveyor_registry.planner import plan
from conveyor_router.control_plane import ControlPlane
from conveyor_router.duties.document_saves import DocumentSaves
from conveyor_router.testing import router_cluster

pytestmark = pytest.mark.asyncio


@contextlib.asynccontextmanager
async def saving(plane: ControlPlane, store: FaultyStore) -> AsyncIterator[None]:
    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        duty = group.create_task(DocumentSaves(plane, DocumentCatalog(store)).run())
        yield
        duty.cancel()


async def create(plane: ControlPlane, name: str) -> None:
    await plane.propose(
        RouterCommand.CreatePipeline(pipeline_id=f"default/{name}", manifest=b"{}", digest=name)
    )


async def saved(store: FaultyStore, *names: str) -> CatalogManifest:
    """Wait until exactly these pipelines are saved, and return the saved data."""
    while True:
        manifest = await DocumentCatalog(store).newest()
        found = [] if manifest is None else [entry.name for entry in manifest.entries]
        if manifest is not None and sorted(found) == sorted(f"Pipeline/default/{n}" for n in names):
            return manifest
        await asyncio.sleep(0.02)


async def test_each_change_is_saved_and_what_is_idle_costs_nothing() -> None:
    store = FaultyStore(MemoryStore())
    async with router_cluster() as (router,), saving(router.plane, store):
        await create(router.plane, "one")
        first = await saved(store, "one")
        await create(router.plane, "two")
        await router.plane.propose(RouterCommand.DeletePipeline(pipeline_id="default/one"))
        second = await saved(store, "two")
        assert second.token > first.token
        calls = store.calls
        await router.plane.propose(RouterCommand.Noop())
        await asyncio.sleep(0.5)
        assert store.calls == calls
        assert router.plane.documents_s is not None
        assert router.plane.refused_saves == 0
    assert router.plane.documents_s is None


@pytest.mark.long
async def test_a_store_that_fails_is_told_once_and_misses_nothing(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO, "conveyor_router")
    store = FaultyStore(MemoryStore())
    async with router_cluster() as (router,), saving(router.plane, store):
        await create(router.plane, "one")
        await saved(store, "one")
        store.writes_fail = True
        await create(router.plane, "two")
        while "cannot save pipelines and documents" not in caplog.text:
            await asyncio.sleep(0.02)
        await create(router.plane, "three")
        await asyncio.sleep(1.2)
        store.writes_fail = False
        await saved(store, "one", "two", "three")
        while "has recovered" not in caplog.text:
            await asyncio.sleep(0.02)
    assert caplog.text.count("; retrying") == 1


@pytest.mark.long
async def test_a_leader_of_the_past_is_refused_until_its_state_is_newer(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The same applies to an empty cluster until a backup is restored into it."""
    store = FaultyStore(MemoryStore())
    await DocumentCatalog(store).save(RouterState(), 1_000_000)
    async with router_cluster() as (router,), saving(router.plane, store):
        while not router.plane.refused_saves:
            await asyncio.sleep(0.02)
        await create(router.plane, "one")
        await asyncio.sleep(1.2)
        assert (await saved(store)).token == 1_000_000
        assert "another cluster or a newer leader is writing" in caplog.text
        assert "older than 1000000" in caplog.text
        await router.node.propose(BeginGeneration())
        assert (await saved(store, "one")).token > 1_000_000


async def test_the_planner_goes_on_from_an_older_state_with_newer_documents(
    cluster: Any,
) -> None:
    """The last owner gets its work back, including partitions that another sidecar had read."""
    offers = ("source", "in"), ("sink", "out")
    await cluster.register("a", *offers)
    await cluster.register("b", *offers)
    stages = {"source": "in", "steps": [], "sink": "out"}
    await cluster.admin.apply([cluster.pipeline(**stages)])
    await cluster.leader.plan()
    state = RouterState.from_bytes((await cluster.leader.state()).to_bytes())
    assert {row.sidecar_id for row in state.partitions.values()} == {"a", "b"}
    texts = {name: entry_text(one) for name, one in applied_to(state).items() if one}
    rows = json.loads(texts["Instances/default/flights"])["instances"]
    moved = [
        {**row, "sidecar": "b", "service": f"b-{row['stage']}"} for row in rows[:1] + rows[2:3]
    ]
    texts["Instances/default/flights"] = json.dumps({"instances": moved})
    put_documents(state, texts, Moment(state.revision + 1, 0))
    assert {row.sidecar_id for row in state.instances.values()} == {"b"}
    for number in range(16):
        for command in (commands := plan(state, None, 10**13)):
            apply_command(state, command, Moment(state.revision + 1, number))
        if not commands:
            break
    assert not commands
    owners = {row.index: row.sidecar_id for row in state.instances_of("default/flights", "in")}
    assert {owners[row.index] for row in state.partitions.values()} <= {"a", "b"}
    assert all(row.sidecar_id == owners[row.index] for row in state.partitions.values())

"""Reconciliation between a fake Kubernetes API and an in-process router."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Callable
from typing import Any

import httpx2
import pytest
import pytest_asyncio
from harness.kubernetes_api import KubernetesApi
from lightkube import AsyncClient, KubeConfig

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient, SidecarClient
from conveyor_grpc.errors import InternalError
from conveyor_grpc.wire.sidecar_pb2 import LocalService, RegisterSidecarRequest
from conveyor_kubernetes.mirror import Mirror
from conveyor_kubernetes.pipeline_objects import ALL, FINALIZER, PipelineObjects
from conveyor_kubernetes.resource_definition import API_VERSION
from conveyor_kubernetes.translation import ALLOW_RESET, MARK
from conveyor_operations.pipelines.pausing import enable
from conveyor_registry.model.short_pause import label_text
from conveyor_router.testing import InProcessRouter, router_cluster
from conveyor_sdk.wire import info_pb2

Object = dict[str, Any]
SPEC = {"source": "numbers", "steps": ["double"], "sink": "print"}


def pipeline(name: str = "flights", namespace: str = "default", **spec: Any) -> Object:
    return {
        "apiVersion": API_VERSION,
        "kind": "Pipeline",
        "metadata": {"name": name, "namespace": namespace},
        "spec": spec or SPEC,
    }


class World:
    """The API, the router, and a controller that can be stopped and started."""

    def __init__(self, api: KubernetesApi, router: InProcessRouter) -> None:
        self.api = api
        self.router = router
        self._running: asyncio.Task[None] | None = None

    async def start(self, *namespaces: str) -> None:
        self._running = asyncio.create_task(self._run(namespaces or (ALL,)))

    async def _run(self, namespaces: tuple[str, ...]) -> None:
        async with (
            AsyncClient(KubeConfig.from_dict(self.api.kubeconfig())) as client,
            LeaderChannel([self.router.address]) as channel,
            asyncio.TaskGroup() as group,
        ):
            objects = PipelineObjects(client)
            for namespace in namespaces:
                group.create_task(objects.follow(namespace))
            group.create_task(Mirror(objects, RouterAdminClient(channel)).run())

    async def stop(self) -> None:
        if self._running is not None:
            self._running.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._running

    async def routers_have(self) -> dict[str, Object]:
        async with LeaderChannel([self.router.address]) as channel:
            found = (await RouterAdminClient(channel).list("Pipeline")).resources
        return {f"{one.namespace}/{one.name}": json.loads(one.document) for one in found}

    async def status(
        self, expected: Callable[[Object], bool], name: str = "flights", namespace: str = "default"
    ) -> Object:
        """Wait for a matching status and return it."""
        status: Object = {}
        async with asyncio.timeout(10):
            while not (status and expected(status)):
                await asyncio.sleep(0.02)
                found = self.api.get("pipelines", name, namespace) or {}
                status = found.get("status") or {}
        return status

    async def until(self, happened: Callable[[], bool]) -> None:
        async with asyncio.timeout(10):
            while not happened():
                await asyncio.sleep(0.02)

    def change(self, name: str, namespace: str = "default", **spec: Any) -> None:
        written = self.api.get("pipelines", name, namespace)
        assert written is not None
        self.api.update("pipelines", {**written, "spec": spec})


@pytest_asyncio.fixture
async def world(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    monkeypatch.setattr("conveyor_kubernetes.mirror.ROUND_PAUSE_S", 0.02)
    monkeypatch.setattr("conveyor_kubernetes.mirror.ROUND_S", 0.5)
    monkeypatch.setattr("conveyor_kubernetes.mirror.RETRY_S", 0.1)
    monkeypatch.setattr("conveyor_kubernetes.pipeline_objects.PAUSE_S", 0.05)
    async with KubernetesApi() as api, router_cluster() as (router,):
        world = World(api, router)
        planning = asyncio.create_task(plan(router))
        yield world
        planning.cancel()
        await world.stop()


async def plan(router: InProcessRouter) -> None:
    """Run the planner continuously, as a leader does."""
    while True:
        await router.plan()
        await asyncio.sleep(0.05)


@pytest.mark.asyncio
async def test_an_object_becomes_a_pipeline_and_hears_of_it(world: World) -> None:
    """The pipeline is in the object's namespace, and the status follows its changes."""
    world.api.create("pipelines", pipeline(namespace="etl"))
    await world.start()
    status = await world.status(lambda one: one["phase"] == "Pending", namespace="etl")
    assert status["version"] == 1
    assert status["since"].endswith("Z")
    assert (await world.routers_have())["etl/flights"]["metadata"]["labels"] == {
        "app.kubernetes.io/managed-by": "conveyor-kubernetes"
    }
    world.change("flights", "etl", source="numbers", sink="print")
    status = await world.status(lambda one: one["version"] == 2, namespace="etl")
    assert status["observedGeneration"] == 2


@pytest.mark.asyncio
async def test_what_is_refused_says_why(world: World) -> None:
    """The reason has the routers' message and the author's keys. Other objects continue."""
    world.api.create("pipelines", pipeline("no-sink", source="numbers"))
    stages = [{"id": "a", "source": "a"}, {"id": "b", "sink": "b"}]
    loop = [{"from": "a", "to": "b"}, {"from": "a", "to": "c"}]
    world.api.create("pipelines", pipeline("lost", stages=stages, edges=loop))
    world.api.create("pipelines", pipeline())
    await world.start()
    refused = await world.status(lambda one: one["phase"] == "Refused", "no-sink")
    assert refused["reason"] == "spec: the short form (source, steps, sink) has no sink"
    refused = await world.status(lambda one: one["phase"] == "Refused", "lost")
    assert "spec.edges[1].to" in refused["reason"]
    await world.status(lambda one: one["phase"] == "Pending")
    world.change("flights", source="numbers", sink="print", delivery="exactly-once")
    status = await world.status(lambda one: "the change was rejected" in one["reason"])
    assert status["reason"].startswith("the change was rejected, so version 1 stays in effect")
    assert (status["phase"], status["version"]) == ("Pending", 1)
    assert (await world.routers_have()).keys() == {"default/flights"}


@pytest.mark.asyncio
async def test_one_that_nobody_can_take_holds_up_no_other(world: World) -> None:
    """The object exceeds the routers' size limit, and comes first in every round."""
    text = {"text": "x" * 60_000}
    steps = [{"id": f"t{n}", "transform": f"t{n}", "config": text} for n in range(6)]
    stages = [{"id": "a", "source": "a"}, *steps, {"id": "b", "sink": "b"}]
    world.api.create("pipelines", pipeline("a-giant", stages=stages))
    world.api.create("pipelines", pipeline())
    await world.start()
    refused = await world.status(lambda one: one["phase"] == "Refused", "a-giant")
    assert "262144" in refused["reason"]
    await world.status(lambda one: one["phase"] == "Pending")


@pytest.mark.asyncio
async def test_those_that_always_fail_hold_up_no_other(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One fails slowly on the routers and one in Kubernetes. Both are retried later."""
    apply, hold = RouterAdminClient.apply, PipelineObjects.hold

    async def failing(self: RouterAdminClient, documents: list[bytes], **options: Any) -> Any:
        if b"a-slow" in documents[0]:
            await asyncio.sleep(0.15)
            raise InternalError("a mistake of the router")
        return await apply(self, documents, **options)

    async def forbidden(self: PipelineObjects, written: Object, *, held: bool) -> None:
        if written["metadata"]["name"] == "a-denied":
            raise httpx2.HTTPError("a webhook denies it")
        await hold(self, written, held=held)

    for name in ("a-denied", "a-slow", "flights"):
        world.api.create("pipelines", pipeline(name))
    with monkeypatch.context() as patched:
        patched.setattr("conveyor_kubernetes.mirror.ROUND_S", 0.1)
        patched.setattr(RouterAdminClient, "apply", failing)
        patched.setattr(PipelineObjects, "hold", forbidden)
        await world.start()
        await world.status(lambda one: one["phase"] == "Pending")
        await world.status(lambda one: "a mistake of the router" in one["reason"], "a-slow")
    for name in ("a-denied", "a-slow"):
        await world.status(lambda one: one["phase"] == "Pending", name)


@pytest.mark.asyncio
async def test_a_pipeline_that_was_applied_by_hand_is_not_taken(world: World) -> None:
    """An object of that name neither changes nor deletes it, until it has the label."""
    by_hand = pipeline(source="numbers", sink="other") | {"apiVersion": "conveyor/v1"}
    async with LeaderChannel([world.router.address]) as channel:
        await RouterAdminClient(channel).apply([json.dumps(by_hand).encode()])
        before = await world.routers_have()
        await world.start()
        world.api.create("pipelines", pipeline())
        status = await world.status(lambda one: one["phase"] == "Refused")
        assert "not managed by the controller" in status["reason"]
        world.api.delete("pipelines", "flights")
        await world.until(lambda: world.api.get("pipelines", "flights") is None)
        world.api.create("pipelines", pipeline())
        await world.status(lambda one: one["phase"] == "Refused")
        assert await world.routers_have() == before
        by_hand["metadata"]["labels"] = dict([MARK])
        await RouterAdminClient(channel).apply([json.dumps(by_hand).encode()])
    await world.status(lambda one: one["phase"] == "Pending")
    assert (await world.routers_have())["default/flights"]["spec"]["stages"][-1]["id"] == "print"


@pytest.mark.asyncio
async def test_the_pause_of_a_checkpoint_is_waited_for(world: World) -> None:
    """A change to the object is applied after the pause."""
    world.api.create("pipelines", pipeline())
    await world.start()
    await world.status(lambda one: one["version"] == 1)
    async with LeaderChannel([world.router.address]) as channel:
        routers, pause = RouterAdminClient(channel), label_text(60, "checkpoint")
        await enable(routers, "default", "flights", enabled=False, pause=pause)
        world.change("flights", source="numbers", sink="print")
        await asyncio.sleep(0.3)
        await enable(routers, "default", "flights", enabled=True, holder="checkpoint")
    await world.status(lambda one: one["observedGeneration"] == 2)
    assert len((await world.routers_have())["default/flights"]["spec"]["stages"]) == 2


@pytest.mark.asyncio
async def test_a_deleted_object_goes_when_its_pipeline_has(world: World) -> None:
    """This works even if the controller was stopped. Other finalizers are kept."""
    world.api.create("pipelines", pipeline())
    await world.start()
    await world.status(lambda one: one["phase"] == "Pending")
    written = world.api.get("pipelines", "flights")
    assert written is not None
    assert written["metadata"]["finalizers"] == [FINALIZER]
    written["metadata"]["finalizers"].append("example.org/backup")
    world.api.update("pipelines", written)
    await world.stop()
    marked = world.api.delete("pipelines", "flights")
    assert "deletionTimestamp" in marked["metadata"]
    await world.start()

    def left() -> list[str]:
        return (world.api.get("pipelines", "flights") or marked)["metadata"]["finalizers"]

    await world.until(lambda: left() == ["example.org/backup"])
    assert await world.routers_have() == {}


@pytest.mark.asyncio
async def test_others_pipelines_are_left_alone(world: World) -> None:
    """Covers pipelines in other namespaces and those applied with the CLI."""
    async with LeaderChannel([world.router.address]) as channel:
        by_hand = pipeline("by-hand") | {"apiVersion": "conveyor/v1"}
        await RouterAdminClient(channel).apply([json.dumps(by_hand).encode()])
    for namespace in ("a", "b", "c"):
        world.api.create("pipelines", pipeline(namespace=namespace))
    await world.start("a", "b")
    for namespace in ("a", "b"):
        await world.status(lambda one: one["phase"] == "Pending", namespace=namespace)
    assert (await world.routers_have()).keys() == {"a/flights", "b/flights", "default/by-hand"}


@pytest.mark.asyncio
async def test_it_goes_on_after_everything(world: World) -> None:
    """Covers expired watches (410), failed writes, conflicts (409) and external changes."""
    world.api.create("pipelines", pipeline())
    await world.start()
    await world.status(lambda one: one["version"] == 1)
    world.api.compact()
    world.api.refuse["PATCH"] = 2
    world.change("flights", source="numbers", sink="print")
    await world.status(lambda one: one["version"] == 2)
    async with LeaderChannel([world.router.address]) as channel:
        changed = pipeline() | {"apiVersion": "conveyor/v1"}
        await RouterAdminClient(channel).apply([json.dumps(changed).encode()])
    await world.status(lambda one: one["version"] == 4)
    document = (await world.routers_have())["default/flights"]
    assert [one["id"] for one in document["spec"]["stages"]] == ["numbers", "print"]


@pytest.mark.asyncio
async def test_without_routers_an_object_says_so(world: World) -> None:
    """The pipeline is applied once the routers are available."""
    world.api.create("pipelines", pipeline())
    async with (
        AsyncClient(KubeConfig.from_dict(world.api.kubeconfig())) as client,
        LeaderChannel(["127.0.0.1:1"]) as channel,
        asyncio.TaskGroup() as group,
    ):
        objects = PipelineObjects(client)
        routers = RouterAdminClient(channel, timeout_s=0.2)
        tasks = [
            group.create_task(objects.follow()),
            group.create_task(Mirror(objects, routers).run()),
        ]
        status = await world.status(lambda one: one["phase"] == "Unknown")
        assert "127.0.0.1:1" in status["reason"]
        for task in tasks:
            task.cancel()
    await world.start()
    await world.status(lambda one: one["phase"] == "Pending")


@pytest.mark.long
@pytest.mark.asyncio
async def test_nothing_is_written_while_nothing_happens(world: World) -> None:
    """Idle rounds only read."""
    world.api.create("pipelines", pipeline())
    await world.start()
    await world.status(lambda one: one["version"] == 1)
    await asyncio.sleep(0.3)
    before = len([one for one in world.api.requests if one[0] != "GET"])
    await asyncio.sleep(1)
    assert len([one for one in world.api.requests if one[0] != "GET"]) == before


@pytest.mark.asyncio
async def test_an_annotation_confirms_the_reset_of_the_stages_it_names(world: World) -> None:
    kinds = {"numbers": "KIND_SOURCE", "double": "KIND_TRANSFORM", "print": "KIND_SINK"}
    services = [
        LocalService(
            service_id=name,
            endpoint="127.0.0.1:50051",
            description=info_pb2.ServiceDescription(name=name, kind=kind, transactional=True),
        )
        for name, kind in kinds.items()
    ]
    async with LeaderChannel([world.router.address]) as channel:
        await SidecarClient(channel).register_sidecar(
            RegisterSidecarRequest(sidecar_id="a", boot_id="1", endpoint="a:1", services=services)
        )
    written = pipeline()
    written["metadata"]["annotations"] = {ALLOW_RESET: "earlier"}
    world.api.create("pipelines", written)
    await world.start()
    await world.status(lambda one: one["phase"] == "Running")
    world.change("flights", source="numbers", sink="print")
    status = await world.status(lambda one: "state of stage 'double' is lost" in one["reason"])
    assert f"{ALLOW_RESET}=double" in status["reason"]
    written = world.api.get("pipelines", "flights", "default")
    written["metadata"]["annotations"] = {ALLOW_RESET: "earlier, double"}
    world.api.update("pipelines", written)
    await world.status(lambda one: one["version"] == 2)

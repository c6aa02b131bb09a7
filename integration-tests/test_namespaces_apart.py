"""No request to a router reveals what exists in another namespace."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
import pytest_asyncio
from harness.every_rpc import Rpc, every_rpc, request_about, text_fields
from harness.secured_router import SecuredRouter, secured_router

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_grpc.identity.principals import Principal, Role
from conveyor_grpc.wire import sidecar_pb2
from conveyor_grpc.wire.sidecar_pb2_grpc import SidecarServiceStub
from conveyor_router.assembly import IDENTITY_SERVICE, SERVICE_NAMES
from conveyor_router.operators.resources import LISTINGS
from conveyor_sdk.wire import info_pb2

pytestmark = pytest.mark.asyncio(loop_scope="module")
ANN = Principal(Role.OPERATOR, "ann")
ASKING = [
    Principal(Role.OPERATOR, "bob", "shop"),
    Principal(Role.READER, "eve", "shop"),
    Principal(Role.SIDECAR, "shop-1", "shop"),
]
THERE = ("bank", "bank/flights", "bank-1", "bank-1-ledger", "bank-ledger")
"""A namespace, and a pipeline, sidecar, service ID and service name in it.

The same names with `bonk` do not exist.
"""


def pipeline(namespace: str, source: str) -> dict[str, Any]:
    return {
        "apiVersion": "conveyor/v1",
        "kind": "Pipeline",
        "metadata": {"name": "flights", "namespace": namespace},
        "spec": {"source": source, "steps": [], "sink": "out"},
    }


def as_bytes(document: dict[str, Any]) -> bytes:
    return json.dumps(document).encode()


TEXTS = {
    "namespace": "shop",
    "namespace_filter": "",
    "pipeline": "shop/flights",
    "name": "flights",
    "kind": "Pipeline",
    "sidecar_id": "shop-1",
    "boot_id": "1",
    "endpoint": "127.0.0.1:1",
    "stage": "out",
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def router(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[SecuredRouter]:
    """A router with a pipeline, a sidecar and a service in each of two namespaces."""
    environment = {
        "CONVEYOR_GRPC__CALLER_REQUESTS_PER_SEC": "100000",
        "CONVEYOR_REGISTRY__SIDECAR_LEASE_SECS": "3600",
    }
    async with secured_router(tmp_path_factory.mktemp("router"), environment) as router:
        for namespace in ("bank", "shop"):
            pod = Principal(Role.SIDECAR, f"{namespace}-1", namespace)
            description = info_pb2.ServiceDescription(
                name=f"{namespace}-ledger", kind=info_pb2.KIND_SOURCE
            )
            request = sidecar_pb2.RegisterSidecarRequest(
                sidecar_id=pod.name, boot_id="1", endpoint="127.0.0.1:1", namespace=namespace
            )
            request.services.add(
                service_id=f"{pod.name}-ledger", description=description, endpoint="127.0.0.1:2"
            )
            async with router.channel(pod) as channel:
                await channel.call(lambda one: SidecarServiceStub(one).RegisterSidecar, request)
        yield router


def requests_about(rpc: Rpc) -> list[Any]:
    """Return requests about the caller's own namespace, for each kind and source."""
    fields = rpc.request.DESCRIPTOR.fields_by_name
    kinds = LISTINGS if "kind" in fields else ["Pipeline"]
    sources = ("x", "bank-ledger") if "documents" in fields else ("x",)
    return [
        request_about(rpc, TEXTS | {"kind": kind}, pipeline("shop", source))
        for kind in kinds
        for source in sources
    ]


def with_text(base: Any, write: Callable[[Any, str], None], text: str) -> Any:
    """Return a copy of a request with one string field replaced."""
    request = type(base)()
    request.CopyFrom(base)
    write(request, text)
    return request


async def said(channel: LeaderChannel, rpc: Rpc, request: Any) -> str:
    """Return the response or error as text, with numbers masked."""
    ways = rpc.request.SerializeToString, rpc.response.FromString
    try:
        if rpc.descriptor.server_streaming:
            stream = channel.stream_any(
                lambda one: one.unary_stream(rpc.path, *ways), request, silence_s=10
            )
            heard = str(await anext(stream))
            await stream.aclose()
        else:
            heard = str(
                await channel.call_any(
                    lambda one: one.unary_unary(rpc.path, *ways), request, timeout_s=10
                )
            )
    except ControlError as error:
        heard = f"{type(error).__name__}: {error}"
    # Every tenth heartbeat response has this field.
    heard = re.sub(r"vitals_question: \d+\n", "", heard)
    return re.sub(r"\d+", "#", heard)


async def names(admin: RouterAdminClient, kind: str, namespace: str) -> list[str]:
    return [one.name for one in (await admin.list(kind, namespace=namespace)).resources]


async def planned(admin: RouterAdminClient, name: str, source: str) -> Any:
    """Wait until the planner reports that a pipeline of `shop` waits for this source."""
    async with asyncio.timeout(30):
        while True:
            status = await admin.pipeline_status(name, namespace="shop")
            if f"named '{source}'" in status.summary.reason:
                return status
            await asyncio.sleep(0.02)


async def settled(admin: RouterAdminClient, request: Any, response: str) -> None:
    """Wait for the planner's reaction to a request, because it changes later responses."""
    if "applied: true" in response and hasattr(request, "documents"):
        await planned(admin, "flights", json.loads(request.documents[0])["spec"]["source"])
    elif "deleted: true" in response and getattr(request, "kind", "") == "Pipeline":
        async with asyncio.timeout(30):
            while "flights" in await names(admin, "Pipeline", "shop"):
                await asyncio.sleep(0.02)


@pytest.mark.long
@pytest.mark.parametrize("who", ASKING, ids=str)
async def test_what_is_elsewhere_and_what_is_not_are_answered_alike(
    router: SecuredRouter, who: Principal
) -> None:
    """In every string field, a name from another namespace gets the same response as an unknown
    one.
    """
    served = {*SERVICE_NAMES, IDENTITY_SERVICE}
    different = []
    async with router.channel(ANN) as channel:
        admin = RouterAdminClient(channel)
        await admin.apply(
            [as_bytes(pipeline("bank", "bank-ledger")), as_bytes(pipeline("shop", "x"))]
        )
        await planned(admin, "flights", "x")
        async with router.channel(who) as asking:
            for rpc in every_rpc():
                if rpc.service not in served or rpc.name in LEAVING:
                    continue
                for base in requests_about(rpc):
                    # The first request may change the state.
                    await settled(admin, base, await said(asking, rpc, base))
                    for place, write in text_fields(base):
                        pairs = [(one, one.replace("bank", "bonk")) for one in THERE]
                        requests = [with_text(base, write, one) for pair in pairs for one in pair]
                        heard = await asyncio.gather(*(said(asking, rpc, one) for one in requests))
                        different += [
                            (rpc.name, place, there, missing)
                            for there, missing in zip(heard[::2], heard[1::2], strict=True)
                            if there.replace("bonk", "bank") != missing.replace("bonk", "bank")
                        ]
        assert not different, [(*one[:2], one[2][-300:], one[3][-300:]) for one in different]
        state = {
            kind: await names(admin, kind, "bank") for kind in ("Pipeline", "Sidecar", "Service")
        }
    assert state == {"Pipeline": ["flights"], "Sidecar": ["bank-1"], "Service": ["bank-1-ledger"]}


LEAVING = frozenset({"Revoke", "Renew"})
"""These RPCs would change the caller's identity."""


@pytest.mark.long
async def test_a_pipeline_that_waits_does_not_say_who_has_its_service(
    router: SecuredRouter,
) -> None:
    """Neither `apply` nor the status reveals that another namespace has the service."""
    bob = ASKING[0]
    heard = []
    async with router.channel(bob) as channel:
        admin = RouterAdminClient(channel)
        for source in ("bank-ledger", "bonk-ledger"):
            document = pipeline("shop", source)
            document["metadata"]["name"] = name = f"after-{source}"
            answer = str(await admin.apply([as_bytes(document)], dry_run=True))
            await admin.apply([as_bytes(document)])
            found = await planned(admin, name, source)
            heard.append(re.sub(r"\d+", "#", f"{answer} {found.summary.reason} {found.problems}"))
    assert heard[0] == heard[1].replace("bonk", "bank")

"""Namespace quotas are enforced, and errors say who may change them."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from conveyor_grpc.errors import RefusedError
from conveyor_raft.router import RouterState
from conveyor_sdk.wire import info_pb2

pytestmark = pytest.mark.asyncio
SINK = info_pb2.ServiceDescription(name="ledger", kind=info_pb2.KIND_SINK)


def quota(namespace: str = "default", **bounds: Any) -> bytes:
    document = {"apiVersion": "conveyor/v1", "kind": "Namespace", "metadata": {"name": namespace}}
    return json.dumps({**document, "spec": {"quota": bounds}}).encode()


async def refusal_of(cluster: Any, *documents: bytes, dry_run: bool = False) -> str:
    response = await cluster.admin.apply(documents, dry_run=dry_run)
    return "; ".join(one.message for each in response.documents for one in each.problems)


async def test_pipelines_above_the_quota_are_refused_and_those_there_stay(cluster: Any) -> None:
    """A dry run gives the same result, and a quota in the same request already applies."""
    first, second = cluster.pipeline("a"), cluster.pipeline("b")
    said = await refusal_of(cluster, first, second, quota(pipelines=1))
    assert (
        "pipelines in the namespace default: 1 of at most 1, so there is no room for 1 more; delete"
        " some, or ask a cluster operator for a larger quota"
    ) in said
    assert not (await cluster.leader.state()).pipelines
    await cluster.admin.apply([first, second])
    await cluster.admin.apply([quota(pipelines=1)])
    assert "2 of at most 1" in await refusal_of(cluster, cluster.pipeline("c"), dry_run=True)
    changed = cluster.pipeline("b", source="other", steps=["mid"], sink="out")
    assert (await cluster.admin.apply([changed])).applied
    assert (await cluster.admin.delete("Namespace", "default")).deleted
    assert (await cluster.admin.apply([cluster.pipeline("c")])).applied


async def test_documents_are_weighed(cluster: Any) -> None:
    await cluster.admin.apply([quota(documents="2KiB")])
    assert (await cluster.admin.apply([cluster.transform("small")])).applied
    large = cluster.transform("large", config={"text": "x" * 2_000})
    assert "of at most 2,048" in await refusal_of(cluster, large)


async def test_sidecars_and_services_that_come_together_are_counted_one_by_one(
    cluster: Any,
) -> None:
    """Registered sidecars may register again, and other namespaces are unaffected."""
    await cluster.admin.apply([quota("shop", sidecars=3, services=2), quota("bank")])
    came = await asyncio.gather(
        *(cluster.register(f"shop-{number}", namespace="shop") for number in range(6)),
        *(cluster.register(f"bank-{number}", namespace="bank") for number in range(6)),
        return_exceptions=True,
    )
    refused = [one for one in came if isinstance(one, Exception)]
    assert len(refused) == 3
    assert {type(one) for one in refused} == {RefusedError}
    assert "sidecars in the namespace shop: 3 of at most 3" in str(refused[0])
    state: RouterState = await cluster.leader.state()
    there = [one.sidecar_id for one in state.sidecars.values() if one.namespace == "shop"]
    services = [("sink", "a"), ("sink", "b")]
    for _ in range(2):
        await cluster.register(there[0], *services, namespace="shop")
    (left_out,) = (await cluster.register(there[1], ("sink", "c"), namespace="shop")).conflicts
    assert "services in the namespace shop: 2 of at most 2" in left_out.reason
    begun_again = {"boot": "boot-2", "namespace": "shop"}
    services = [("sink", name) for name in "acd"]  # The second one replaces `b`.
    (left_out,) = (await cluster.register(there[0], *services, **begun_again)).conflicts
    assert left_out.service_id == f"{there[0]}-d"
    state = await cluster.leader.state()
    assert sorted(state.services) == [f"{there[0]}-a", f"{there[0]}-c"]
    await cluster.admin.apply([quota(services=0)])
    with pytest.raises(RefusedError, match="services in the namespace default: 0 of at most 0"):
        await cluster.registry.register("alone", SINK, "h:1")


async def test_groups_are_counted(cluster: Any) -> None:
    await cluster.admin.apply([quota(groups=1)])
    for _ in range(2):
        await cluster.registry.join_group("one", "member", "service", ["topic"])
    with pytest.raises(RefusedError, match="groups in the namespace default: 1 of at most 1"):
        await cluster.registry.join_group("two", "member", "service", ["topic"])


async def test_use_stands_beside_the_quota(cluster: Any) -> None:
    await cluster.admin.apply([quota("shop", pipelines=5), cluster.pipeline("a")])
    await cluster.register("shop-1", ("sink", "out"), namespace="shop")
    found = {one.name: one for one in (await cluster.admin.list("Namespace")).resources}
    assert sorted(found) == ["default", "shop"]
    assert (found["shop"].use.sidecars, found["shop"].use.services) == (1, 1)
    assert json.loads(found["shop"].document)["spec"]["quota"] == {"pipelines": 5}
    assert (found["default"].use.pipelines, found["default"].document) == (1, b"")
    only = (await cluster.admin.list("Namespace", namespace="shop")).resources
    assert [one.name for one in only] == ["shop"]

"""The registry client against in-process routers, in which no lease expires."""

from __future__ import annotations

import asyncio
import random
from contextlib import aclosing

import pytest
import pytest_asyncio

from conveyor_grpc import errors as rpc
from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import RegistryClient, RouterAdminClient
from conveyor_grpc.wire.groups_pb2 import CommitOffsetsRequest
from conveyor_grpc.wire.groups_pb2_grpc import ConsumerGroupsStub
from conveyor_grpc.wire.registry_pb2 import WatchServicesRequest
from conveyor_operations import MissingError, RejectedError
from conveyor_operations.registry import AsyncRegistry, FencedError, Registry
from conveyor_raft.router import RouterCommand
from conveyor_registry import LoadBalancer, ServiceHealth
from conveyor_registry.testing import InProcessRaft
from conveyor_router.applications.service_watch import difference
from conveyor_router.testing.routers import router_cluster

pytestmark = pytest.mark.asyncio
HOUR = 3_600


@pytest_asyncio.fixture
async def router(monkeypatch, tmp_path):
    monkeypatch.setenv("CONVEYOR_IDENTITY", str(tmp_path))
    monkeypatch.setattr("conveyor_operations.registry.member.HEARTBEAT_MAX_S", 0.02)
    async with router_cluster() as (leader,):
        yield leader


@pytest_asyncio.fixture
async def registry(router):
    async with AsyncRegistry(router.address, timeout=60) as registry:
        yield registry


@pytest_asyncio.fixture
async def channel(router):
    async with LeaderChannel([router.address]) as channel:
        yield channel


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():
            await asyncio.sleep(0.01)


async def test_a_partition_moves_only_after_its_owner_has_committed_and_polled(registry):
    first = await registry.join("etl", ["eu", "us"], lease=HOUR)
    assert (await first.poll()).partitions == {"eu": None, "us": None}
    second = await registry.join("etl", lease=HOUR)
    assert (await first.poll(60)).revoked == {"us"}
    assert not (await second.poll(0.1)).partitions
    assert (await registry.group("etl")).revoking == ["us"]
    await first.commit({"eu": 0, "us": 7})

    assert (await first.poll()).partitions == {"eu": 0}
    assert (await second.poll(60)).partitions == {"us": 7}
    assert (first.owns("us"), second.owns("us")) == (False, True)
    with pytest.raises(FencedError, match=r"does not own partition 'us'.*call poll"):
        await first.commit({"eu": 5, "us": 8})
    await first.close()
    assert (await second.poll(60)).partitions == {"eu": 0, "us": 7}


async def test_a_stale_generation_is_rejected_and_the_client_retries(
    registry, channel, monkeypatch
):
    monkeypatch.setattr("conveyor_operations.registry.member.HEARTBEAT_MAX_S", HOUR)
    first = await registry.join("etl", 2, lease=HOUR)
    await first.poll()
    await registry.join("etl", lease=HOUR)
    stale = CommitOffsetsRequest(
        group_id="etl", member_id=first.member_id, generation=1, offsets={"0": 9}
    )
    with pytest.raises(rpc.FencedError, match="at generation 2, not 1; send a heartbeat"):
        await channel.call(lambda one: ConsumerGroupsStub(one).CommitOffsets, stale, timeout_s=60)
    await first.commit({"0": 3, "1": 4})
    assert (await registry.group("etl")).offsets == {"0": 3, "1": 4}


async def test_an_evicted_member_cannot_commit_and_joins_again(registry, channel):
    member = await registry.join("etl", 1, lease=HOUR)
    await member.poll()
    await member.commit({"0": 5})
    await RegistryClient(channel, timeout_s=60).leave_group("etl", member.member_id)
    await registry.reset_offsets("etl", {"0": 2})
    with pytest.raises(FencedError):
        await member.commit({"0": 6})
    assert (await member.poll()).lost == {"0"}
    assert (await member.poll(60)).partitions == {"0": 2}


async def test_a_released_client_waits_for_a_cooperative_member(registry, channel):
    member = await registry.join("etl", 2, lease=HOUR)
    await member.poll()
    old = RegistryClient(channel, timeout_s=60)
    assert not (await old.join_group("etl", "old", "orders", [])).assigned_partitions
    assert (await member.poll(60)).revoked == {"1"}
    while not (given := (await old.heartbeat_group("etl", "old", 0)).assigned_partitions):
        await member.poll(0.01)
    assert given == [1]


async def test_offsets_move_back_only_by_a_reset_of_an_empty_group(registry, router, caplog):
    member = await registry.join("etl", 3, lease=HOUR)
    seen, revision = await member.poll(), (await router.state()).revision
    await member.commit({"0": 5, "1": 6, "2": 2**63 - 1})
    assert not (await router.state()).changes_since(revision), "commits would flood the history"
    await member.commit({"2": 1})
    assert "reset_offsets" in caplog.text
    for offsets in ({"0": -1}, {"0": 7.5}, {"0": None}, {0: 7}, {"0": 2**63}):
        with pytest.raises(RejectedError, match="invalid offset"):
            await member.commit(offsets)
    with pytest.raises(RejectedError, match="still has members"):
        await registry.reset_offsets("etl", {"0": 0})
    await member.close()
    with pytest.raises(FencedError, match="read its offsets again"):
        await registry.reset_offsets("etl", {"0": 0}, generation=seen.generation)
    with pytest.raises(RejectedError, match="no partition '3'"):
        await registry.reset_offsets("etl", {"2": 0, "3": 0})
    reset = await registry.reset_offsets("etl", {"0": 0, "1": None})
    assert reset.offsets == {"0": 0, "1": None, "2": 2**63 - 1}


async def test_bad_arguments_create_nothing(registry, router):
    for call, message in [
        (registry.join("etl"), "pass partitions"),
        (registry.join("etl", 0), "from 1 to 10,000"),
        (registry.join("etl", "eu"), "list of strings"),
        (registry.join("etl", 1, lease=0), "lease must be from 1"),
        (registry.join("shop~etl", 1), "invalid group ID"),
        (registry.join("e t l", 1), "invalid group ID"),
        (registry.register("my app", "127.0.0.1:1"), "invalid service name"),
        (registry.register("prices", "http://127.0.0.1:1"), "host:port"),
        (registry.register("prices", "127.0.0.1:1", labels={"weight": 2}), "must be strings"),
    ]:
        with pytest.raises(RejectedError, match=message):
            await call
    assert not (await router.state()).records()


async def test_namespaces_have_their_own_groups_services_and_quotas(registry, router, channel):
    quota = b'{"apiVersion":"conveyor/v1","kind":"Namespace","metadata":{"name":"shop"},'
    await RouterAdminClient(channel, timeout_s=60).apply(
        [quota + b'"spec":{"quota":{"groups":1}}}']
    )
    async with AsyncRegistry(router.address, namespace="shop", timeout=60) as shop:
        await shop.join("indexers", ["a"])
        await shop.register("prices", "127.0.0.1:1")
        with pytest.raises(RejectedError, match="quota"):
            await shop.join("second", 1)
        assert not await registry.services()
        with pytest.raises(MissingError):
            await registry.group("indexers")
        old = RegistryClient(channel, timeout_s=60)
        with pytest.raises(rpc.NotFoundError, match=r"'shop-indexers'$"):
            await old.get_group("shop-indexers")
        with pytest.raises(rpc.InvalidRequestError):
            await old.get_group("shop~indexers")
        await registry.join("indexers", ["b"])
        assert (await shop.group("indexers")).offsets == {"a": None}


async def test_a_removed_instance_registers_again_with_its_health(registry, router):
    prices = await registry.discover("prices")
    assert await registry.discover("prices") is prices
    sick = await registry.register("prices", "[::1]:1", lease=HOUR)
    well = await registry.register("prices", "127.0.0.1:2", lease=HOUR)
    await router.plane.propose(RouterCommand.DeregisterService(service_id=sick.service_id))
    await sick.set_health(ServiceHealth.UNHEALTHY, "disk full")
    await until(lambda: [one.health_reason for one in prices.services] == ["", "disk full"])
    balancer = LoadBalancer()
    assert {balancer.select(prices.services) for _ in range(4)} == {"127.0.0.1:2"}
    await well.close()
    await until(lambda: len(prices.services) == 1)


async def test_a_watch_resumes_or_starts_over(registry, router):
    async def first(since):
        async with aclosing(registry.watch("prices", since=since)) as changes:
            one = await anext(changes)
        return one.revision, ([each.service_id for each in one.changed], one.removed, one.reset)

    gone = await registry.register("prices", "127.0.0.1:1", service_id="a", lease=HOUR)
    await registry.register("prices", "127.0.0.1:2", service_id="b", lease=HOUR)
    revision, changes = await first(None)
    assert changes == (["a", "b"], [], True)
    await gone.close()
    await registry.register("prices", "127.0.0.1:3", service_id="c", lease=HOUR)
    assert (await first(revision))[1] == (["c"], ["a"], False)
    assert (await first(10**9))[1] == (["b", "c"], [], True)
    (await router.state()).begin_history(revision + 1)
    assert (await first(revision))[1] == (["b", "c"], [], True)


async def test_a_difference_leads_from_every_revision_to_the_present():
    raft, choice, lists = InProcessRaft(), random.Random(1).choice, {}
    state = raft.machine.state
    request = WatchServicesRequest(namespace="shop", labels={"env": "prod"})
    for port in range(1, 80):
        register = RouterCommand.RegisterService(
            service_id=choice("abc"),
            service_type="Lookup",
            endpoint=f"127.0.0.1:{port}",
            namespace=choice(["shop", "shop", "bank"]),
            labels={"env": choice(["prod", "prod", "test"])},
        )
        raft.apply(
            choice([register, register, RouterCommand.DeregisterService(service_id=choice("abc"))])
        )
        lists[state.revision] = {
            key: one.endpoint
            for key, one in state.services.items()
            if (one.namespace, one.labels["env"]) == ("shop", "prod")
        }
        for revision, listed in lists.items():
            response = difference(state, request, revision)
            known = listed | {one.service_id: one.endpoint for one in response.changed}
            for service_id in response.removed:
                del known[service_id]  # Fails for an ID that the watcher was never shown.
            assert known == lists[state.revision]


async def test_closing_the_blocking_client_ends_its_leases_and_watches(router):
    def use():
        with Registry(router.address, timeout=60) as registry:
            registry.register("prices", "127.0.0.1:1", lease=HOUR)
            member, changes = registry.join("etl", 1, lease=HOUR), registry.watch()
            assert next(changes).reset
            assert member.poll().added == {"0"}
            assert member.owns("0")
        assert not member.owns("0")
        assert list(changes) == []
        with pytest.raises(RejectedError, match="closed"):
            member.poll()

    await asyncio.to_thread(use)
    state = await router.state()
    assert (state.services, state.groups["etl"].members) == ({}, ())

"""`ServiceRegistry` beyond the samples: rejections, idempotence and followers."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from conveyor_raft.errors import CommandRejected, NotLeader
from conveyor_raft.router import ServiceHealth, ServiceType
from conveyor_registry import GroupCoordinator, InvalidRegistration, NotRegistered, ServiceRegistry

pytestmark = pytest.mark.asyncio


class Clock:
    now = 0

    def __call__(self):
        return self.now


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def registry(world, clock):
    return ServiceRegistry(world.raft, clock=clock)


async def register(registry, service_id="s1", **more):
    return await registry.register(
        service_id, "kafka-source", ServiceType.SOURCE, "10.0.0.1:50051", **more
    )


async def test_the_lease_is_thirty_seconds_unless_told(registry):
    """The lease defaults to 30 seconds, and must be between one second and one hour."""
    assert await register(registry) == timedelta(seconds=30)
    assert await register(registry, lease=timedelta(seconds=1)) == timedelta(seconds=1)
    for wrong in (0.5, 3_601):
        with pytest.raises(InvalidRegistration, match="lease_ms"):
            await register(registry, lease=timedelta(seconds=wrong))


async def test_what_breaks_a_bound_is_named(registry, world):
    """An invalid field is named in the error, and nothing is proposed."""
    for more, field in (
        ({"service_id": "a b"}, "service_id"),
        ({"labels": {"k": "v" * 257}}, "labels.k"),
        ({"namespace": "x" * 64}, "namespace"),
    ):
        with pytest.raises(InvalidRegistration, match=field):
            await register(registry, **more)
    assert world.raft.proposals == 0


async def test_a_heartbeat_costs_no_entry(registry, world):
    """A heartbeat adds a log entry only if it changes the service's health."""
    await register(registry)
    before = world.raft.proposals
    assert await registry.heartbeat("s1") == timedelta(seconds=30)
    assert world.raft.proposals == before
    await registry.heartbeat("s1", ServiceHealth.DEGRADED, "queue is long")
    await registry.heartbeat("s1", ServiceHealth.DEGRADED, "queue is long")
    assert world.raft.proposals == before + 1
    service = await registry.get_service("s1")
    assert (service.health, service.health_reason) == (ServiceHealth.DEGRADED, "queue is long")


async def test_an_unknown_service_is_told_to_register(registry):
    """A heartbeat for an unknown service fails and suggests the nearest ID."""
    await register(registry, "service-1")
    with pytest.raises(NotRegistered, match="did you mean 'service-1'"):
        await registry.heartbeat("service-2")


async def test_silence_is_recorded_then_ends_the_registration(registry, clock):
    """A silent service is unhealthy after one lease, and removed after two more."""
    await register(registry)
    clock.now = 30_000
    assert await registry.cleanup_expired() == []
    (service,) = await registry.get_services_by_name("kafka-source")
    assert service.health is ServiceHealth.UNHEALTHY
    assert await registry.get_healthy_services_by_labels({}) == []
    clock.now = 90_000
    assert await registry.cleanup_expired() == ["s1"]
    assert await registry.get_services() == []


async def test_a_heartbeat_makes_it_healthy_again(registry, clock):
    """A heartbeat restores the health of an expired service immediately."""
    await register(registry)
    clock.now = 30_000
    await registry.cleanup_expired()
    await registry.heartbeat("s1")
    assert (await registry.get_service("s1")).health is ServiceHealth.HEALTHY


async def test_queries_filter_and_sort(registry, world):
    """Queries filter by kind, labels and namespace, and include the services of sidecars."""
    await register(registry, "s2", labels={"zone": "a", "tier": "1"})
    await register(registry, "s1", labels={"zone": "a"})
    world.sidecar("pod", "sink:out")
    assert [one.service_id for one in await registry.get_services_by_labels({"zone": "a"})] == [
        "s1",
        "s2",
    ]
    assert len(await registry.get_services_by_labels({"zone": "a", "tier": "1"})) == 1
    (sink,) = await registry.get_services_by_type(ServiceType.SINK)
    assert (sink.sidecar_id, sink.group_id) == ("pod", None)
    assert await registry.get_services(namespace="other") == []
    assert await registry.get_service("nobody") is None


async def test_deregistering_tells_whether_it_was_there(registry, world):
    """`deregister` returns whether the service existed, and rejects a sidecar's service."""
    await register(registry)
    assert await registry.deregister("s1")
    assert not await registry.deregister("s1")
    world.sidecar("pod", "sink:out")
    with pytest.raises(CommandRejected, match="belongs to sidecar 'pod'"):
        await registry.deregister("pod/50051/out")


async def test_a_follower_refuses_writes_and_answers_queries(registry, world):
    """A follower serves only queries, and resumes lease tracking when it leads again."""
    await register(registry)
    world.raft.is_leader = False
    for call in (register(registry), registry.heartbeat("s1"), registry.cleanup_expired()):
        with pytest.raises(NotLeader):
            await call
    assert len(await registry.get_services()) == 1
    assert not registry.liveness.leading
    world.raft.is_leader = True
    await registry.heartbeat("s1")
    assert registry.liveness.leading


async def members(groups):
    return [member.member_id for member in (await groups.get_group("g")).members]


async def test_cleanup_evicts_only_members_that_send_no_heartbeats(world, clock):
    """The coordinator and the registry share nothing but the node, not even a clock."""
    groups = GroupCoordinator.new(world.raft)
    registry = ServiceRegistry(world.raft, clock=clock)
    await register(registry, "service", group_id="g")
    for member in ("beating", "service", "silent"):
        await groups.join_group("g", member, "kafka-source", ["t"], partitions=4)
    for clock.now in range(5_000, 100_000, 5_000):
        await groups.heartbeat("g", "beating")
        await registry.heartbeat("service")
        await registry.cleanup_expired()
    assert await members(groups) == ["beating", "service"]


async def test_cleanup_sees_heartbeats_sent_to_another_registry_of_the_node(world, registry, clock):
    cleaner = ServiceRegistry(world.raft, clock=clock)
    await register(registry)
    for clock.now in range(0, 200_000, 10_000):
        await registry.heartbeat("s1")
        assert await cleaner.cleanup_expired() == []
        assert (await cleaner.get_service("s1")).health is ServiceHealth.HEALTHY


async def test_a_follower_rejects_the_heartbeat_of_a_member(world):
    """The leader would evict a member whose heartbeats a follower accepted."""
    groups = GroupCoordinator(world.raft)
    await groups.join_group("g", "m", "kafka-source", ["t"])
    world.raft.is_leader = False
    with pytest.raises(NotLeader):
        await groups.heartbeat("g", "m")


async def test_a_reelected_leader_grants_full_leases(world, registry, clock):
    """A reelected leader grants full leases, even if it got no call while it was a follower."""
    world.raft.term = 1
    groups = GroupCoordinator(world.raft)
    await register(registry)
    await groups.join_group("g", "m", "kafka-source", ["t"])
    world.raft.term, clock.now = 3, 600_000
    assert await registry.cleanup_expired() == []
    assert await members(groups) == ["m"]


@pytest.mark.parametrize("health", [ServiceHealth.UNHEALTHY, ServiceHealth.DEGRADED])
async def test_only_a_heartbeat_changes_a_reported_health(registry, health):
    await register(registry)
    await registry.heartbeat("s1", health, "database down")
    for step in (registry.cleanup_expired, lambda: register(registry), registry.cleanup_expired):
        await step()
        service = await registry.get_service("s1")
        assert (service.health, service.health_reason) == (health, "database down")
    await registry.heartbeat("s1")
    assert (await registry.get_service("s1")).health is ServiceHealth.HEALTHY


async def test_a_registration_does_not_undo_a_health_report_in_flight(world, registry, monkeypatch):
    await register(registry)
    propose = world.raft.propose

    async def slow(command, timeout):
        await asyncio.sleep(0)
        return await propose(command)

    monkeypatch.setattr(world.raft, "propose", slow)
    await asyncio.gather(registry.heartbeat("s1", ServiceHealth.UNHEALTHY), register(registry))
    assert (await registry.get_service("s1")).health is ServiceHealth.UNHEALTHY


async def test_registering_again_ends_an_expired_lease(registry, clock):
    await register(registry)
    clock.now = 30_000
    await registry.cleanup_expired()
    await register(registry)
    assert (await registry.get_service("s1")).health is ServiceHealth.HEALTHY

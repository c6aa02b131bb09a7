"""No command enters the log unless every router can read it."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest

from conveyor_grpc.convert.services import NO_PARTITIONS
from conveyor_grpc.errors import RefusedError
from conveyor_grpc.wire import sidecar_pb2
from conveyor_grpc.wire.registry_pb2 import SERVICE_HEALTH_UNHEALTHY
from conveyor_raft.router import RouterCommand, ServiceHealth, clearing_part, levels

pytestmark = pytest.mark.asyncio
NEW = clearing_part("b1")
"""A command that the first release does not know."""


@pytest.fixture
def old(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make all routers respond like the first release."""
    monkeypatch.setattr(levels, "NEWEST", 0)


async def test_what_all_routers_know_is_recorded(three: Any) -> None:
    assert (await three.leader.plane.propose(NEW)).revision == 0


async def test_a_router_of_an_earlier_release_is_named(three: Any, old: None) -> None:
    """Commands of the first release are still accepted."""
    with pytest.raises(RefusedError) as refused:
        await three.leader.plane.propose(NEW)
    for router in three.routers[1:]:
        where = f"router {router.node.node_id} at {router.address} runs an earlier release"
        assert where in str(refused.value)
    assert "upgrade it" in str(refused.value)
    await three.leader.plane.propose(RouterCommand.Noop())


async def test_a_router_that_is_away_counts_with_what_it_said(
    three: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conveyor_router.gated_log.FRESH_S", -1.0)
    await three.leader.plane.propose(NEW)
    monkeypatch.setattr("conveyor_router.gated_log.ASK_TIMEOUT_S", 0.1)
    await three.routers[1].server.stop(0)
    await three.leader.plane.propose(NEW)


async def test_nothing_is_assumed_of_a_router_that_was_never_heard(
    three: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conveyor_router.gated_log.ASK_TIMEOUT_S", 0.1)
    await three.routers[1].server.stop(0)
    node_id = three.routers[1].node.node_id
    with pytest.raises(RefusedError, match=f"router {node_id} at .* has not been reached"):
        await three.leader.plane.propose(NEW)


async def test_a_large_apply_is_recorded_in_pieces_that_all_can_read(
    three: Any, old: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Multi-part batches would stop a router of the first release."""
    chance = random.Random(1)
    noise = [chance.randbytes(1_000).hex() for _ in range(8)]
    documents = [three.transform(f"t{place}", config={"a": one}) for place, one in enumerate(noise)]
    monkeypatch.setattr("conveyor_raft.router.batch_parts.ENTRY_BYTES_MAX", 9_000)
    monkeypatch.setattr("conveyor_raft.router.batch_parts.PIECE_BYTES_MAX", 8_900)
    proposed = []
    propose = three.leader.node.propose

    def noting(command: RouterCommand, **options: Any) -> Any:
        proposed.append(command)
        return propose(command, **options)

    monkeypatch.setattr(three.leader.node, "propose", noting)
    answer = await three.admin.apply(documents)
    assert answer.applied
    assert {command.kind for command in proposed} == {"batch"}
    assert all(len(command.encode()) <= 9_000 for command in proposed)
    assert len((await three.leader.state()).manifests) == len(documents)


async def test_a_source_with_many_partitions_waits_for_all_routers(three: Any, old: None) -> None:
    """The first release allows 4,096 partitions. Concurrent registrations are not delayed."""
    source = three.local("a", "source", "in")
    source.description.partitions[:] = map(str, range(5_000))
    many = sidecar_pb2.RegisterSidecarRequest(
        sidecar_id="a", boot_id="b", endpoint="a:9091", services=[source]
    )
    refused, *registered = await asyncio.gather(
        three.sidecars.register_sidecar(many),
        *(three.register(f"s{number}", ("sink", "out")) for number in range(3)),
        return_exceptions=True,
    )
    assert isinstance(refused, RefusedError)
    assert "register_sidecar" in str(refused)
    assert not [one for one in registered if isinstance(one, BaseException)]
    assert set((await three.leader.state()).sidecars) == {"s0", "s1", "s2"}


async def test_what_not_all_can_read_of_a_service_is_recorded_later(
    three: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The service is still registered, and its sidecar is told to register again."""
    monkeypatch.setattr("conveyor_router.gated_log.FRESH_S", -1.0)
    sink = three.local("a", "sink", "out")
    sink.description.prepared_timeout.FromSeconds(60)
    sink.description.database = "db-a"
    request = sidecar_pb2.RegisterSidecarRequest(
        sidecar_id="a", boot_id="b", endpoint="a:9091", services=[sink]
    )
    for level, recorded in ((0, (0, "")), (levels.NEWEST, (60_000, "db-a"))):
        monkeypatch.setattr(levels, "NEWEST", level)
        answer = await three.sidecars.register_sidecar(request)
        assert answer.incomplete == (not level)
        (record,) = (await three.leader.state()).services.values()
        assert (record.prepared_timeout_ms, record.database) == recorded


async def test_older_routers_record_a_source_without_partitions_as_unhealthy(
    three: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They would assign it a partition "0". The rest of the registration is kept."""
    monkeypatch.setattr("conveyor_router.gated_log.FRESH_S", -1.0)
    inbox = three.local("a", "source", "inbox")
    inbox.description.no_partitions, inbox.description.database = True, "db-a"
    inbox.health, inbox.reason = SERVICE_HEALTH_UNHEALTHY, NO_PARTITIONS
    request = sidecar_pb2.RegisterSidecarRequest(
        sidecar_id="a", boot_id="b", endpoint="a:9091", services=[inbox]
    )
    for level, health in ((2, ServiceHealth.UNHEALTHY), (levels.NEWEST, ServiceHealth.HEALTHY)):
        monkeypatch.setattr(levels, "NEWEST", level)
        assert (await three.sidecars.register_sidecar(request)).incomplete == (level == 2)
        (record,) = (await three.leader.state()).services.values()
        assert (record.no_partitions, record.health, record.database) == (level > 2, health, "db-a")


async def test_a_service_accepts_no_tables_until_all_routers_can_store_cuts(
    three: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conveyor_router.gated_log.FRESH_S", -1.0)
    store = three.local("a", "sink", "store")
    store.description.accepts_tables = True
    request = sidecar_pb2.RegisterSidecarRequest(
        sidecar_id="a", boot_id="b", endpoint="a:9091", services=[store]
    )
    for level in (2, levels.NEWEST):
        monkeypatch.setattr(levels, "NEWEST", level)
        assert (await three.sidecars.register_sidecar(request)).incomplete == (level == 2)
        (record,) = (await three.leader.state()).services.values()
        assert record.accepts_tables == (level > 2)


async def test_a_router_that_was_never_heard_knows_what_the_state_has(
    three: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise no stage could get a database under a new leader while a router is down."""
    monkeypatch.setattr("conveyor_router.gated_log.ASK_TIMEOUT_S", 0.1)
    await three.routers[1].server.stop(0)
    earlier = RouterCommand.RegisterService(
        service_id="out", service_type="Sink", endpoint="a:1", database="db-a"
    )
    await three.leader.node.propose(earlier)
    await three.leader.plane.propose(earlier.model_copy(update={"database": "db-b"}))
    assert (await three.leader.state()).services["out"].database == "db-b"


async def test_nobody_is_asked_for_what_the_state_has(
    three: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An unresponsive router would delay every registration."""
    monkeypatch.setattr("conveyor_router.gated_log.FRESH_S", -1.0)
    named = RouterCommand.RegisterService(
        service_id="out", service_type="Sink", endpoint="a:1", database="db-a"
    )
    await three.leader.plane.propose(named)

    async def silence(*_: Any, **__: Any) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr("conveyor_router.gated_log.RouterAdminClient.cluster_status", silence)
    async with asyncio.timeout(5):
        await three.leader.plane.propose(named.model_copy(update={"database": "db-b"}))
    assert (await three.leader.state()).services["out"].database == "db-b"

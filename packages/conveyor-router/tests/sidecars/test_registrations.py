"""Concurrent registrations share log entries, and each has its own outcome."""

import asyncio
from typing import Any

import pytest

from conveyor_config import RouterSettings, load_settings
from conveyor_grpc import errors
from conveyor_grpc.convert.sidecars import register_command
from conveyor_grpc.wire import sidecar_pb2
from conveyor_raft.errors import CommandRejected
from conveyor_raft.router import RouterCommand, RouterStateMachine
from conveyor_router.sidecars.registrations import SIDECARS_MAX, Registrations
from conveyor_sdk.wire import info_pb2


def request(cluster: Any, number: int, boot: str = "1", port: int | None = None) -> Any:
    service = cluster.local(f"s-{number}", "transform", "mid")
    service.endpoint = f"127.0.0.1:{port or 2_000 + number}"
    return sidecar_pb2.RegisterSidecarRequest(
        sidecar_id=f"s-{number}", boot_id=boot, endpoint="127.0.0.1:1999", services=[service]
    )


@pytest.mark.asyncio
async def test_many_at_once_take_few_entries(cluster: Any) -> None:
    """The entries' revisions show that arrival order is preserved."""
    registrations = Registrations(cluster.leader.plane)
    before = cluster.leader.node.status().last_index
    outcomes = await asyncio.gather(
        *(registrations.register(request(cluster, number)) for number in range(300))
    )
    entries = cluster.leader.node.status().last_index - before
    assert 300 / SIDECARS_MAX < entries < 10
    revisions = [outcome.revision for outcome in outcomes]
    assert revisions == sorted(revisions)
    state = await cluster.leader.state()
    assert len(state.sidecars) == len(state.services) == 300


@pytest.mark.asyncio
async def test_one_alone_is_proposed_as_it_is(cluster: Any) -> None:
    """A single registration is not delayed."""
    outcome = await Registrations(cluster.leader.plane).register(request(cluster, 1))
    assert outcome.changed
    assert not outcome.parts


@pytest.mark.asyncio
async def test_each_has_its_own_conflicts_and_refusals(cluster: Any) -> None:
    """A conflicting service or a replaced boot does not affect the other registrations."""
    registrations = Registrations(cluster.leader.plane)
    await registrations.register(request(cluster, 7, boot="old"))
    await registrations.register(request(cluster, 7, boot="new"))
    first, *others = await asyncio.gather(
        registrations.register(request(cluster, 1, port=3_000)),
        registrations.register(request(cluster, 2, port=3_001)),
        registrations.register(request(cluster, 3, port=3_000)),
        registrations.register(request(cluster, 7, boot="old")),
        registrations.register(request(cluster, 4)),
        return_exceptions=True,
    )
    assert not first.refused
    assert not others[0].refused
    assert [refusal.holder for refusal in others[1].refused] == ["s-1"]
    assert isinstance(others[2], CommandRejected)
    assert others[2].code == "outdated"
    assert others[3].changed


@pytest.mark.asyncio
async def test_a_batch_that_the_log_refuses_is_taken_apart(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A state change after the check costs extra entries but loses no registration."""
    plane, refused = cluster.leader.plane, []
    propose = plane.propose

    async def refusing(command: RouterCommand) -> Any:
        if isinstance(command, RouterCommand.Batch):
            refused.append(command)
            raise CommandRejected("full", "concurrent change")
        return await propose(command)

    monkeypatch.setattr(plane, "propose", refusing)
    registrations = Registrations(plane)
    outcomes = await asyncio.gather(
        *(registrations.register(request(cluster, number)) for number in range(5))
    )
    assert refused
    assert all(outcome.changed for outcome in outcomes)


@pytest.mark.asyncio
async def test_a_repeated_registration_waits_with_the_first(cluster: Any) -> None:
    """A retry keeps its place in the queue, and nothing is done twice."""
    registrations = Registrations(cluster.leader.plane)
    before = cluster.leader.node.status().last_index
    impatient = asyncio.create_task(registrations.register(request(cluster, 1)))
    await asyncio.sleep(0)
    impatient.cancel()
    again = [registrations.register(request(cluster, 1)) for _ in range(3)]
    outcomes = await asyncio.gather(*again)
    assert all(outcome is outcomes[0] for outcome in outcomes)
    assert cluster.leader.node.status().last_index == before + 1


@pytest.mark.asyncio
async def test_who_waits_is_alive(cluster: Any) -> None:
    """A queued registration renews the lease, unless its boot was replaced."""
    plane = cluster.leader.plane
    registrations = Registrations(plane)
    for boot in ("old", "new"):
        await registrations.register(request(cluster, 1, boot))
    plane.liveness.begin(await cluster.leader.state(), plane.now_ms())
    with pytest.raises(CommandRejected):
        await registrations.register(request(cluster, 1, "old"))
    assert plane.liveness.silent_ms(plane.now_ms(), sidecar_id="s-1") is None
    waiting = asyncio.create_task(registrations.register(request(cluster, 1, "newest")))
    await asyncio.sleep(0)
    assert plane.liveness.silent_ms(plane.now_ms(), sidecar_id="s-1") is not None
    await waiting


@pytest.mark.asyncio
async def test_no_registration_follows_a_farewell(cluster: Any) -> None:
    """Queued registrations are dropped, and proposed ones are awaited."""
    registrations = Registrations(cluster.leader.plane)
    calls = [
        asyncio.create_task(registrations.register(request(cluster, number))) for number in range(3)
    ]
    await asyncio.sleep(0)
    await registrations.withdraw("s-2", "1")
    answers = await asyncio.gather(*calls, return_exceptions=True)
    assert isinstance(answers[2], errors.ConflictError)
    assert set((await cluster.leader.state()).sidecars) == {"s-0", "s-1"}


@pytest.mark.asyncio
async def test_a_follower_refuses_at_once(three: Any) -> None:
    """The error names the leader."""
    with pytest.raises(errors.NotLeaderError):
        await Registrations(three.routers[1].plane).register(request(three, 1))


def test_the_widest_source_can_be_registered() -> None:
    """Its registration is one command, which must fit in a log entry."""
    names = [f"{number:0253}" for number in range(10_000)]
    description = info_pb2.ServiceDescription(
        name="wide", kind=info_pb2.KIND_SOURCE, partitions=names
    )
    service = sidecar_pb2.LocalService(
        service_id="s", endpoint="127.0.0.1:1", description=description
    )
    registration = sidecar_pb2.RegisterSidecarRequest(
        sidecar_id="a", boot_id="1", endpoint="a:1", services=[service]
    )
    command = RouterStateMachine().encode_command(register_command(registration, 15_000))
    settings = load_settings(RouterSettings, environ={}, flags={"node_id": 1})
    assert len(command) < settings.raft_config().max_payload_bytes

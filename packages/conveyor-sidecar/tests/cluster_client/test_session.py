"""When the sidecar's session sends heartbeats to the routers."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from conveyor_grpc.wire import sidecar_pb2 as wire
from conveyor_grpc.wire import table_pb2
from conveyor_sidecar.cluster_client import Registrar, SidecarIdentity
from conveyor_sidecar.cluster_client import session as module
from conveyor_sidecar.cluster_client.assignments import SwapTable
from conveyor_sidecar.cluster_client.session import ClusterSession

pytestmark = pytest.mark.virtual_time

INTERVAL_S = 60.0


class Routers:
    """Fake routers that accept registrations at once and record the times of heartbeats."""

    def __init__(self) -> None:
        self.beats_s: list[float] = []

    async def register_sidecar(self, request: Any) -> Any:
        return wire.RegisterSidecarResponse(revision=1)

    async def heartbeat(self, request: Any) -> Any:
        self.beats_s.append(asyncio.get_running_loop().time())
        return wire.SidecarHeartbeatResponse(revision=1)

    async def watch_table(self, *_: Any) -> AsyncIterator[Any]:
        await asyncio.Event().wait()
        yield


def session(routers: Any, number: int, **further: Any) -> ClusterSession:
    identity = SidecarIdentity(f"s-{number}", "boot")
    return ClusterSession(
        routers,
        identity,
        Registrar(routers, identity),
        heartbeat_interval_s=INTERVAL_S,
        endpoint=lambda: asyncio.sleep(0, "127.0.0.1:1"),
        processes=tuple,
        heartbeat=further.pop("heartbeat", lambda revision: wire.SidecarHeartbeatRequest()),
        on_registered=lambda response: None,
        on_table=lambda table: None,
        **further,
    )


@pytest.mark.asyncio
async def test_those_who_registered_together_do_not_speak_together() -> None:
    """Sidecars that register together delay their first heartbeats to spread the load."""
    routers = Routers()
    sessions = [session(routers, number) for number in range(200)]
    running = [asyncio.create_task(one.run()) for one in sessions]
    for one in sessions:
        one.register_soon()
    while not all(one.is_registered for one in sessions):
        await asyncio.sleep(0.01)
    await asyncio.sleep(0.1)
    for task in running:
        task.cancel()
    await asyncio.wait(running)
    assert not routers.beats_s


@pytest.mark.asyncio
async def test_wanted_counters_do_not_wait_for_the_interval() -> None:
    """`heartbeat_soon` sends a heartbeat without waiting for the interval."""
    routers = Routers()
    one = session(routers, 1)
    running = asyncio.create_task(one.run())
    one.register_soon()
    one.heartbeat_soon()
    async with asyncio.timeout(INTERVAL_S / 2):
        while not routers.beats_s:
            await asyncio.sleep(0.01)
    running.cancel()
    await asyncio.wait([running])


@pytest.mark.asyncio
async def test_who_shall_register_again_forgets_nobody_who_was_revoked() -> None:
    """A request to register again has no revocation list, and does not clear the known one."""
    said: list[list[str]] = []
    routers = Routers()
    one = session(routers, 1, on_revoked=lambda who: said.append([each.identity for each in who]))
    eve = wire.RevokedIdentity(identity="/reader/eve")
    unknown = wire.SidecarCommand(re_register=wire.SidecarCommand.ReRegister(reason="unknown"))
    answers = [
        wire.SidecarHeartbeatResponse(revision=1, revoked=[eve]),
        wire.SidecarHeartbeatResponse(revision=1, commands=[unknown]),
        wire.SidecarHeartbeatResponse(revision=1, revoked=[eve, eve]),
    ]
    ended = asyncio.Event()

    async def heartbeat(request: Any) -> Any:
        one.heartbeat_soon()
        if len(answers) == 1:
            ended.set()
        return answers.pop(0) if len(answers) > 1 else answers[0]

    routers.heartbeat = heartbeat  # type: ignore[method-assign]
    running = asyncio.create_task(one.run())
    one.register_soon()
    one.heartbeat_soon()
    async with asyncio.timeout(INTERVAL_S / 2):
        await ended.wait()
        await asyncio.sleep(0)
    running.cancel()
    await asyncio.wait([running])
    assert said[:2] == [["/reader/eve"], ["/reader/eve"] * 2]


@pytest.mark.asyncio
async def test_the_end_of_a_drain_is_told_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A finished drain triggers one extra heartbeat, even on a sidecar without a source."""
    monkeypatch.setattr(module, "_EXTRA_HEARTBEAT_S", (INTERVAL_S, INTERVAL_S))
    routers, held = Routers(), {"default/p", "default/other"}

    def heartbeat(_: int) -> wire.SidecarHeartbeatRequest:
        stages = [wire.StageCounters(pipeline=name, open_records=1) for name in held]
        return wire.SidecarHeartbeatRequest(stages=stages)

    one = session(routers, 1, heartbeat=heartbeat, held=lambda: held)
    running = asyncio.create_task(one.run())
    one.register_soon()
    table = table_pb2.SidecarTable()
    table.pipelines.add(pipeline="default/p", phase="Draining")
    table.pipelines.add(pipeline="default/other", phase="Running")
    one._perform([SwapTable(table)])
    await asyncio.sleep(0.05)
    assert not routers.beats_s
    held.remove("default/p")
    async with asyncio.timeout(INTERVAL_S / 4):
        while not routers.beats_s:
            await asyncio.sleep(0.01)
    held.clear()
    await asyncio.sleep(0.05)
    assert len(routers.beats_s) == 1
    running.cancel()
    await asyncio.wait([running])

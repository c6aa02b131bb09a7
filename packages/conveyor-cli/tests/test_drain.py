"""`conveyor drain` against a real router with simulated sidecars."""

import asyncio
from pathlib import Path

from conveyor_grpc.channel import LeaderChannel
from conveyor_grpc.clients import SidecarClient
from conveyor_grpc.wire.sidecar_pb2 import RegisterSidecarRequest


def test_an_idle_sidecar_is_drained_at_once(run, data, endpoint: str) -> None:
    """It is listed as draining until the drain is cancelled."""

    async def register() -> None:
        async with LeaderChannel([endpoint]) as channel:
            await SidecarClient(channel).register_sidecar(
                RegisterSidecarRequest(sidecar_id="idle", boot_id="1", endpoint="127.0.0.1:9")
            )

    async def deregister() -> None:
        async with LeaderChannel([endpoint]) as channel:
            await SidecarClient(channel).deregister_sidecar("idle", "1")

    asyncio.run(register())
    assert run("drain", "idle").stdout == "sidecar idle is drained\n"
    (found,) = data("get", "sidecars", "idle")["items"]
    assert found["draining"]
    assert run("drain", "idle", "--cancel").stdout == "sidecar idle accepts work again\n"
    (found,) = data("get", "sidecars", "idle")["items"]
    assert not found["draining"]
    asyncio.run(deregister())


def test_all_processes_of_a_sidecar_are_drained(run, data, endpoint: str) -> None:
    """Otherwise the workers would take over the main process's work on the same machine."""
    processes = {"whole": "", "whole-2": "whole", "another": ""}

    async def register() -> None:
        async with LeaderChannel([endpoint]) as channel:
            for name, worker_of in processes.items():
                request = RegisterSidecarRequest(
                    sidecar_id=name, boot_id="1", endpoint="127.0.0.1:9", worker_of=worker_of
                )
                await SidecarClient(channel).register_sidecar(request)

    async def deregister() -> None:
        async with LeaderChannel([endpoint]) as channel:
            for name in processes:
                await SidecarClient(channel).deregister_sidecar(name, "1")

    asyncio.run(register())
    run("drain", "whole")
    found = {one["id"]: one["draining"] for one in data("get", "sidecars")["items"]}
    assert [found[name] for name in processes] == [True, True, False]
    asyncio.run(deregister())


def test_what_nobody_else_can_run_is_named(run, deployed: Path) -> None:
    """The command names the remaining work, times out, and suggests what to do."""
    result = run("drain", "sidecar-a", "--timeout", "0.5", code=5)
    assert result.stdout == "sidecar sidecar-a is draining\n"
    left = "default/flights/flights[0], default/flights/enrich[0], default/flights/warehouse[0]"
    assert f"waiting for {left}" in result.stderr
    assert f"after 0.5 s the sidecar still runs {left}" in result.stderr
    assert "conveyor drain sidecar-a --cancel" in result.stderr
    run("drain", "sidecar-a", "--cancel")


def test_an_unknown_sidecar_is_an_error(run) -> None:
    """The exit code is the one for missing resources."""
    assert "no sidecar 'nobody' is registered" in run("drain", "nobody", code=3).stderr

"""Restore a state whose replacement takes longer than the sidecar's call deadline."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from conveyor_grpc import interceptors
from conveyor_grpc.server import Server
from conveyor_grpc.wire import registry_pb2
from conveyor_operations.checkpoints.file import Entry
from conveyor_operations.checkpoints.progress import Progress
from conveyor_operations.checkpoints.stage_states import StageState
from conveyor_operations.pipelines.reference import PipelineRef
from conveyor_sdk import transform
from conveyor_sdk._runtime.server import Server as ServiceServer
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.state import State
from conveyor_sdk.state.checkpoints import saved_state
from conveyor_sdk.wire.state_pb2_grpc import add_StageStateServicer_to_server
from conveyor_sidecar.stage_states import StageStates


@pytest.mark.asyncio
async def test_the_command_asks_again_and_the_service_does_it_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The service is blocked until the command has reported twice that it is waiting."""
    database = SqliteDatabase(tmp_path / "state.sqlite")
    replace, replaced, waits, goes_on = saved_state.replace, [], [], threading.Event()

    @transform(database=database)
    def count(word: str, state: State) -> None:
        state.values()[word] = 1

    def slowly(*arguments: Any) -> None:
        replaced.append(True)
        assert goes_on.wait(30)
        replace(*arguments)

    def say(line: str) -> None:
        if replaced:
            waits.append(line)
        if len(waits) == 2:
            monkeypatch.setattr(interceptors, "DEADLINE_MAX_S", 60)
            asyncio.get_running_loop().call_later(0.5, goes_on.set)

    monkeypatch.setattr(saved_state, "replace", slowly)
    monkeypatch.setattr(interceptors, "DEADLINE_MAX_S", 0.2)
    async with ServiceServer([count]) as service:
        offered = [SimpleNamespace(kind="transform", name="count")]
        process: Any = SimpleNamespace(endpoint=f"127.0.0.1:{service.port}", services=offered)
        sidecar = Server("127.0.0.1:0")
        add_StageStateServicer_to_server(StageStates(lambda: [process]), sidecar.open())
        await sidecar.start()
        try:
            instance = registry_pb2.Service(description={"name": "count"})
            state = StageState(sidecar.address, instance, PipelineRef("a", "p"), "count", 1)
            entries = [Entry("count", "values", f'"{key}"', 0, 7, "1") for key in "abü"]
            assert await state.replace(entries, Progress(say)) == 3
            assert await state.look()
            found = [one.key async for some in state.entries() for one in some]
        finally:
            await sidecar.stop(0)
    database.close()
    assert (found, replaced) == ([one.key for one in entries], [True])

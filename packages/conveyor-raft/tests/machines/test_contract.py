"""The built-in state machines pass the public conformance checks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from conveyor_raft import KeyValueCommand, KeyValueStateMachine, RouterCommand, RouterStateMachine
from conveyor_raft.testing.conformance import MACHINE_CHECKS, MachineCheck, MakeMachine

put = KeyValueCommand.put
PAIRS = [
    put("a", b"1"),
    put("b", b"2", ttl_ms=3_000),
    KeyValueCommand.compare_and_set("a", b"1", b"2"),
    KeyValueCommand.compare_and_set("a", b"1", b"3"),
    put("c/1", b""),
    put("c/2", b"x"),
    KeyValueCommand.delete("b"),
    KeyValueCommand.delete_prefix("c/"),
    put("d", b"4", ttl_ms=1),
    KeyValueCommand.expire(),
    put("a", b"5"),
]
C = RouterCommand
ROUTER = [
    C.RegisterService(service_id="s", service_type="Source", endpoint="a:1"),
    C.RegisterSidecar(sidecar_id="pod", endpoint="b:1", boot_id="1"),
    C.DeregisterService(service_id="nobody"),
    C.UpdateServiceHealth(service_id="nobody", health="Degraded"),
    C.CreatePipeline(pipeline_id="p", manifest=b"{}", digest="0f"),
    C.CreatePipeline(pipeline_id="p", manifest=b"{}", digest="0f"),
    C.AssignPipeline(pipeline_id="p", sidecar_id="pod", stages=({"stage": "src"},)),
    C.AssignSourcePartitions(
        pipeline_id="p", stage="src", partitions=({"partition": "0", "index": 0},)
    ),
    C.CommitSourceOffset(source_id="s", partition="0", offset=7),
    C.CommitSourceOffset(source_id="s", partition="0", offset=3),
    C.SaveServiceCheckpoint(service_id="s", checkpoint=1, data=b"\xff"),
    C.JoinGroup(group_id="g", member_id="m", service_name="s", partition_names=("t/0",)),
    C.RenewLease(service_id="s"),
    C.Batch(commands=(C.Noop(), C.EnablePipeline(pipeline_id="nobody"))),
]


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("make", "commands"),
    [(KeyValueStateMachine, PAIRS), (RouterStateMachine, ROUTER)],
    ids=["key value", "router"],
)
@pytest.mark.parametrize("check", MACHINE_CHECKS, ids=lambda check: check.__name__)
async def test_machine(check: MachineCheck, make: MakeMachine, commands: Sequence[Any]) -> None:
    await check(make, commands)

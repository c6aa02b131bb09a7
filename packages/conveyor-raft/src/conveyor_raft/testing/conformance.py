"""Conformance tests for custom storages, transports and state machines.

Run these checks to verify that a node can rely on your implementation. The built-in implementations
pass the same checks. Each check is an async function that raises `NotKept` with the violated
guarantee and the observed behavior. With pytest, parametrize a test over them:

```python
from conveyor_raft.testing.conformance import STORAGE_CHECKS


@pytest.mark.asyncio
@pytest.mark.parametrize("check", STORAGE_CHECKS, ids=lambda check: check.__name__)
async def test_my_storage(check, tmp_path):
    await check(lambda name: MyStorage(tmp_path / name))
```

Without pytest, `asyncio.run(check_storage(lambda name: MyStorage(directory / name)))` runs them
all. The modules `storage_conformance`, `transport_conformance` and `machine_conformance` describe
the arguments of each suite.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from conveyor_raft.testing.expectations import NotKept
from conveyor_raft.testing.listener import Listener
from conveyor_raft.testing.machine_conformance import MACHINE_CHECKS, MachineCheck, MakeMachine
from conveyor_raft.testing.storage_conformance import STORAGE_CHECKS, Place, StorageCheck
from conveyor_raft.testing.transport_conformance import (
    TRANSPORT_CHECKS,
    MakeTransport,
    TransportCheck,
)

__all__ = [
    "MACHINE_CHECKS",
    "STORAGE_CHECKS",
    "TRANSPORT_CHECKS",
    "Listener",
    "MachineCheck",
    "MakeMachine",
    "MakeTransport",
    "NotKept",
    "Place",
    "StorageCheck",
    "TransportCheck",
    "check_machine",
    "check_storage",
    "check_transport",
]


async def check_storage(place: Place) -> None:
    """Run all storage checks and raise `NotKept` at the first violation."""
    for check in STORAGE_CHECKS:
        await check(lambda name, check=check: place(f"{check.__name__}-{name}"))  # type: ignore[misc]


async def check_transport(make: MakeTransport) -> None:
    """Run all transport checks and raise `NotKept` at the first violation."""
    for check in TRANSPORT_CHECKS:
        await check(make)


async def check_machine(make: MakeMachine, commands: Sequence[Any]) -> None:
    """Run all state machine checks and raise `NotKept` at the first violation."""
    for check in MACHINE_CHECKS:
        await check(make, commands)

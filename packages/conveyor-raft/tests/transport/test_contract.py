"""The built-in transports pass the public `RaftTransport` conformance checks."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from conveyor_raft.testing.conformance import TRANSPORT_CHECKS, MakeTransport, TransportCheck
from conveyor_raft.transport.base import RaftTransport
from conveyor_raft.transport.grpc import GrpcTransport
from conveyor_raft.transport.memory import MemoryNetwork, MemoryTransport


def memory() -> Callable[[str | None], RaftTransport]:
    network = MemoryNetwork()
    numbers = iter(range(100))
    return lambda address: MemoryTransport(network, address or f"memory:{next(numbers)}")


@pytest.fixture(params=["memory", "grpc"])
def make(request: pytest.FixtureRequest) -> MakeTransport:
    if request.param == "memory":
        return memory()
    return lambda address: GrpcTransport(address or "127.0.0.1:0")


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("check", TRANSPORT_CHECKS, ids=lambda check: check.__name__)
async def test_transport(check: TransportCheck, make: MakeTransport) -> None:
    await check(make)

"""In-process clusters for testing code that is built on conveyor-raft.

```python
async with memory_cluster(3, KeyValueStateMachine) as nodes:
    leader = await wait_for_leader(nodes)
    await leader.propose(...)
```
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, TypeVar

from conveyor_raft.config import RaftConfig
from conveyor_raft.machines.base import StateMachine
from conveyor_raft.node import RaftNode
from conveyor_raft.transport.memory import MemoryNetwork, MemoryTransport

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")

PATIENT = {"election_timeout_min_ms": 300, "election_timeout_max_ms": 600}


@asynccontextmanager
async def memory_cluster(
    count: int,
    state_machine_factory: Callable[[], StateMachine[C, R, S]],
    *,
    network: MemoryNetwork | None = None,
    **settings: Any,
) -> AsyncIterator[list[RaftNode[C, R, S]]]:
    """Start a cluster of real nodes with in-memory storage and transport.

    Node `n` has the Raft address `memory:n` and, by default, the client address `client:n`. The
    default election timeouts are doubled, because the nodes share an event loop with the test.

    Args:
        count: The number of nodes. Node IDs start at 1.
        state_machine_factory: Creates the state machine of each node.
        network: The network to use. Pass your own to partition nodes.
        **settings: Fields of `RaftConfig`.
    """
    network = network or MemoryNetwork()
    addresses = {node_id: f"memory:{node_id}" for node_id in range(1, count + 1)}
    async with AsyncExitStack() as stack:
        nodes = []
        for node_id, address in addresses.items():
            fields = {
                "client_address": f"client:{node_id}",
                **PATIENT,
                **settings,
                "node_id": node_id,
            }
            transport = MemoryTransport(network, address)
            node = RaftNode(
                RaftConfig(**fields), state_machine_factory(), addresses, transport=transport
            )
            nodes.append(await stack.enter_async_context(node))
        yield nodes


async def wait_for_leader(
    nodes: Sequence[RaftNode[C, R, S]], timeout: float = 10.0
) -> RaftNode[C, R, S]:
    """Return the leader once every node follows it.

    Raises:
        TimeoutError: The nodes did not agree on a leader within `timeout` seconds.
    """
    async with asyncio.timeout(timeout):
        while True:
            members = [await node.wait_for_leader() for node in nodes]
            leaders = {member.node_id for member in members}
            leader = next((node for node in nodes if node.is_leader), None)
            if leader is not None and leaders == {leader.node_id}:
                return leader
            await asyncio.sleep(0.01)

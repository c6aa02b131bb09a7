"""`SyncRaftNode`: a node for a synchronous program that has one process."""

from __future__ import annotations

from typing import Any, TypeVar

from conveyor_raft.config import RaftConfig
from conveyor_raft.errors import ForkedProcess
from conveyor_raft.machines.base import StateMachine
from conveyor_raft.network import Peers
from conveyor_raft.node import RaftNode
from conveyor_raft.support.loop_thread import LoopThread
from conveyor_raft.sync.base import BlockingNode
from conveyor_raft.sync.calls import Call

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")


class SyncRaftNode(BlockingNode[C, R, S]):
    """A `RaftNode` in a background thread, with blocking methods that any thread can call.

    ```python
    with SyncRaftNode(RaftConfig(node_id=1, data_dir="data"), KeyValueStateMachine()) as node:
        node.propose(KeyValueCommand.put("color", b"green"))
        color = node.read(lambda state: state.get("color"))
    ```

    The arguments are those of `RaftNode`, but `forward_proposals` is on unless you set it. For a
    server with several worker processes, use `SharedRaftNode`.
    """

    def __init__(
        self, config: RaftConfig, state_machine: StateMachine[C, R, S], peers: Peers = ()
    ) -> None:
        super().__init__(config)
        self._node = RaftNode(self.config, state_machine, peers)

    async def _open(self) -> None:
        self._node._life.raise_failure()  # A failed start may have changed the state machine.
        await self._node.start()

    async def _close(self) -> None:
        await self._node.shutdown()

    def _attempt(self, thread: LoopThread, call: Call, seconds: float) -> Any:
        if thread.forked:
            raise ForkedProcess(
                f"Raft node {self.config.node_id} was started before this process was forked; use "
                "SharedRaftNode, which serves several worker processes"
            )
        return thread.run(call.perform(self._node, seconds))

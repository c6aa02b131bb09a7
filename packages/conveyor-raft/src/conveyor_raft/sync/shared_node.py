"""`SharedRaftNode`: one cluster member for all worker processes of a server."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from typing import Any, TypeVar

from conveyor_raft.config import RaftConfig
from conveyor_raft.isolated.node import IsolatedRaftNode
from conveyor_raft.machines.base import StateMachine
from conveyor_raft.network import Peers
from conveyor_raft.support.loop_thread import LoopThread
from conveyor_raft.sync.base import BlockingNode
from conveyor_raft.sync.calls import Call
from conveyor_raft.sync.worker import Pickled, Worker

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")


class SharedRaftNode(BlockingNode[C, R, S]):
    """One cluster member that several processes share, such as gunicorn or uvicorn workers.

    ```python
    node = SharedRaftNode(RaftConfig(node_id=1, data_dir="data"), KeyValueStateMachine).start()
    node.propose(KeyValueCommand.put("color", b"green"))
    color = node.read(KeyValueState.get, "color")
    ```

    Every process creates it with the same arguments, before or after a fork. One of them runs an
    `IsolatedRaftNode` and serves the others, and another takes over when it exits. The methods are
    those of `SyncRaftNode`, but commands, functions and results must be picklable.

    Args:
        config: The node's settings, with a `data_dir`. `forward_proposals` is on unless you set it.
        state_machine_factory: Creates an empty state machine. Usually this is its class.
        peers: The Raft addresses of the initial members.
    """

    _worker: Worker

    def __init__(
        self,
        config: RaftConfig,
        state_machine_factory: Callable[[], StateMachine[C, R, S]],
        peers: Peers = (),
    ) -> None:
        if config.data_dir is None:
            raise ValueError("SharedRaftNode needs RaftConfig.data_dir, which its processes share")
        if not callable(state_machine_factory):
            raise TypeError(
                "SharedRaftNode creates a state machine whenever it restarts the node; pass the "
                f"class {type(state_machine_factory).__name__} instead of an instance"
            )
        data_dir = config.data_dir.absolute()
        super().__init__(config.model_copy(update={"data_dir": data_dir}))
        self._directory = data_dir / "workers"
        self._new_node = lambda: IsolatedRaftNode(self.config, state_machine_factory(), peers)
        self._inherited: list[object] = []

    async def _open(self) -> None:
        self._worker = Worker(self.config.node_id, self._directory, self._new_node)
        await self._worker.started

    async def _close(self) -> None:
        await self._worker.close()

    def _after_fork(self) -> None:
        super()._after_fork()
        if self._thread is not None:
            # The references keep finalizers from cleaning up what the parent still uses.
            self._inherited += self._thread, self._worker
            self._thread = None

    def _attempt(self, thread: LoopThread, call: Call, seconds: float) -> Any:
        try:  # The host checks this too, so that a mistake shows with a single worker.
            request = pickle.dumps(call)
        except (pickle.PicklingError, AttributeError, TypeError) as error:
            raise TypeError(
                f"cannot send the call to the process that runs the node ({error}); use picklable "
                "values, and instead of a lambda a module-level function: read(function, *args)"
            ) from error
        response = thread.run(self._worker.perform(call, request, seconds))
        if not isinstance(response, Pickled):
            return response
        try:
            result, failure = pickle.loads(response.data)  # noqa: S301 - from the same user
        except Exception as error:
            raise call.interrupted(f"cannot load the response: {error!r}") from error
        if failure is not None:
            raise failure
        return result

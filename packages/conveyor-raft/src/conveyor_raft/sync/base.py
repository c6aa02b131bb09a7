"""The blocking API that `SyncRaftNode` and `SharedRaftNode` have in common."""

from __future__ import annotations

import asyncio
import concurrent.futures.thread
import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Generic, Self, TypeVar, cast
from weakref import WeakSet

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.types import Member
from conveyor_raft.errors import NoQuorum, NotLeader, NotReady, RaftError, ShuttingDown
from conveyor_raft.node import ReadConsistency
from conveyor_raft.status import RaftStatus
from conveyor_raft.support.loop_thread import LoopClosed, LoopThread
from conveyor_raft.sync import calls
from conveyor_raft.sync.calls import Call, NotRunning

C = TypeVar("C")
R = TypeVar("R")
S = TypeVar("S")
T = TypeVar("T")

_RETRY_SECONDS = 0.05
_SHUT_DOWN = "this node was shut down"
_NODES: WeakSet[BlockingNode[Any, Any, Any]] = WeakSet()


def _shut_down_all() -> None:
    for node in list(_NODES):
        node.shutdown()


def _reset_in_child() -> None:
    for node in _NODES:
        node._after_fork()


os.register_at_fork(after_in_child=_reset_in_child)
# A shutdown needs thread pools, which are closed before `atexit` handlers run. This is the hook
# that closes them, and later registrations run first.
threading._register_atexit(_shut_down_all)  # type: ignore[attr-defined]


class BlockingNode(ABC, Generic[C, R, S]):
    """A node on a background event loop, which any number of threads can call."""

    def __init__(self, config: RaftConfig) -> None:
        if "forward_proposals" not in config.model_fields_set:
            config = config.model_copy(update={"forward_proposals": True})
        self.config = config
        self._thread: LoopThread | None = None
        self._lock = threading.RLock()
        self._closed = False
        _NODES.add(self)

    def start(self) -> Self:
        """Start the node unless it is running, and return it. Other methods also start it.

        This does not wait for the other members. The exceptions are those of `RaftNode.start`.
        """
        self._running()
        return self

    def shutdown(self) -> None:
        """Stop gracefully. This also happens at a normal exit, and calling it twice is safe."""
        with self._lock:
            self._closed = True
            thread, self._thread = self._thread, None
        if thread is not None and not thread.forked:
            try:
                thread.run(self._close())
            finally:
                thread.close()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *error: object) -> None:
        self.shutdown()

    def propose(self, command: C, *, timeout: float | None = None) -> R:
        """Replicate a command and return a copy of its result. See `RaftNode.propose`."""
        return cast("R", self._run(Call(calls.propose, (command,), writes=True), timeout))

    def propose_many(
        self, commands: Sequence[C], *, timeout: float | None = None
    ) -> list[R | RaftError]:
        """Propose several commands in order. See `RaftNode.propose_many`."""
        return list(self._run(Call(calls.propose_many, (list(commands),), writes=True), timeout))

    def read(
        self,
        function: Callable[..., T],
        *args: Any,
        consistency: ReadConsistency = "linearizable",
        max_staleness: float | None = None,
        timeout: float | None = None,
    ) -> T:
        """Return a copy of `function(state, *args)`. See `RaftNode.read`.

        The function runs on the node's thread and must not block. During an election, the read is
        retried until its timeout.
        """
        options = {"consistency": consistency, "max_staleness": max_staleness}
        call = Call(calls.read, (options, function, *args), writes=False)
        return cast("T", self._run(call, timeout))

    async def apropose(self, command: C, *, timeout: float | None = None) -> R:
        """Call `propose` from any event loop. Cancelling the call does not cancel the command."""
        return await asyncio.to_thread(self.propose, command, timeout=timeout)

    async def aread(self, function: Callable[..., T], *args: Any, **options: Any) -> T:
        """Call `read` from any event loop."""
        return await asyncio.to_thread(self.read, function, *args, **options)

    def status(self) -> RaftStatus:
        """Return the node's current status."""
        return cast("RaftStatus", self._run(Call(calls.status, (), writes=False), None))

    def wait_for_leader(self, timeout: float = 60.0) -> Member:
        """Wait until the node knows a leader and return it, or raise `TimeoutError`."""
        return cast("Member", self._run(Call(calls.wait_for_leader, (), writes=False), timeout))

    def call(self, function: Callable[..., Awaitable[T]], *args: Any, timeout: float = 60.0) -> T:
        """Return a copy of `await function(node, *args)`, where `node` is the `RaftNode`.

        This gives access to sessions, membership changes and the rest of the asynchronous API, as
        in `node.call(RaftNode.promote, 4)`. A timeout raises `UnknownOutcome`.
        """
        return cast("T", self._run(Call(calls.custom, (function, *args), writes=True), timeout))

    @abstractmethod
    async def _open(self) -> None:
        """Start on the background loop."""

    @abstractmethod
    async def _close(self) -> None:
        """Stop on the background loop."""

    @abstractmethod
    def _attempt(self, thread: LoopThread, call: Call, seconds: float) -> Any:
        """Make the call once, from the caller's thread."""

    def _after_fork(self) -> None:
        self._lock = threading.RLock()  # A thread of the parent may have held it.

    def _running(self) -> LoopThread:
        with self._lock:
            if self._closed:
                raise ShuttingDown(_SHUT_DOWN)
            if self._thread is None:
                thread = LoopThread(f"Raft node {self.config.node_id}")
                try:
                    thread.run(self._open())
                except BaseException:
                    thread.close()
                    raise
                self._thread = thread
            return self._thread

    def _run(self, call: Call, timeout: float | None) -> Any:
        """Make a call, and repeat it after temporary errors that prove it had no effect."""
        thread = self._running()
        seconds = self.config.propose_timeout_ms / 1000 if timeout is None else timeout
        deadline = time.monotonic() + seconds
        temporary = (NotReady,) if call.writes else (NotReady, NotLeader, NoQuorum)
        while True:
            try:
                return self._attempt(thread, call, seconds)
            except LoopClosed:
                raise ShuttingDown(_SHUT_DOWN) from None
            except concurrent.futures.CancelledError:
                raise call.interrupted(_SHUT_DOWN) from None
            except temporary as error:
                left = deadline - time.monotonic() - _RETRY_SECONDS
                if left < _RETRY_SECONDS or not (call.repeatable or isinstance(error, NotRunning)):
                    raise
                if not call.writes:  # A write with too little time would end as unknown.
                    seconds = left
            time.sleep(_RETRY_SECONDS)

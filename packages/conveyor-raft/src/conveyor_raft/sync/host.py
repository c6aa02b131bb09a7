"""The process that runs a shared node, and serves the other processes' calls on a Unix socket.

Calls and results are pickled, so the socket is in a directory that only its owner can enter.
Pickling happens off the event loop: it imports the application's modules, which blocks while the
main thread is still importing them, and that thread may be waiting for the loop.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import socket
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

from conveyor_raft.errors import Failed, NotReady, ShuttingDown, WrongIdentity
from conveyor_raft.isolated.link import Link
from conveyor_raft.storage.directory import make_directory, refusal
from conveyor_raft.support.forks import disown_descriptor, own_descriptor
from conveyor_raft.sync.calls import AnyNode, Call, NotRunning

_ADDRESS_BYTES_MAX = 100


def make_private_directory(path: Path) -> None:
    """Create the socket's directory, or raise `Failed` if it belongs to another user."""
    make_directory(path)
    found = path.stat()
    if found.st_uid != os.geteuid():
        raise Failed(f"{path} belongs to user {found.st_uid}; run every worker as that user")
    path.chmod(0o700)  # Kubernetes makes the directories of a volume group-writable.


@contextmanager
def socket_address(directory: Path) -> Iterator[str]:
    """Yield the socket's address. On Linux, this works for a directory of any length."""
    path = str(directory / "socket")
    if len(os.fsencode(path)) <= _ADDRESS_BYTES_MAX or sys.platform != "linux":
        yield path
        return
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        yield f"/proc/self/fd/{descriptor}/socket"
    finally:
        os.close(descriptor)


class Host:
    """Serves calls to a running node."""

    def __init__(self, node: AnyNode) -> None:
        self._node = node
        self._links: set[Link] = set()
        self._calls: set[asyncio.Task[Any]] = set()
        self._draining = False

    @asynccontextmanager
    async def serving(self, directory: Path) -> AsyncIterator[None]:
        """Listen during the block, and then let the calls in progress finish."""
        loop = asyncio.get_running_loop()
        # The address must stay valid, because Python 3.13 unlinks it when the server closes.
        with socket.socket(socket.AF_UNIX) as listener, socket_address(directory) as address:
            try:
                (directory / "socket").unlink(missing_ok=True)
                listener.bind(address)
                server = await loop.create_unix_server(self._accept, sock=listener)
            except OSError as error:
                raise refusal(directory, error) from error
            own_descriptor(listener.fileno())
            try:
                yield
            finally:
                disown_descriptor(listener.fileno())
                server.close()
                await self._drain()

    async def perform(self, call: Call, seconds: float) -> Any:
        """Make a call of this or another process."""
        if self._draining:
            raise NotRunning("the node is moving to another process; retry shortly")
        task = asyncio.current_task()
        assert task is not None
        self._calls.add(task)
        task.add_done_callback(self._calls.discard)
        try:
            return await call.perform(self._node, seconds)
        except ShuttingDown as error:  # The node will be restarted.
            raise NotReady(str(error)) from error

    def disconnect(self) -> None:
        """Close the other processes' connections."""
        for link in tuple(self._links):
            link.close()

    async def _drain(self) -> None:
        self._draining = True
        for link in self._links:
            link.tell("draining")  # A call that crossed the disconnection would be unknown.
        if self._calls:
            await asyncio.wait(self._calls, timeout=self._node.config.propose_timeout_ms / 1000)

    def _accept(self) -> Link:
        link: Link = Link({"call": self._serve}, lambda: self._links.discard(link))
        self._links.add(link)
        return link

    async def _serve(self, node_id: int, request: bytes, seconds: float) -> bytes:
        """Return the pickled pair of a result and an exception."""
        if node_id != self._node.node_id:
            raise WrongIdentity(
                f"{self._node.config.data_dir} is in use by node {self._node.node_id}; give node "
                f"{node_id} its own data directory"
            )
        try:
            call: Call = await asyncio.to_thread(pickle.loads, request)
        except (AttributeError, ImportError) as error:
            raise TypeError(
                f"process {os.getpid()}, which runs the node, cannot load the call ({error}); "
                "restart it if it runs older code"
            ) from error
        outcome: tuple[Any, Exception | None]
        try:
            outcome = await self.perform(call, seconds), None
        except Exception as error:
            outcome = None, error
        try:
            return await asyncio.to_thread(pickle.dumps, outcome)
        except Exception as error:
            raise outcome[1] or call.unusable_result(error) from None

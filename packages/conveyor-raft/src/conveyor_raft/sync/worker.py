"""One process's part in a shared node: it hosts the node or is connected to the host.

The process that holds a file lock is the host. When its connections close, the other processes
compete for the lock, and the winner restarts the node from the data directory. To the cluster, that
is an ordinary restart of one member.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from conveyor_raft.errors import Locked, ResultNotKept, ShuttingDown, UnknownOutcome
from conveyor_raft.isolated.link import Link
from conveyor_raft.storage.directory import DirectoryLock
from conveyor_raft.sync.calls import AnyNode, Call, NotRunning
from conveyor_raft.sync.host import Host, make_private_directory, socket_address

_logger = logging.getLogger(__name__)

_POLL_SECONDS = 0.05
_RESTART_SECONDS_MAX = 10.0
_RESPONSE_SECONDS = 1.0
"""How long after a call's timeout the host may still report its outcome."""


class Pickled(NamedTuple):
    """The host's response, which the caller's thread loads."""

    data: bytes


class Worker:
    """Keeps a path to the node open. Create it on the event loop that will use it."""

    def __init__(self, node_id: int, directory: Path, new_node: Callable[[], AnyNode]) -> None:
        self._node_id = node_id
        self._directory = directory
        self._new_node = new_node
        self._route: Host | Link | None = None
        self._problem = ""
        self.started: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Completes once this process has started the node or found that another one hosts it."""
        self._task = asyncio.create_task(self._run(), name="shared raft node")

    async def close(self) -> None:
        """Disconnect, or stop the node so that another process can take it over."""
        self._task.cancel()
        await asyncio.wait([self._task])

    async def perform(self, call: Call, request: bytes, seconds: float) -> Any:
        """Make a call, whose pickled form is `request`. Another process returns `Pickled`."""
        if (route := self._route) is None:
            problem = self._problem or "it is starting or stopping; retry shortly"
            raise NotRunning(f"node {self._node_id} is not running: {problem}")
        if isinstance(route, Host):
            return await route.perform(call, seconds)
        response = route.ask("call", self._node_id, request, seconds, changes=True)
        if response.done():
            raise NotRunning("the node is restarting; retry shortly") from response.exception()
        try:
            return Pickled(await asyncio.wait_for(response, seconds + _RESPONSE_SECONDS))
        except ResultNotKept:
            raise
        except (TimeoutError, UnknownOutcome, ShuttingDown) as error:
            raise call.interrupted("the process that runs the node did not respond") from error

    async def _run(self) -> None:
        pause = _POLL_SECONDS
        while not self._task.cancelling():
            try:
                await self._host_or_follow()
                pause = _POLL_SECONDS
            except Exception as error:
                if not self.started.done():
                    self.started.set_exception(error)
                    return
                self._problem, pause = str(error), min(4 * pause, _RESTART_SECONDS_MAX)
                _logger.error("restarting node %s in %.1f s: %s", self._node_id, pause, error)
            await asyncio.sleep(pause)

    async def _host_or_follow(self) -> None:
        make_private_directory(self._directory)
        lock = DirectoryLock(self._directory)
        try:
            lock.acquire()
        except Locked:
            self._set_route(None)
            with suppress(FileNotFoundError, ConnectionError):  # The host is starting or stopping.
                await self._follow()
            return
        try:
            await self._host()
        finally:
            lock.release()

    async def _host(self) -> None:
        node = self._new_node()
        host = Host(node)
        try:
            await node.start()
            async with host.serving(self._directory):
                _logger.info("process %s runs node %s", os.getpid(), self._node_id)
                self._set_route(host)
                await node.wait_stopped()
        finally:
            self._route = None
            await node.shutdown()
            host.disconnect()

    async def _follow(self) -> None:
        lost = asyncio.Event()
        link = Link({"draining": lambda: self._set_route(None)}, lost.set)
        try:
            with socket_address(self._directory) as address:
                await asyncio.get_running_loop().create_unix_connection(lambda: link, address)
            self._set_route(link)
            await lost.wait()
        finally:
            self._route = None
            link.close()

    def _set_route(self, route: Host | Link | None) -> None:
        self._route = route
        if route is not None:
            self._problem = ""
        if not self.started.done():
            self.started.set_result(None)

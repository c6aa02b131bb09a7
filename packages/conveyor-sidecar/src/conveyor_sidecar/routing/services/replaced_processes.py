"""Detects connections that outlive the process they were opened to.

A process's connections close when it dies, unless a forked worker or a proxy also holds them. Such
a connection stays open but never responds, while a new process takes over the address and serves
new connections.

After each scan, every discovered process is probed on the connection in use. If that probe gets no
response but a probe on a new connection does, the process was replaced. A process that is merely
busy responds to neither, or to the older probe first. A process that reports an unchanged
`DescribeResponse.boot` is never considered replaced.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable

import grpc
import grpc.aio

from conveyor_sidecar.discovery.reflection import FoundProcess, identify
from conveyor_sidecar.errors import ProbeError
from conveyor_sidecar.owned_tasks import OwnedTasks
from conveyor_sidecar.routing.client_pool import ClientPool

logger = logging.getLogger(__name__)

ANSWER_S = 1.0
"""A live process responds within this time, at the latest after responding to a newer probe."""
_TIMEOUT_S = 10.0
_HEALTH_METHOD = "/grpc.health.v1.Health/Check"


class ReplacedProcesses:
    """Finds connections to processes that have exited.

    Args:
        pool: The connections in use.
        gone: Called with the endpoint of a process that was replaced unnoticed.
    """

    def __init__(self, pool: ClientPool, gone: Callable[[str], Awaitable[None]]) -> None:
        self._pool = pool
        self._gone = gone
        self._boots: dict[str, str] = {}
        self._asked: set[str] = set()
        self._tasks = OwnedTasks()

    def look(self, processes: Iterable[FoundProcess]) -> None:
        """Start probing these processes, which have just responded on new connections."""
        found = {process.endpoint: process.boot for process in processes}
        self._boots = {one: boot for one, boot in self._boots.items() if one in found}
        for endpoint, boot in found.items():
            if endpoint not in self._asked and self._pool.connected(endpoint):
                self._asked.add(endpoint)
                self._tasks.start(self._look(endpoint, boot), f"is {endpoint} replaced?")

    async def close(self) -> None:
        """Stop probing."""
        await self._tasks.close()

    async def _look(self, endpoint: str, boot: str) -> None:
        question = asyncio.create_task(_answers(self._pool.channel(endpoint)))
        try:
            if await _within(question, ANSWER_S):
                self._boots[endpoint] = boot
            elif await self._is_another(endpoint, question):
                logger.warning(
                    "the process at %s was replaced but its connections stayed open; "
                    "reconnecting. Check whether its forked workers hold them",
                    endpoint,
                )
                await self._gone(endpoint)
        finally:
            question.cancel()
            self._asked.discard(endpoint)

    async def _is_another(self, endpoint: str, question: asyncio.Task[None]) -> bool:
        """Return whether a different process responds on a new connection."""
        try:
            now = await identify(
                endpoint, int(1_000 * _TIMEOUT_S), token=self._pool.token(endpoint)
            )
        except ProbeError:
            return False  # No process responds at all.
        if now.boot and now.boot == self._boots.get(endpoint):
            return False
        # A different boot ID proves nothing yet: the known one may come from an outdated scan.
        if not await _within(question, ANSWER_S):
            return True
        self._boots[endpoint] = now.boot
        return False


async def _answers(channel: grpc.aio.Channel) -> None:
    """Wait for any response, or for the connection to break."""
    method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_HEALTH_METHOD)
    try:
        await method(b"")
    except grpc.aio.AioRpcError:
        return  # An error status is a response, too.


async def _within(question: asyncio.Task[None], seconds: float) -> bool:
    done, _ = await asyncio.wait({question}, timeout=seconds)
    return bool(done)

"""Whether a connection still leads to the process that is behind its address.

A process that dies closes its connections, unless somebody else has them open as well: a worker
that it had forked, or a proxy. Such a connection stands, and nobody will ever answer on it.
Meanwhile the next process takes the address, so that whoever connects anew is answered.

That is what shows it. After each scan every process that was found is asked on the connection that
is in use. If it says nothing there, and then answers on a new connection, another process does. One
that is merely busy answers neither, or the older question first; a process that names itself
(`DescribeResponse.boot`) is not taken for another one.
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
"""A living process answers so soon, or as soon as it has answered a younger question."""
_TIMEOUT_S = 10.0
_HEALTH_METHOD = "/grpc.health.v1.Health/Check"


class ReplacedProcesses:
    """Finds connections to processes that are gone.

    Args:
        pool: The connections in use.
        gone: Called with the endpoint of a process that another one has replaced unnoticed.
    """

    def __init__(self, pool: ClientPool, gone: Callable[[str], Awaitable[None]]) -> None:
        self._pool = pool
        self._gone = gone
        self._boots: dict[str, str] = {}
        self._asked: set[str] = set()
        self._tasks = OwnedTasks()

    def look(self, processes: Iterable[FoundProcess]) -> None:
        """Begin to ask these processes, which have just answered on new connections."""
        found = {process.endpoint: process.boot for process in processes}
        self._boots = {one: boot for one, boot in self._boots.items() if one in found}
        for endpoint, boot in found.items():
            if endpoint not in self._asked and self._pool.connected(endpoint):
                self._asked.add(endpoint)
                self._tasks.start(self._look(endpoint, boot), f"is {endpoint} replaced?")

    async def close(self) -> None:
        """Stop asking."""
        await self._tasks.close()

    async def _look(self, endpoint: str, boot: str) -> None:
        question = asyncio.create_task(_answers(self._pool.channel(endpoint)))
        try:
            if await _within(question, ANSWER_S):
                self._boots[endpoint] = boot
            elif await self._is_another(endpoint, question):
                logger.warning(
                    "the process at %s was replaced, and its connections were left open: "
                    "do its forked workers hold them? They are opened anew",
                    endpoint,
                )
                await self._gone(endpoint)
        finally:
            question.cancel()
            self._asked.discard(endpoint)

    async def _is_another(self, endpoint: str, question: asyncio.Task[None]) -> bool:
        """Whether a new connection is answered, and by another process than the one in use."""
        try:
            now = await identify(
                endpoint, int(1_000 * _TIMEOUT_S), token=self._pool.token(endpoint)
            )
        except ProbeError:
            return False  # nobody answers at all
        if now.boot and now.boot == self._boots.get(endpoint):
            return False
        # A different boot ID proves nothing yet: the known one may come from an outdated scan.
        if not await _within(question, ANSWER_S):
            return True
        self._boots[endpoint] = now.boot
        return False


async def _answers(channel: grpc.aio.Channel) -> None:
    """Return when the other side has said anything, or the connection has broken."""
    method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_HEALTH_METHOD)
    try:
        await method(b"")
    except grpc.aio.AioRpcError:
        return  # also that it has no such method


async def _within(question: asyncio.Task[None], seconds: float) -> bool:
    done, _ = await asyncio.wait({question}, timeout=seconds)
    return bool(done)

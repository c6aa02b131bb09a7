"""Push sources: records come when somebody brings them, not when they are read.

`@source.push` serves an async function that runs as long as the process and gets a `ctx`:

    @source.push
    async def orders(ctx):
        async def post(request):
            outcome = await ctx.emit(await request.json())
            return web.Response(status=422 if outcome is PushOutcome.DEAD_LETTERED else 204)
        ...

What it emits goes to the sidecar that found this process (`push_client.py` says how), and from
there to every pipeline that reads the source. When the process stops, the function is cancelled
first: while its `finally` blocks end what is under way, `emit` still works.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from conveyor_sdk.handlers.calls.failures import handler_errors
from conveyor_sdk.handlers.definition import Options, Service, Shape, parameters
from conveyor_sdk.push_client import PushClient, sidecar_address
from conveyor_sdk.push_outcome import PushOutcome
from conveyor_sdk.wire import info_pb2

RESTART_MIN_S, RESTART_MAX_S = 1.0, 30.0
_LOOPBACK = ("127.", "[::1]:", "localhost:")

_log = logging.getLogger("conveyor_sdk.push_source")


@dataclass(frozen=True, slots=True)
class PushContext:
    """What the function of a push source works with.

    Attributes:
        emit: Pushes a value or a `Record` and returns its outcome; see `PushClient.push`.
    """

    emit: Callable[[object], Awaitable[PushOutcome]]


class PushSource(Service):
    """A declared push source."""

    kind = info_pb2.KIND_SOURCE

    def __init__(self, function: Callable[..., Any], options: Options) -> None:
        super().__init__(function, options)
        if self.shape is not Shape.COROUTINE or list(parameters(self)) != ["ctx"]:
            raise self.refused(
                "is not `async def name(ctx)`: a push source runs as long as the process and "
                "brings its records with `await ctx.emit(value)`"
            )

    @property
    def word(self) -> str:
        """The decorator's name."""
        return "source.push"


class Pushing:
    """The push sources of one process at work.

    Args:
        services: Of the process; others than push sources are left alone.
        environ: Says where the sidecar is, unless that one says it itself.
        token: What the sidecar is shown; empty: nothing.
    """

    def __init__(
        self, services: Iterable[Service], environ: Mapping[str, str], token: str = ""
    ) -> None:
        self._token = token
        self._sources = [service for service in services if isinstance(service, PushSource)]
        self._fixed = bool(environ.get("SIDECAR_ENDPOINT"))
        self._sidecar = sidecar_address(environ)
        self._tasks: list[asyncio.Task[None]] = []
        self._stopping = False

    def found_by(self, ingress: str) -> None:
        """A sidecar has found this process and says where it takes pushes.

        Anybody who reaches this process can say so; only one on the same machine is believed.
        """
        if ingress.startswith(_LOOPBACK) and not self._fixed:
            self._sidecar = ingress

    def start(self) -> None:
        """Begin to run the functions."""
        self._tasks = [
            asyncio.create_task(self._run(source), name=f"push source {source.name}")
            for source in self._sources
        ]
        for task in self._tasks:
            task.add_done_callback(_tell_failure)

    async def stop(self, within_s: float) -> None:
        """Cancel the functions and let them end what is under way."""
        self._stopping = True
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=within_s)

    async def _run(self, source: PushSource) -> None:
        pause = RESTART_MIN_S
        client = PushClient(source.name, sidecar=lambda: self._sidecar, token=self._token)
        async with client:
            while True:
                try:
                    await source.function(ctx=PushContext(client.push))
                except handler_errors(self._stopping):
                    if self._stopping:
                        _log.exception("source %s failed while it was stopped", source.name)
                        return
                    _log.exception("source %s failed; again in %g s", source.name, pause)
                    await asyncio.sleep(pause)
                    pause = min(2 * pause, RESTART_MAX_S)
                else:
                    return


def _tell_failure(task: asyncio.Task[None]) -> None:
    """Log what ended a push source for good, since nobody waits for its task."""
    error = None if task.cancelled() else task.exception()
    if error is not None:
        _log.error("%s has ended and is not run again", task.get_name(), exc_info=error)

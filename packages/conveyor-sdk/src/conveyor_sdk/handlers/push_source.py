"""The service that `@source.push` declares, and the tasks that run such services.

Emitted records go through a `PushClient` to the sidecar that discovered this process, and from
there to every pipeline that reads the source. At shutdown the handler is cancelled first, and
`emit` keeps working while its `finally` blocks run.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from conveyor_sdk.handlers.calls.failures import handler_errors
from conveyor_sdk.handlers.definition import Options, Service, Shape, parameters
from conveyor_sdk.process.backoff import Backoff
from conveyor_sdk.push_client import PushClient, sidecar_address
from conveyor_sdk.push_outcome import PushOutcome
from conveyor_sdk.wire import info_pb2

RESTART_MIN_S, RESTART_MAX_S = 1.0, 30.0
RECOVERED_S = 1.0
_LOOPBACK = ("127.", "[::1]:", "localhost:")

_log = logging.getLogger("conveyor_sdk.push_source")


@dataclass(frozen=True, slots=True)
class PushContext:
    """The `ctx` argument of a push source.

    Attributes:
        emit: Pushes a value or a `Record` and returns its outcome; see `PushClient.push`.
    """

    emit: Callable[[object], Awaitable[PushOutcome]]


class PushSource(Service):
    """A push source service, as returned by `@source.push`.

    Attributes:
        is_hosted: Set by a connector host. The source is then listed by `Describe`, and pushes only
            to a sidecar that has announced its address, never to the default one.
        on_failure: Set by a connector host. Called with the error when the handler fails, and with
            None once the handler has run for `RECOVERED_S` seconds.
    """

    kind = info_pb2.KIND_SOURCE
    is_hosted = False
    on_failure: Callable[[BaseException | None], None] | None = None

    def __init__(self, function: Callable[..., Any], options: Options) -> None:
        super().__init__(function, options)
        if self.shape is not Shape.COROUTINE or list(parameters(self)) != ["ctx"]:
            raise self.refused(
                "a push source must be `async def name(ctx)` and emit its records with `await "
                "ctx.emit(value)`"
            )

    @property
    def word(self) -> str:
        """The decorator's name."""
        return "source.push"

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return the service's entry in the `Describe` response."""
        description = await super().describe()
        description.push = True
        return description


class Pushing:
    """Runs the push sources of one process.

    Args:
        services: The services of the process. Only push sources are run.
        environ: Supplies the sidecar's address until a sidecar announces its own.
        token: The token to present to the sidecar, or an empty string.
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
        self._found = asyncio.Event()

    def found_by(self, ingress: str) -> None:
        """Use the ingress address that a sidecar announced when it discovered this process.

        Any client that reaches this process can announce one, so only loopback addresses are
        accepted.
        """
        if ingress.startswith(_LOOPBACK) and not self._fixed:
            self._sidecar = ingress
            self._found.set()

    def start(self) -> None:
        """Start a task for each push source."""
        self._tasks = [
            asyncio.create_task(self._run(source), name=f"push source {source.name}")
            for source in self._sources
        ]
        for task in self._tasks:
            task.add_done_callback(_tell_failure)

    async def stop(self, within_s: float) -> None:
        """Cancel the handlers and wait up to `within_s` seconds for them to finish."""
        self._stopping = True
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=within_s)

    async def _run(self, source: PushSource) -> None:
        if source.is_hosted and not self._fixed:
            await self._found.wait()
        backoff = Backoff(RESTART_MIN_S, RESTART_MAX_S)
        client = PushClient(source.name, sidecar=lambda: self._sidecar, token=self._token)
        async with client:
            while True:
                try:
                    await _call(source, PushContext(client.push))
                except handler_errors(self._stopping):
                    if self._stopping:
                        _log.exception("source %s failed while stopping", source.name)
                        return
                    pause = backoff.delay()
                    _log.exception("source %s failed; restarting in %g s", source.name, pause)
                    await asyncio.sleep(pause)
                else:
                    return


async def _call(source: PushSource, ctx: PushContext) -> None:
    """Run the handler once, and report its failure or recovery to `on_failure`."""
    report = source.on_failure or (lambda _: None)
    recovered = asyncio.get_running_loop().call_later(RECOVERED_S, report, None)
    try:
        await source.function(ctx=ctx)
    except Exception as error:
        report(error)
        raise
    else:
        report(None)
    finally:
        recovered.cancel()


def _tell_failure(task: asyncio.Task[None]) -> None:
    """Log the error that terminated a push source, because nothing awaits its task."""
    error = None if task.cancelled() else task.exception()
    if error is not None:
        _log.error("%s has terminated and will not be restarted", task.get_name(), exc_info=error)

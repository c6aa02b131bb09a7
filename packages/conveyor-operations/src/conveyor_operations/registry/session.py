"""The connection and the background tasks of one registry client."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

from conveyor_grpc import errors as rpc
from conveyor_grpc.channel import LeaderChannel, Request, Response, UnaryMethod
from conveyor_grpc.clients.old_servers import is_unimplemented
from conveyor_operations.errors import (
    IndeterminateError,
    OperationError,
    RejectedError,
    UnavailableError,
)
from conveyor_operations.identity import login, stay_logged_in, to_routers
from conveyor_operations.translation import translate
from conveyor_registry.model import DEFAULT_NAMESPACE

CERTIFICATE_CHECK_S = 60.0
DURATION_MAX_S = 3_600

log = logging.getLogger("conveyor_operations.registry")


class FencedError(RejectedError):
    """The generation is stale, or the member does not own the partition."""


class Session:
    """A channel to the routers, and the tasks that run until the client is closed."""

    def __init__(self, endpoints: Sequence[str], namespace: str | None, timeout_s: float) -> None:
        security = to_routers(endpoints)
        user = login() if security else None
        own = user.credentials.principal.namespace if user else ""
        self.namespace = namespace or own or DEFAULT_NAMESPACE
        self.timeout_s = timeout_s
        self.closed = False
        self._channel = LeaderChannel(endpoints, security=security)
        self._must_start_renewals = user is not None
        self._tasks: dict[asyncio.Task[None], Callable[[], Awaitable[object]] | None] = {}

    def channel(self) -> LeaderChannel:
        """Return the channel, and keep its certificate renewed from now on."""
        if self.closed:
            raise RejectedError("the registry client is closed; create a new one")
        if self._must_start_renewals:
            self._must_start_renewals = False
            self.start(self._renew_certificate())
        return self._channel

    async def call(
        self,
        method: UnaryMethod[Request, Response],
        request: Request,
        *,
        within_s: float = math.inf,
        repeatable: bool = True,
    ) -> Response:
        """Call the leader, and raise failures as `OperationError`."""
        timeout_s = min(self.timeout_s, within_s)
        try:
            return await self.channel().call(
                method, request, timeout_s=timeout_s, repeatable=repeatable
            )
        except rpc.ControlError as error:
            raise failure(error) from error

    def start(
        self, work: Coroutine[Any, Any, None], finish: Callable[[], Awaitable[object]] | None = None
    ) -> asyncio.Task[None]:
        """Run `work` until `stop` or `close`, which then call `finish`."""
        task = asyncio.create_task(work)
        self._tasks[task] = finish
        return task

    async def stop(self, task: asyncio.Task[None] | None) -> None:
        """Stop a task, unless it has been stopped already."""
        if task is None or task not in self._tasks:
            return
        finish = self._tasks.pop(task)
        task.cancel()
        await asyncio.wait([task])
        try:
            if finish is not None:
                await finish()
        except OperationError as error:
            log.warning("cannot end a lease, which will expire instead: %s", error)

    async def close(self) -> None:
        """Stop all tasks and disconnect."""
        try:
            await asyncio.gather(*map(self.stop, list(self._tasks)))
        finally:
            self.closed = True
            await self._channel.close()

    async def _renew_certificate(self) -> None:
        while True:
            await stay_logged_in(self._channel)
            await asyncio.sleep(CERTIFICATE_CHECK_S)


class Outage:
    """Logs the start and the end of a series of failures, instead of every retry."""

    def __init__(self, action: str) -> None:
        self._action = action
        self.error: OperationError | None = None

    def failed(self, error: OperationError) -> None:
        """Record a failed attempt."""
        if self.error is None:
            log.warning("cannot %s, retrying: %s", self._action, error)
        self.error = error

    def ended(self) -> None:
        """Record a successful attempt."""
        if self.error is not None:
            log.info("can %s again", self._action)
        self.error = None


def failure(error: rpc.ControlError) -> OperationError:
    """Return the exception that the application gets for a failed call."""
    if isinstance(error, rpc.FencedError):
        return FencedError(error.message)
    if isinstance(error, rpc.InvalidRequestError):
        return RejectedError(error.message)
    if is_unimplemented(error):
        return UnavailableError(
            f"{error.message}; groups and watches need routers of 0.3.0 or later"
        )
    translated = translate(error)
    # After retries, the last error cannot tell whether an earlier attempt took effect.
    if isinstance(translated, IndeterminateError | UnavailableError):
        return UnavailableError(
            error.message, "check the routers with `conveyor status`, and retry"
        )
    return translated


def milliseconds(name: str, seconds: float) -> int:
    """Validate a lease or timeout, and convert it."""
    if not 1 <= seconds <= DURATION_MAX_S:
        raise RejectedError(f"{name} must be from 1 to {DURATION_MAX_S} seconds, not {seconds}")
    return round(seconds * 1_000)

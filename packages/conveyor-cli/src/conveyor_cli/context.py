"""The shared settings of commands that contact the routers: addresses, format and timeout."""

import asyncio
import functools
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeVar

import click

from conveyor_cli.dev.project_router import check_default_router, project_endpoints
from conveyor_cli.errors import ExitCode, failure_of
from conveyor_cli.options import OutputFormat, Shared, shared_options
from conveyor_cli.tracing import command_span
from conveyor_config import ConfigError
from conveyor_grpc.channel import split_endpoints
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_operations.connection import router_channel
from conveyor_operations.defaults import DEFAULT_TIMEOUT_S
from conveyor_operations.errors import OperationError

C = TypeVar("C")
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class CommandContext:
    """The shared options, with all defaults resolved."""

    endpoints: tuple[str, ...]
    output: OutputFormat
    timeout_s: float
    timeout_given: bool
    command: str
    stopped_project: Path | None = None
    """The current project, if it is not running and the endpoint is therefore the default."""

    @classmethod
    def of(cls, ctx: click.Context, given: Shared) -> "CommandContext":
        """Resolve each option from the command, then the group, the environment and the default.

        Inside a running project, the default endpoint is the project's router.

        Raises:
            click.BadParameter: An endpoint is not `host:port`.
        """
        shared = given.over(ctx.obj if isinstance(ctx.obj, Shared) else Shared())
        text, project = (shared.endpoint, None) if shared.endpoint else project_endpoints()
        try:
            endpoints = tuple(split_endpoints(text))
        except ValueError as error:
            raise click.BadParameter(str(error), ctx=ctx, param_hint="--endpoint") from None
        return cls(
            endpoints=endpoints,
            output=shared.output or "table",
            timeout_s=DEFAULT_TIMEOUT_S if shared.timeout is None else shared.timeout,
            timeout_given=shared.timeout is not None,
            command=ctx.command_path,
            stopped_project=project,
        )

    def with_extra_time(self, seconds: float) -> "CommandContext":
        """Return a copy with a longer timeout, unless the user has set `--timeout`."""
        if self.timeout_given:
            return self
        return replace(self, timeout_s=self.timeout_s + seconds)

    def run(self, work: Callable[[RouterAdminClient], Awaitable[T]]) -> T:
        """Run `work` with a client for the routers, in a new event loop and a root trace span.

        Raises:
            CommandFailed: The work raised a library error, or the router is another project's.
        """
        return self.run_with(RouterAdminClient, work)

    def run_with(self, client: Callable[..., C], work: Callable[[C], Awaitable[T]]) -> T:
        """Like `run`, with a client for another of the routers' services."""
        found: list[T] = []
        hint = self.stopped_project and check_default_router(self.stopped_project, "--endpoint")

        # The result goes into a list because asyncio.run would compute the repr of a returned
        # value, which is slow for large responses.
        async def connected() -> None:
            async with router_channel(self.endpoints) as channel:
                found.append(await work(client(channel, timeout_s=self.timeout_s)))

        try:
            with command_span(self.command):
                asyncio.run(connected())
            return found[0]
        except (OperationError, ControlError, ConfigError) as error:
            failure = failure_of(error)
            if failure.exit_code == ExitCode.UNAVAILABLE and hint:
                failure.next_move = hint
            raise failure from error
        except KeyboardInterrupt:
            raise click.exceptions.Exit(int(ExitCode.INTERRUPTED)) from None


def connected_command(function: Callable[..., None]) -> Callable[..., None]:
    """Add the shared options to a command, and pass a `CommandContext` as its first argument."""

    @shared_options
    @click.pass_context
    @functools.wraps(function)
    def wrapped(
        ctx: click.Context,
        /,
        *,
        endpoint: str | None,
        output: OutputFormat | None,
        timeout: float | None,
        **given: Any,
    ) -> None:
        function(CommandContext.of(ctx, Shared(endpoint, output, timeout)), **given)

    return wrapped

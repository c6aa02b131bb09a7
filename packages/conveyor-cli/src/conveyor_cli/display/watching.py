"""Poll and display a view until the user interrupts.

On a terminal, the view is redrawn in place. Otherwise each change is printed once, as a table, a
line of JSON or a YAML document. A temporary error, such as a leader election, does not end the
watch; it is shown until the next successful poll.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import click

from conveyor_cli.context import CommandContext
from conveyor_cli.display.lines import Group, Printable, Text
from conveyor_cli.display.output import SCHEMA_VERSION, console_for_output, dumped, print_lines
from conveyor_cli.errors import shown
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import (
    BusyError,
    ControlError,
    DeadlineError,
    NotLeaderError,
    NotReadyError,
    UnknownOutcomeError,
    UnreachableError,
)

T = TypeVar("T")

_PASSING = (
    BusyError,
    DeadlineError,
    NotLeaderError,
    NotReadyError,
    UnknownOutcomeError,
    UnreachableError,
)


async def watch(
    context: CommandContext,
    client: RouterAdminClient,
    *,
    fetch: Callable[[RouterAdminClient], Awaitable[T]],
    render: Callable[[T], Printable],
    data: Callable[[T], dict[str, Any]],
    interval_s: float,
) -> None:
    """Fetch and show the view every `interval_s` seconds, until Ctrl-C or a permanent error."""
    if context.output == "table" and sys.stdout.isatty():
        await _redraw(client, fetch, render, interval_s)
        return
    last = ""
    while True:
        try:
            state = await fetch(client)
        except _PASSING as error:
            click.echo(f"waiting: {shown(error.message)}", err=True)
        else:
            structured = data(state)
            text = dumped(structured, "json", compact=True)
            if text != last:
                last = text
                _print(context, render(state), structured)
        await asyncio.sleep(interval_s)


def _print(context: CommandContext, rendered: Printable, data: dict[str, Any]) -> None:
    if context.output == "table":
        print_lines(rendered, Text(""))
    else:
        marked = {"schema_version": SCHEMA_VERSION, **data}
        click.echo(dumped(marked, context.output, compact=True))
    sys.stdout.flush()


async def _redraw(
    client: RouterAdminClient,
    fetch: Callable[[RouterAdminClient], Awaitable[T]],
    render: Callable[[T], Printable],
    interval_s: float,
) -> None:
    from rich.live import Live  # noqa: PLC0415 - for terminals only

    shown_last: Printable = Text("waiting for the routers")
    with Live(shown_last, console=console_for_output(), auto_refresh=False) as live:
        while True:
            try:
                shown_last = render(await fetch(client))
                live.update(shown_last, refresh=True)
            except _PASSING as error:
                live.update(Group(shown_last, _waiting(error)), refresh=True)
            await asyncio.sleep(interval_s)


def _waiting(error: ControlError) -> Text:
    return Text(f"waiting: {shown(error.message)}", style="yellow")

"""The command-line reference: the `--help` output of every command."""

from __future__ import annotations

from collections.abc import Iterator

import click

from conveyor_cli.main import cli
from conveyor_connectors.host.main import main as connector_host
from conveyor_kubernetes.main import main as kubernetes
from conveyor_raft.cli.group import cli as raft
from conveyor_router.main import main as router
from conveyor_sidecar.main import main as sidecar

INTRODUCTION = """\
# Command-line reference

This page contains the `--help` output of every command. Exit codes are listed under
[Error codes](error-codes.md)."""

PROGRAMS: dict[str, click.Command] = {
    "conveyor": cli,
    "conveyor-router": router,
    "conveyor-sidecar": sidecar,
    "conveyor-connectors": connector_host,
    "conveyor-kubernetes": kubernetes,
    "conveyor-raft": raft,
}
WIDTH = 88


def page() -> Iterator[str]:
    """Yield the help of each program and its subcommands."""
    yield INTRODUCTION
    for name, command in PROGRAMS.items():
        yield from _help(command, name, None)


def _help(command: click.Command, name: str, parent: click.Context | None) -> Iterator[str]:
    context = click.Context(
        command, parent, name, **{**command.context_settings, "terminal_width": WIDTH}
    )
    yield f"{'###' if parent else '##'} {context.command_path}"
    yield f"```text\n{command.get_help(context)}\n```"
    if isinstance(command, click.Group):
        for inner_name in sorted(command.list_commands(context)):
            inner = command.get_command(context, inner_name)
            if inner is not None and not inner.hidden:
                yield from _help(inner, inner_name, context)

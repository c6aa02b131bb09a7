"""Show and confirm the effects of a command on state, positions and sinks."""

import sys
from collections.abc import Iterable, Iterator
from typing import Any

import click

from conveyor_cli.errors import shown
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_registry.core.data_effects import EffectKind

allow_reset_option = click.option(
    "--allow-reset",
    is_flag=True,
    help="Allow a renamed, removed or changed stage to lose its state or positions.",
)


def effect_lines(effects: Iterable[wire.DataEffect]) -> Iterator[str]:
    """Return one indented line for each effect."""
    for one in effects:
        if one.kind == EffectKind.RENAMED:
            yield f"  {shown(one.message)}"
        else:
            colour = "red" if one.needs_confirmation else "yellow"
            yield click.style(f"  ! {shown(one.message)}", fg=colour)


def effect_data(effects: Iterable[wire.DataEffect]) -> list[dict[str, Any]]:
    """Return effects for JSON and YAML output."""
    return [
        {
            "stage": one.stage or None,
            "kind": one.kind,
            "message": one.message,
            "needs_confirmation": one.needs_confirmation,
            "other": one.other or None,
        }
        for one in effects
    ]


def can_ask() -> bool:
    """Return whether standard input is a terminal, so that a user can answer a prompt."""
    return sys.stdin.isatty()

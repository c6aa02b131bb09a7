"""Options that are accepted both before and after the command name.

`conveyor -o json get pipelines` and `conveyor get pipelines -o json` are equivalent. If an option
is given twice, the one after the command name wins. This module imports nothing heavy, so that help
and completion stay fast.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, TypeVar

import click

from conveyor_operations.defaults import DEFAULT_ENDPOINT, DEFAULT_TIMEOUT_S, ENDPOINT_VARIABLE

F = TypeVar("F", bound=Callable[..., Any])

OutputFormat = Literal["table", "json", "yaml"]


@dataclass(frozen=True, slots=True)
class Shared:
    """The shared options given to the group or to a command. Omitted options are None."""

    endpoint: str | None = None
    output: OutputFormat | None = None
    timeout: float | None = None

    def over(self, base: "Shared") -> "Shared":
        """Return these options, with omitted ones taken from `base`."""
        return Shared(
            endpoint=base.endpoint if self.endpoint is None else self.endpoint,
            output=base.output if self.output is None else self.output,
            timeout=base.timeout if self.timeout is None else self.timeout,
        )


_ENDPOINT = click.option(
    "-e",
    "--endpoint",
    metavar="HOST:PORT[,…]",
    help=(
        f"Comma-separated addresses of one or more routers. [env: {ENDPOINT_VARIABLE}; default: "
        f"{DEFAULT_ENDPOINT}]"
    ),
)
_OUTPUT = click.option(
    "-o",
    "--output",
    type=click.Choice(["table", "json", "yaml"]),
    help="Output format. [default: table]",
)
_TIMEOUT = click.option(
    "--timeout",
    type=click.FloatRange(0.1, 60),
    metavar="SECONDS",
    help=f"How long to wait for the routers. [default: {DEFAULT_TIMEOUT_S:g}]",
)
policy_option = click.option(
    "--policy",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True, path_type=Path),
    help="The policy for connectors on this machine. [default: the project's policy.yaml, if any]",
)


def shared_options(function: F) -> F:
    """Add the shared options to a group or command."""
    return _ENDPOINT(_OUTPUT(_TIMEOUT(function)))


def connection_options(function: F) -> F:
    """Add the shared options except `--output`, for a command that defines its own."""
    return _ENDPOINT(_TIMEOUT(function))

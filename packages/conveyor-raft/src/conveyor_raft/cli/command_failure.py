"""Error output and exit codes, shared by `conveyor` and `conveyor-raft`.

Exit codes are a stable interface, so that scripts need not parse messages. The top-level help lists
them.
"""

from __future__ import annotations

from enum import IntEnum
from typing import IO, Any
from unicodedata import category

import click


class ExitCode(IntEnum):
    """The exit codes of the command-line tools."""

    DONE = 0
    """The command succeeded."""
    REFUSED = 1
    """A document, a name or the request was rejected. Nothing was changed."""
    USAGE = 2
    """The command line is invalid."""
    NOT_FOUND = 3
    """The requested object does not exist."""
    UNAVAILABLE = 4
    """A router, leader, sidecar or store is unavailable. Nothing was changed; retry later."""
    UNKNOWN = 5
    """The outcome is unknown. Check whether the change was made before you retry."""
    WOULD_CHANGE = 6
    """`conveyor plan` found something that an apply would change, or `compare` a difference."""
    INTERNAL = 70
    """An internal error, which is a bug in Conveyor."""
    INTERRUPTED = 130
    """The command was interrupted, for example by Ctrl-C."""


class CommandFailed(click.ClickException):
    """A command failure with an exit code and an optional suggestion for the user."""

    def __init__(
        self, message: str, code: ExitCode = ExitCode.REFUSED, next_move: str = ""
    ) -> None:
        super().__init__(message)
        self.exit_code = int(code)  # type: ignore[misc]  # click reads the instance's
        self.next_move = next_move

    def show(self, file: IO[Any] | None = None) -> None:
        """Write the message and the suggestion to standard error."""
        click.secho("error: ", fg="red", bold=True, nl=False, err=True, file=file)
        click.echo(shown(self.message), err=True, file=file)
        if self.next_move:
            click.echo(f"next: {self.next_move}", err=True, file=file)


def shown(text: str) -> str:
    """Escape control and invisible characters in untrusted text for a terminal."""
    if text.isprintable():
        return text
    return "".join(
        character
        if character.isprintable() or character == "\n" or category(character) == "Zs"
        else f"\\x{ord(character):02x}"
        for character in text
    )

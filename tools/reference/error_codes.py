"""The reference of exit codes and API error codes, from their definitions."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from pathlib import Path

import griffe

from conveyor_cli.errors import ExitCode
from conveyor_grpc.errors import TABLE
from reference.markdown import table

INTRODUCTION = """\
# Error codes

Match these codes in scripts and alerts. They stay the same between releases; the wording of
messages does not. Other codes are listed with their subject:

- [the causes of dead letters](../dead-letters.md)
- [the gRPC statuses that a service may return](../error-handling.md)
- [the events of a Raft node](../operate-raft.md#events), such as `E4003`
- [the exit codes of a router](../../packages/conveyor-router/README.md#exit-codes)"""

API = """\
A failed call to a router carries one of these codes in an `ErrorDetail` message, in the trailing
metadata `conveyor-error-bin`. Python clients raise the matching class of `conveyor_grpc.errors`.
*Safe to retry* means that the request had no effect; a server can also report that for an
individual error."""


def page() -> Iterator[str]:
    """Yield the tables of exit codes and API errors."""
    yield INTRODUCTION
    yield "## Exit codes"
    yield "`conveyor` and `conveyor-raft` exit with these codes."
    yield table(("Code", "Meaning"), _exit_codes())
    yield "## API errors"
    yield API
    rows = (
        (
            f"`{row.exception.code}`<br>`{row.exception.__name__}`",
            f"`{row.status.name}`",
            "yes" if row.exception.retry_safe else "no",
            inspect.cleandoc(row.exception.__doc__ or "").partition("\nAttributes:")[0],
        )
        for row in TABLE
    )
    yield table(("Code and class", "gRPC status", "Safe to retry", "Meaning"), rows)


def _exit_codes() -> Iterator[tuple[str, str]]:
    """Yield each code with its docstring, which only the source has."""
    source = inspect.getsource(ExitCode)
    members = griffe.visit("exit_codes", Path("exit_codes.py"), source)["ExitCode"].members
    for code in ExitCode:
        yield str(code.value), members[code.name].docstring.value

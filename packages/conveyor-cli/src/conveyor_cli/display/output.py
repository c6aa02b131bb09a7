"""Print tables, JSON and YAML.

Results go to standard output and everything else to standard error, so that output can be piped.
Structured output includes `schema_version`, and its keys are stable within a version. Colour is
used only on terminals, and not if `NO_COLOR` is set. Redirected tables are never truncated.
"""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

import click

from conveyor_cli.display.lines import STYLES, PlainTable, Printable, Text
from conveyor_cli.errors import shown
from conveyor_cli.options import OutputFormat

if TYPE_CHECKING:
    from rich.console import Console

SCHEMA_VERSION = 1
WIDE = 100_000
_HIDING = re.compile(r"[\x80-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]")
"""Control and text-direction characters that JSON and YAML allow but terminals interpret."""


def console_for_output() -> Console:
    """Return a rich console for standard output."""
    from rich.console import Console  # noqa: PLC0415 - for terminals only

    terminal = sys.stdout.isatty()
    return Console(
        file=sys.stdout,
        width=None if terminal else WIDE,
        highlight=False,
        emoji=False,
        markup=False,
    )


def table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> PlainTable:
    """Build a borderless table in which state words are coloured.

    A column in `_OCCASIONAL` is omitted if all of its cells are empty.

    Raises:
        ValueError: A row has more or fewer cells than there are columns.
    """
    given = [tuple(row) for row in rows]
    if any(len(row) != len(columns) for row in given):
        raise ValueError(f"each row needs a cell for each of {', '.join(columns)}")
    kept = [
        index
        for index, column in enumerate(columns)
        if column not in _OCCASIONAL or any(row[index] not in (None, "") for row in given)
    ]
    return PlainTable(
        [columns[index] for index in kept],
        [[_text_and_style(row[index]) for index in kept] for row in given],
        [columns[index] in _NUMERIC for index in kept],
    )


_OCCASIONAL = frozenset(
    {"CONSUMED", "DROPPED", "SENT", "REASON", "PROBLEM", "WATERMARK", "LAST ERROR"}
)


_NUMERIC = frozenset(
    {
        *(
            "IN",
            "OUT",
            "READ",
            "FILTERED",
            "CONSUMED",
            "RETRIED",
            "DEAD",
            "DROPPED",
            "IN-FLIGHT",
            "RATE/S",
            "ORDINAL",
        ),
        *("VERSION", "TERM", "APPLIED", "GENERATION", "INSTANCE", "LOAD"),
        *("LETTERS", "SENT", "WATERMARK"),
        *("INSTANCES", "SERVICES", "PARTITIONS", "MEMBERS"),
    }
)


def cell(value: object) -> Text:
    """Render a cell: escape control characters, colour states, and show `-` if it is empty."""
    return Text(*_text_and_style(value))


def _text_and_style(value: object) -> tuple[str, str]:
    text = shown("-" if value is None or value == "" else str(value)).replace("\n", " ")
    return text, STYLES.get(text, "")


def print_lines(*parts: Printable) -> None:
    """Print tables and lines without trailing whitespace."""
    if _may_be_terminal():
        console = console_for_output()
        if console.is_terminal:
            console.print(*parts, sep="\n")
            return
    lines = [line for part in parts for text in part.plain_lines() for line in text.split("\n")]
    click.echo("\n".join(map(str.rstrip, lines)))


def _may_be_terminal() -> bool:
    """Return whether rich might treat the output as a terminal, which two variables can force."""
    return sys.stdout.isatty() or not {"FORCE_COLOR", "TTY_COMPATIBLE"}.isdisjoint(os.environ)


def print_data(data: dict[str, Any], form: OutputFormat, *, compact: bool = False) -> None:
    """Print an object as JSON or YAML, marked with the schema's version."""
    click.echo(dumped({"schema_version": SCHEMA_VERSION, **data}, form, compact=compact))


def dumped(data: Any, form: OutputFormat, *, compact: bool = False) -> str:
    """Serialize data, escaping terminal control characters. `compact` puts JSON on one line."""
    text = _dumped(data, form, compact=compact, in_ascii=False)
    if text.isascii() or not _HIDING.search(text):
        return text
    return _dumped(data, form, compact=compact, in_ascii=True)


def _dumped(data: Any, form: OutputFormat, *, compact: bool, in_ascii: bool) -> str:
    if form == "json":
        return json.dumps(data, indent=None if compact else 2, ensure_ascii=in_ascii)
    import yaml  # noqa: PLC0415 - slow import

    text = yaml.safe_dump(data, sort_keys=False, allow_unicode=not in_ascii, width=100)
    return f"---\n{text}".rstrip() if compact else text.rstrip()

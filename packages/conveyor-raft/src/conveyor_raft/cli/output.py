"""Command output: tables for people and JSON for programs.

Results go to standard output, and everything else to standard error. JSON output has a
`schema_version`, and its keys are stable within a version. Color is used only on terminals, unless
`NO_COLOR` is set.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Any

import click

from conveyor_raft.cli.command_failure import shown

SCHEMA_VERSION = 1
STYLES = {
    "leader": "green",
    "ok": "green",
    "voter": "green",
    "candidate": "yellow",
    "pre-candidate": "yellow",
    "learner": "yellow",
    "leaving": "yellow",
    "note": "yellow",
    "unreachable": "red",
    "suspect": "red",
    "damaged": "red",
    "WARNING": "yellow",
    "ERROR": "red",
}


def print_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print a borderless table. Numbers are right-aligned, and empty cells show `-`."""
    texts = [[_cell(value) for value in row] for row in rows]
    numeric = [
        any(_is_number(row[at]) for row in texts)
        and all(_is_number(row[at]) or row[at] == "-" for row in texts)
        for at in range(len(columns))
    ]
    widths = [
        max(len(column), *(len(row[at]) for row in texts)) if texts else len(column)
        for at, column in enumerate(columns)
    ]
    colour = sys.stdout.isatty() and not os.environ.get("NO_COLOR")
    for number, row in enumerate([list(columns), *texts]):
        cells = []
        for at, text in enumerate(row):
            padded = text.rjust(widths[at]) if numeric[at] else text.ljust(widths[at])
            if colour and number == 0:
                padded = click.style(padded, bold=True)
            elif colour and text in STYLES:
                padded = click.style(padded, fg=STYLES[text])
            cells.append(padded)
        click.echo("  ".join(cells).rstrip())


def print_pairs(pairs: Iterable[tuple[str, object]]) -> None:
    """Print one name and value per line."""
    given = [(name, _cell(value)) for name, value in pairs]
    width = max((len(name) for name, _ in given), default=0)
    for name, value in given:
        click.echo(f"{name.ljust(width)}  {value}")


def print_json(data: dict[str, Any]) -> None:
    """Print an object as JSON with the schema version."""
    document = {"schema_version": SCHEMA_VERSION, **data}
    click.echo(json.dumps(document, indent=2, ensure_ascii=False))


def time_of(timestamp_ms: int) -> str:
    """Format a timestamp as ISO 8601 in UTC, or as an empty string if it is 0."""
    if not timestamp_ms:
        return ""
    moment = datetime.fromtimestamp(timestamp_ms / 1000, UTC)
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")


def size_of(count: int) -> str:
    """Format a number of bytes with a suitable unit."""
    amount = float(count)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if amount < 1024 or unit == "GiB":
            break
        amount /= 1024
    return f"{amount:.0f} {unit}" if unit == "B" else f"{amount:.1f} {unit}"


def _cell(value: object) -> str:
    if value is None or value == "":
        return "-"
    if isinstance(value, bool):
        return "yes" if value else "no"
    return shown(str(value)).replace("\n", " ")


def _is_number(text: str) -> bool:
    return text.replace(",", "").replace(".", "", 1).isdigit()

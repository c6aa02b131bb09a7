"""The flags that control how `conveyor push` reads its input."""

import csv
import functools
from collections.abc import Callable
from typing import Any

import click

from conveyor_cli.push.pushed_lines import flag
from conveyor_sdk.readers.csv.reader import CsvOptions


def csv_flags(command: Callable[..., None]) -> Callable[..., None]:
    """Add the flags to a command that has `as_csv`, and pass them to it as `options`."""

    @click.option(
        "--delimiter",
        default="",
        metavar="CHAR",
        help=r"The CSV delimiter; \t is a tab. [default: detected]",
    )
    @click.option(
        "--header-line",
        type=click.IntRange(min=1),
        metavar="N",
        help="The line number of the CSV header. [default: detected]",
    )
    @click.option(
        "--columns",
        default="",
        metavar="A,B,...",
        help="The CSV column names. Without --header-line, the input has no header.",
    )
    @click.option(
        "--encoding",
        default="",
        metavar="NAME",
        help="The text encoding, such as cp1251. [default: detected]",
    )
    @functools.wraps(command)
    def with_options(
        *given: Any,
        delimiter: str,
        header_line: int | None,
        columns: str,
        encoding: str,
        **others: Any,
    ) -> None:
        if (delimiter or header_line or columns) and not others["as_csv"]:
            raise click.UsageError("--delimiter, --header-line and --columns need --csv")
        names = next(csv.reader([columns]), [])
        delimiter = "\t" if delimiter == r"\t" else delimiter
        command(*given, options=CsvOptions(delimiter, header_line, names, encoding, flag), **others)

    return with_options

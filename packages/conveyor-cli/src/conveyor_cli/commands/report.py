"""``conveyor report``: one file for a bug report."""

import time
import zipfile  # noqa: TID251 - it is written, and nothing is unpacked
from pathlib import Path

import click

from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.output import print_data
from conveyor_cli.errors import CommandFailed
from conveyor_operations.doctor.cluster_report import gather
from conveyor_raft.cli.lazy_group import examples


@click.command(epilog=examples("conveyor report", "conveyor report trouble.zip"))
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path), required=False)
@connected_command
def report(context: CommandContext, *, file: Path | None) -> None:
    """Write what the cluster says of itself into one file, for a bug report.

    It has routers, sidecars, services and pipelines with their counters, and what `conveyor doctor`
    and `conveyor why` find. It has no records, and no value of any `config`. Reasons of failures
    may quote data: look at it before you pass it on.
    """
    path = file or Path(time.strftime("conveyor-report-%Y%m%d-%H%M%S.zip"))
    files = context.run(lambda client: gather(client, context.endpoints))
    try:
        with zipfile.ZipFile(path, "x", zipfile.ZIP_DEFLATED) as archive:
            for name, text in files.items():
                archive.writestr(f"{path.stem}/{name}", text)
    except OSError as error:
        raise CommandFailed(f"{path} cannot be written: {error.strerror or error}") from None
    if context.output == "table":
        click.echo(files["summary.txt"].rstrip())
        click.echo(f"\nwritten to {path}; look at it before you pass it on", err=True)
    else:
        print_data({"kind": "Report", "file": str(path), "files": sorted(files)}, context.output)

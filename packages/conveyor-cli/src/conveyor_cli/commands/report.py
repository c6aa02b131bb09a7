"""`conveyor report`: collect diagnostics for a bug report."""

import time
import zipfile  # noqa: TID251 - the archive is only written, never unpacked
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
    """Collect cluster diagnostics in a ZIP file for a bug report.

    The file describes the routers, sidecars, services and pipelines with their counters, and
    includes the output of `conveyor doctor` and `conveyor why`. It contains no records and no
    `config` values. Error messages may quote your data, so review the file before you share it.
    """
    path = file or Path(time.strftime("conveyor-report-%Y%m%d-%H%M%S.zip"))
    files = context.run(lambda client: gather(client, context.endpoints))
    try:
        with zipfile.ZipFile(path, "x", zipfile.ZIP_DEFLATED) as archive:
            for name, text in files.items():
                archive.writestr(f"{path.stem}/{name}", text)
    except OSError as error:
        raise CommandFailed(f"cannot write {path}: {error.strerror or error}") from None
    if context.output == "table":
        click.echo(files["summary.txt"].rstrip())
        click.echo(f"\nwritten to {path}; review it before you share it", err=True)
    else:
        print_data({"kind": "Report", "file": str(path), "files": sorted(files)}, context.output)

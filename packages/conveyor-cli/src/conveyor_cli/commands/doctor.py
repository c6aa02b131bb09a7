"""`conveyor doctor`: check the cluster for problems and suggest fixes."""

import click

from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.lines import Text
from conveyor_cli.display.output import print_data, print_lines
from conveyor_cli.errors import ExitCode, shown
from conveyor_operations.doctor.checks import Finding, Severity
from conveyor_operations.doctor.examination import examine
from conveyor_operations.overview.figures import counted
from conveyor_raft.cli.lazy_group import examples


@click.command(epilog=examples("conveyor doctor", "conveyor doctor -o json"))
@connected_command
def doctor(context: CommandContext) -> None:
    """Check the whole cluster for problems, and suggest fixes.

    Checks the releases, clocks, disks, certificates, addresses and settings of all routers and
    sidecars. It also finds blocked pipelines, and transforms whose instances do not share their
    state. Exits with 1 if any finding is an error, which needs prompt action. To diagnose one
    pipeline, use `conveyor why`.
    """
    report = context.run(lambda client: examine(client, context.endpoints))
    found, unchecked = report.findings, list(report.unchecked)
    if context.output == "table":
        if found:
            print_lines(*map(_line, found))
        routers = f"{report.routers_responding} of {counted(report.routers, 'router')}"
        seen = f"{routers} and {counted(report.sidecars, 'sidecar')}"
        click.echo(f"checked {seen}: {counted(len(found) or 'no', 'finding')}")
        if unchecked:
            names = shown(", ".join(unchecked))
            click.echo(f"no disk, clock or certificate report yet from: {names}")
    else:
        rows = [
            {
                "severity": one.severity.value,
                "about": one.subject,
                "what": one.problem,
                "do": one.remedy,
            }
            for one in found
        ]
        print_data({"kind": "Findings", "findings": rows, "unchecked": unchecked}, context.output)
    if report.has_errors:
        raise click.exceptions.Exit(int(ExitCode.REFUSED))


def _line(one: Finding) -> Text:
    style = "red" if one.severity is Severity.ERROR else "yellow"
    line = Text(one.severity.value, style)
    line.append(f": {shown(one.subject)}: {shown(one.problem)}\n  {shown(one.remedy)}")
    return line

"""``conveyor doctor``: what is wrong with a cluster, and what to do about it."""

import click

from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.lines import Text
from conveyor_cli.display.output import print_data, print_lines
from conveyor_cli.errors import ExitCode, shown
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.errors import ControlError
from conveyor_operations.doctor.checks import Finding, Severity, examined
from conveyor_operations.doctor.split_state import divided_states
from conveyor_operations.overview.cluster import ClusterView, look
from conveyor_raft.cli.lazy_group import examples


@click.command(epilog=examples("conveyor doctor", "conveyor doctor -o json"))
@connected_command
def doctor(context: CommandContext) -> None:
    """Look over the whole cluster, and say what to do about what is wrong.

    It compares releases, clocks, disks, certificates, addresses and settings of all routers and
    sidecars, and looks for blocked pipelines and for transforms whose instances do not share their
    state. `conveyor why PIPELINE` looks at a pipeline. Exits with 1 if something has to be done
    soon.
    """

    async def fetch(client: RouterAdminClient) -> tuple[ClusterView, list[Finding]]:
        view = await look(client, context.endpoints, "", "", problems=False)
        if view.trouble:
            return view, []
        try:
            return view, await divided_states(client, view)
        except ControlError as error:
            what = f"were not checked for shared state: {error.message}"
            return view, [Finding(Severity.WARNING, "transforms", what, "retry")]

    view, divided = context.run(fetch)
    found = [*examined(view), *divided]
    unchecked = [one.name for one in view.sidecars if not one.sidecar.HasField("vitals")]
    if context.output == "table":
        if found:
            print_lines(*map(_line, found))
        answering = sum(member.answer is not None for member in view.members)
        seen = f"{answering} of {len(view.members)} routers and {len(view.sidecars)} sidecars"
        click.echo(f"looked at {seen}: {len(found) or 'no'} findings")
        if unchecked:
            names = shown(", ".join(unchecked))
            click.echo(f"disk, clock and certificate are not reported yet by: {names}")
    else:
        rows = [
            {"severity": one.severity.value, "about": one.about, "what": one.what, "do": one.move}
            for one in found
        ]
        print_data({"kind": "Findings", "findings": rows, "unchecked": unchecked}, context.output)
    if any(one.severity is Severity.ERROR for one in found):
        raise click.exceptions.Exit(int(ExitCode.REFUSED))


def _line(one: Finding) -> Text:
    style = "red" if one.severity is Severity.ERROR else "yellow"
    line = Text(one.severity.value, style)
    line.append(f": {shown(one.about)}: {shown(one.what)}\n  {shown(one.move)}")
    return line

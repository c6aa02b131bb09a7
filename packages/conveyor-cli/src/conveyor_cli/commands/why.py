"""``conveyor why``: one sentence on why a pipeline is slow or stuck."""

import click

from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.errors import ExitCode, shown
from conveyor_cli.lines import Text
from conveyor_cli.output import print_data, print_lines
from conveyor_cli.qualified_names import qualified_pipeline
from conveyor_grpc.clients import RouterAdminClient
from conveyor_grpc.overview.diagnosis import diagnose
from conveyor_grpc.overview.why import Explanation
from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor why flights",
        "conveyor why flights -o json",
    ),
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option("-n", "--namespace", default="", help="Where it is. [default: default]")
@connected_command
@qualified_pipeline
def why(context: CommandContext, *, pipeline: str, namespace: str) -> None:
    """Say in one sentence why a pipeline is slow or stuck, with the evidence.

    The stages are looked at from the sinks to the sources, so that the culprit is named and not
    those that wait for it. What the sidecars said with their last heartbeats is what counts.
    Without a leader, or with routers whose disks are full, that is the answer, and the command
    exits with 4.
    """

    async def fetch(client: RouterAdminClient) -> tuple[Explanation, ExitCode]:
        found = (await diagnose(client, context.endpoints, pipeline, namespace)).explanation
        return found, ExitCode.UNAVAILABLE if found.culprit == "routers" else ExitCode.DONE

    found, code = context.run(fetch)
    _show(context, found)
    if code:
        raise click.exceptions.Exit(int(code))


def _show(context: CommandContext, found: Explanation) -> None:
    if context.output != "table":
        print_data(
            {
                "kind": "Explanation",
                "sentence": found.sentence,
                "culprit": found.culprit or None,
                "evidence": list(found.evidence),
                "others": [
                    {"place": o.place, "sentence": o.sentence, "evidence": list(o.evidence)}
                    for o in found.others
                ],
            },
            context.output,
        )
        return
    lines = [Text(shown(found.sentence), style="bold")]
    lines += [Text(shown(f"  {line}")) for line in found.evidence]
    lines += [Text(shown(f"also: {other.sentence}"), style="dim") for other in found.others]
    print_lines(*lines)

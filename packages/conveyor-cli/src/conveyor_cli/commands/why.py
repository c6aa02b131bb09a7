"""`conveyor why`: explain why a pipeline is slow or stuck."""

import click

from conveyor_cli.arguments.qualified_names import qualified_pipeline
from conveyor_cli.context import CommandContext, connected_command
from conveyor_cli.display.lines import Text
from conveyor_cli.display.output import print_data, print_lines
from conveyor_cli.errors import ExitCode, shown
from conveyor_operations.overview.diagnosis import explain_pipeline
from conveyor_operations.overview.why import Explanation
from conveyor_raft.cli.lazy_group import examples


@click.command(
    epilog=examples(
        "conveyor why flights",
        "conveyor why flights -o json",
    ),
)
@click.argument("pipeline", metavar="[NAMESPACE/]PIPELINE")
@click.option("-n", "--namespace", default="", help="The pipeline's namespace. [default: default]")
@connected_command
@qualified_pipeline
def why(context: CommandContext, *, pipeline: str, namespace: str) -> None:
    """Explain why a pipeline is slow or stuck, with the evidence.

    The command examines the stages from the sinks to the sources, so that it names the cause
    instead of the stages that are waiting for it. It uses the figures from the sidecars' latest
    heartbeats, and also reports dead-lettered and dropped records. Exits with 4 if there is no
    leader, if the routers' disks are full, or if one of the pipeline's sidecars does not report.
    """
    found = context.run(
        lambda client: explain_pipeline(
            client, context.endpoints, pipeline, namespace, timeout_s=context.timeout_s
        )
    )
    _show(context, found)
    if found.culprit == "routers" or found.unknown:
        raise click.exceptions.Exit(int(ExitCode.UNAVAILABLE))


def _show(context: CommandContext, found: Explanation) -> None:
    if context.output != "table":
        print_data(
            {
                "kind": "Explanation",
                "sentence": found.sentence,
                "culprit": found.culprit or None,
                "unknown": found.unknown,
                "evidence": list(found.evidence),
                "policies": list(found.policies),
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
    lines += [Text(shown(f"policy: {line}"), style="dim") for line in found.policies]
    print_lines(*lines)

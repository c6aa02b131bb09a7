"""The `conveyor` command.

Subcommands are imported on use, so that `--help` and completion respond quickly. Their one-line
summaries are therefore repeated here, and a test checks that the two copies match.
"""

import sys
import traceback
from typing import Any

import click

from conveyor_cli.errors import CommandFailed, ExitCode, failure_of
from conveyor_cli.options import OutputFormat, Shared, shared_options
from conveyor_operations.errors import OperationError
from conveyor_raft.cli.lazy_group import LazyGroup

COMMANDS: dict[str, tuple[str, str]] = {
    "new": ("new", "Write a small project: services, a manifest that joins them, and a test."),
    "dev": (
        "dev",
        "Run the services and pipelines of a folder on this machine, and follow their changes.",
    ),
    "plan": ("plan", "Show what an apply would change, start, stop and move, and change nothing."),
    "apply": ("apply", "Make the cluster hold the documents in files: all of them, or none."),
    "get": (
        "get",
        "List pipelines, services, sidecars, groups, assignments, positions, namespaces or"
        " documents.",
    ),
    "describe": (
        "describe",
        "Show one pipeline, service, sidecar, group or document with all that is known of it.",
    ),
    "delete": ("delete", "Delete a pipeline or a service's document."),
    "drain": ("drain", "Give the work of a sidecar to others, and wait until it has none."),
    "seek": ("seek", "Have a source read on from elsewhere: once more, or behind a gap."),
    "reset": ("reset", "Give a transform an empty state; sources keep their positions."),
    "purge": ("purge", "Remove the data that deleted pipelines and stages left in databases."),
    "status": (
        "status",
        "Show routers and their leader, pipelines with counters and rates, sidecars.",
    ),
    "why": (
        "why",
        "Say in one sentence why a pipeline is slow or stuck, with the evidence.",
    ),
    "dashboard": ("dashboard", "Print the address at which a browser shows the cluster."),
    "push": ("push", "Send each line of a file, or of standard input, into a source."),
    "tap": ("tap", "Show records as transforms and sinks get them."),
    "pause": (
        "pause",
        "Have a pipeline read no more; what it has read comes to its end.",
    ),
    "resume": ("pause", "Have a paused pipeline go on from its positions."),
    "checkpoint": (
        "checkpoint",
        "Save where a pipeline is and what its transforms remember; go back to it.",
    ),
    "switch": (
        "switch",
        "Have a running pipeline become another version, and go back if that does not run.",
    ),
    "set": ("set", "Change settings of routers and sidecars while they run, or show them."),
    "doctor": ("doctor", "Look over the whole cluster, and say what to do about what is wrong."),
    "report": (
        "report",
        "Write what the cluster says of itself into one file, for a bug report.",
    ),
    "audit": ("audit", "Show whether all that was sent on a pipeline's edges was received."),
    "dlq": ("dlq", "Look at dead letters, redrive them, drop them."),
    "backup": (
        "backup",
        "Save the state of the cluster: documents, assignments and the positions of all sources.",
    ),
    "restore": (
        "backup",
        "Make a backup the state of the running cluster, of a new and empty one or of the same.",
    ),
    "scan": (
        "scan",
        "Read dead letters, ledgers, positions or watermarks of the whole cluster as a table.",
    ),
    "login": ("login", "Get a certificate for a secured cluster; it is renewed while you work."),
    "logout": ("login", "Forget the certificate that `conveyor login` has got."),
    "token": ("token", "Let routers, sidecars and people join a secured cluster."),
    "access": ("access", "List who has access to a secured cluster, and who is revoked."),
    "revoke": ("revoke", "End the access of a person, a sidecar or a router immediately."),
    "authority": ("authority", "Make an authority for routers that begin together."),
    "raft": ("raft", "Look after the nodes of a Raft cluster, and their data directories."),
    "inject": ("inject", "Add a sidecar to the pods of Kubernetes manifests, or take it out."),
    "validate": ("apply", "Check documents in files without asking any cluster."),
    "schema": (
        "schema",
        "Print the JSON Schema of manifests (the default), of one kind, or of settings.",
    ),
    "ddl": ("ddl", "Print the SQL that creates Conveyor's tables in PostgreSQL."),
    "completion": ("schema", "Print the completion script of a shell."),
}
"""For each command, its module in `commands` and its one-line summary."""


class Commands(LazyGroup):
    """The commands of `conveyor`."""

    package = "conveyor_cli.commands"
    lazy = COMMANDS

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, and report an error of the operations library as its failure."""
        try:
            return super().invoke(ctx)
        except OperationError as error:
            raise failure_of(error) from error

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command, or explain how to install pyarrow if the command needs it."""
        try:
            return super().get_command(ctx, cmd_name)
        except ModuleNotFoundError as error:
            if error.name != "pyarrow":
                raise
            if ctx.resilient_parsing:  # Shell completion cannot show errors.
                return None
            raise CommandFailed(
                f"conveyor {cmd_name} needs pyarrow, which is not installed",
                ExitCode.USAGE,
                "install conveyor-cli with its `scan` extra, or run `pip install pyarrow`",
            ) from None


@click.group(
    cls=Commands,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    epilog="""\b
Get started:
  conveyor new shop                    create an example project
  conveyor dev shop                    run it locally, and reload it on changes

\b
With a cluster:
  conveyor status                      show the routers and their leader
  conveyor validate -f flights.yaml    check a manifest
  conveyor plan -f flights.yaml        preview the changes
  conveyor apply -f flights.yaml       create or update the pipeline
  conveyor status flights --watch      watch it run
  conveyor why flights                 find out why it is slow or stuck

\b
Exit codes:
  0    success
  1    rejected: the input is invalid; nothing was changed
  2    invalid command line
  3    the resource does not exist
  4    a router, leader, sidecar or store is unavailable; nothing was changed
  5    the outcome is unknown: check, then retry
  6    conveyor plan: an apply would change something
  70   internal error in Conveyor
  130  interrupted""",
)
@shared_options
@click.version_option(package_name="conveyor-cli", prog_name="conveyor")
@click.pass_context
def cli(
    ctx: click.Context,
    endpoint: str | None,
    output: OutputFormat | None,
    timeout: float | None,
) -> None:
    """Deploy and operate Conveyor pipelines.

    --endpoint can name any router, because the command finds the leader through it. Results go to
    standard output, and everything else goes to standard error.
    """
    ctx.obj = Shared(endpoint, output, timeout)


def main() -> None:
    """Run the `conveyor` console script."""
    try:
        cli(prog_name="conveyor")
    except Exception:  # Report any unexpected error with the documented exit code.
        traceback.print_exc()
        click.echo("error: this is a bug in Conveyor; please report it", err=True)
        sys.exit(70)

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

SECTIONS: dict[str, dict[str, tuple[str, str]]] = {
    "Build": {
        "new": ("new", "Create an example project, with Python services or with connectors."),
        "dev": ("dev", "Run a project on this machine, and reload it when files change."),
        "connectors": ("connectors", "List and describe connectors, and test their connections."),
        "sql": ("sql", "Try a query on sample files, and show how it would run on a stream."),
        "validate": ("apply", "Check manifests without contacting a cluster."),
        "check-service": (
            "check_service",
            "Test a running service against the wire contract, and explain each violation.",
        ),
        "schema": (
            "schema",
            "Print the JSON Schema for manifests, one document kind, or settings.",
        ),
    },
    "Run": {
        "run": (
            "run",
            "Run a project in production on this machine, as a service or a scheduled job.",
        ),
        "plan": ("plan", "Preview what an apply would change, start, stop and move."),
        "apply": ("apply", "Create or update pipelines and other documents from manifests."),
        "pause": ("pause", "Stop a pipeline's sources, and let its in-flight records drain."),
        "resume": ("pause", "Resume a paused pipeline from its committed positions."),
        "switch": (
            "switch",
            "Switch a running pipeline to a new version, and roll back if it fails.",
        ),
        "delete": ("delete", "Delete a pipeline or another document."),
        "push": ("push", "Send each line of a file or standard input to a source as a record."),
        "serve": (
            "serve",
            "Serve a project's Python file or package, without a router or a sidecar.",
        ),
        "generate": (
            "generate",
            "Write the files that deploy a project with systemd, Compose or Kubernetes.",
        ),
        "migrate": (
            "migrate",
            "Move a project's positions and state from `conveyor dev` to a deployment.",
        ),
        "prepare": ("prepare", "Prepare a generated deployment to start the release in DIRECTORY."),
        "inject": ("inject", "Add a sidecar to the pods in Kubernetes manifests, or remove it."),
    },
    "Observe": {
        "status": (
            "status",
            "Show the state of routers, pipelines and sidecars, with counters and rates.",
        ),
        "get": ("get", "List pipelines, services, sidecars and other resources."),
        "describe": (
            "describe",
            "Show the details of a pipeline, service, sidecar, group or document.",
        ),
        "logs": ("logs", "Show the recent log lines of a pipeline or of one stage."),
        "why": ("why", "Explain why a pipeline is slow or stuck, with the evidence."),
        "tap": ("tap", "Show records as transforms and sinks receive them."),
        "explain": ("explain", "Show what became of a record."),
        "dashboard": ("dashboard", "Print the URL of the cluster's dashboard."),
        "scan": (
            "scan",
            "Query the cluster's dead letters, ledgers, positions or watermarks as a table.",
        ),
        "audit": ("audit", "Check that every record sent on a pipeline's edges was received."),
        "compare": ("compare", "Show where a shadow's outputs differ from its stage's."),
    },
    "Repair": {
        "doctor": ("doctor", "Check the whole cluster for problems, and suggest fixes."),
        "dlq": ("dlq", "List, show, edit, redrive or drop dead letters."),
        "seek": ("seek", "Move a source to another position, to replay or skip records."),
        "reset": ("reset", "Clear a transform's state, without moving the sources."),
        "checkpoint": (
            "checkpoint",
            "Save and restore a pipeline's source positions and transform state.",
        ),
        "report": ("report", "Collect cluster diagnostics in a ZIP file for a bug report."),
    },
    "Secure": {
        "login": ("login", "Get a certificate for a secured cluster."),
        "logout": ("login", "Delete the certificate that `conveyor login` stored."),
        "token": (
            "token",
            "Manage the tokens with which routers, sidecars and people join a secured cluster.",
        ),
        "access": ("access", "List who has access to a secured cluster, and who is revoked."),
        "revoke": ("revoke", "Revoke the access of a person, a sidecar or a router immediately."),
        "authority": (
            "authority",
            "Create a certificate authority for routers that start together.",
        ),
    },
    "Administer": {
        "set": ("set", "Show or change the settings of running routers and sidecars."),
        "drain": ("drain", "Move a sidecar's work to other sidecars, and wait until it has none."),
        "backup": ("backup", "Back up the cluster's documents, assignments and source positions."),
        "restore": ("backup", "Restore a backup into the same cluster or into a new, empty one."),
        "purge": ("purge", "Remove the data that deleted pipelines and stages left in databases."),
        "raft": ("raft", "Administer the routers' Raft cluster and data directories."),
        "ddl": ("ddl", "Print the SQL that creates Conveyor's tables in PostgreSQL."),
        "completion": ("schema", "Print the completion script for a shell."),
    },
}
"""The sections of the help, with everyday commands first. Each command has its module in `commands`
and its one-line summary.
"""

COMMANDS = {name: entry for section in SECTIONS.values() for name, entry in section.items()}


class Commands(LazyGroup):
    """The commands of `conveyor`."""

    package = "conveyor_cli.commands"
    lazy = COMMANDS

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the sections, with their summaries in one column, without importing a command."""
        width = max(map(len, COMMANDS))
        for title, section in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), one[1]) for name, one in section.items()])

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
  6    conveyor plan: an apply would change something; compare: outputs differ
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

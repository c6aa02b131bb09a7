"""The top-level command group and the list of its commands."""

from __future__ import annotations

import click

from conveyor_raft.cli.lazy_group import LazyGroup

COMMANDS: dict[str, tuple[str, str]] = {
    "status": ("status", "Show the role, lag and problems of each node of a cluster."),
    "members": ("members", "Show the members of a cluster, or change the membership."),
    "transfer": ("transfer", "Transfer leadership to another node."),
    "backup": ("backup", "Back up a running cluster, or list or delete the backups on its nodes."),
    "restore": ("restore", "Restore a backup into a running cluster or a new one."),
    "inspect": ("inspect", "Show the contents of a stopped node's data directory."),
    "verify": ("verify", "Check the integrity of a data directory or a backup."),
    "recover": ("recover", "Turn one surviving node into a new cluster, as a last resort."),
    "completion": ("completion", "Print the completion script for a shell."),
}
"""For each command, its module in `commands` and its one-line help."""


class RaftCommands(LazyGroup):
    """The commands of `conveyor-raft`, which are also available as `conveyor raft`."""

    package = "conveyor_raft.cli.commands"
    lazy = COMMANDS


@click.group(
    cls=RaftCommands,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    epilog="""\b
Getting started:
  conveyor-raft status -e 10.0.0.1:7001            show the leader and the lag
  conveyor-raft backup -e 10.0.0.1:7001 today.backup
  conveyor-raft verify /var/lib/node1              check a data directory

\b
Exit codes:
  0    success
  1    the request was rejected or damage was found; nothing was changed
  2    the command line is invalid
  3    the requested object does not exist
  4    no node responds, or there is no leader; nothing was changed
  5    the outcome is unknown; check before you retry
  70   a bug in conveyor-raft
  130  interrupted""",
)
@click.version_option(package_name="conveyor-raft", prog_name="conveyor-raft")
def cli() -> None:
    """Administer the nodes of a Raft cluster and their data directories.

    Pass the Raft address of any node as --endpoint; the other nodes are discovered through it.
    Results go to standard output, and everything else to standard error.
    """

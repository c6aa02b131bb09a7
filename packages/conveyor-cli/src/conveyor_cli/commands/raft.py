"""`conveyor raft`: the `conveyor-raft` commands, for routers and their data directories."""

import click

from conveyor_raft.cli.group import RaftCommands
from conveyor_raft.cli.lazy_group import examples


@click.group(
    cls=RaftCommands,
    epilog=examples(
        "conveyor raft status -e 10.0.0.1:50052",
        "conveyor raft backup -e 10.0.0.1:50052 today.backup",
        "conveyor raft verify /var/lib/conveyor",
    ),
)
def raft() -> None:
    """Administer the routers' Raft cluster and data directories.

    These are the commands of `conveyor-raft`. They connect to the routers' Raft addresses
    (`--raft-addr`).
    """

"""`conveyor-raft recover`: one survivor goes on alone."""

from __future__ import annotations

from pathlib import Path

import click

from conveyor_raft.backup.backups import members_of
from conveyor_raft.cli.command_failure import CommandFailed
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import PathParam, output_option, run
from conveyor_raft.cli.output import print_json
from conveyor_raft.offline.directory import DataDirectory, read_directory
from conveyor_raft.offline.recovery import recover as recover_directory


@click.command(
    epilog=examples(
        "conveyor-raft inspect /var/lib/node1   # on every survivor: who has the most?",
        "conveyor-raft recover /var/lib/node1",
        "conveyor-raft recover /var/lib/node1 --yes-i-may-lose-data -o json",
    ),
)
@click.argument("directory", type=PathParam(readable=False))
@click.option("--yes-i-may-lose-data", "agreed", is_flag=True, help="Do not ask.")
@click.option(
    "--no-keep", is_flag=True, help="Delete the directory as it was; there is no way back then."
)
@output_option
def recover(directory: Path, *, agreed: bool, no_keep: bool, output: str) -> None:
    """Make one surviving node a cluster of its own; the last resort.

    For when a majority of the voters is gone for good. The node keeps everything in its log and
    becomes the only member of a new cluster. What only the lost nodes had is lost, though it was
    acknowledged; what was never agreed upon counts from now on. Nodes of the former cluster are
    refused for ever: wipe them, and add them as new members. Sessions end, and the generation
    counts up.

    Stop every survivor first, and recover one of them only: two would be two clusters that know
    nothing of each other.
    """
    found = run(read_directory(directory, to_change=True))
    if not agreed:
        _ask(found)
    done = run(recover_directory(directory, keep=not no_keep))
    if output == "json":
        print_json(
            {
                "node_id": done.node_id,
                "cluster_id": done.cluster_id.hex(),
                "last_index": done.last_index,
                "former": None if done.former is None else str(done.former),
            }
        )
        return
    click.echo(f"node {done.node_id} is the cluster {done.cluster_id.hex()[:12]} now, alone")
    if done.former is not None:
        click.echo(f"as it was: {done.former}")
    click.echo("start it without peers; then `conveyor-raft members --add`, for each new node")


def _ask(found: DataDirectory) -> None:
    """Say what will happen, and have it typed."""
    node_id, last = found.record.node_id, found.last_id
    membership = found.membership
    members = () if membership is None else members_of(membership)
    voters = [one.node_id for one in members if one.part == "voter"]
    others = [one for one in voters if one != node_id]
    warning = click.style("warning:", fg="yellow", bold=True)
    for line in (
        f"{warning} this is the last resort, and it may lose acknowledged data",
        f"  node {node_id} has entries up to {last.index} of term {last.term}",
        f"  it is one of the voters {voters}; what only {others} had is lost"
        if others
        else "  it was alone before",
        *([f"  it is suspect: {found.suspicion}"] if found.suspicion else []),
        "  all survivors must be stopped, and this must be the one that has the most",
    ):
        click.echo(line, err=True)
    words = f"recover node {node_id}"
    try:
        typed = click.prompt(f"type {words!r} to go on", err=True, default="", show_default=False)
    except click.Abort:
        typed = ""
    if typed.strip() != words:
        raise CommandFailed(
            "not confirmed; nothing was changed",
            next_move=f"type {words!r} when asked, or give --yes-i-may-lose-data",
        )

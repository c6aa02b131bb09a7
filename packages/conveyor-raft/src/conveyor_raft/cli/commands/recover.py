"""`conveyor-raft recover`: turn one surviving node into a single-node cluster."""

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
        "conveyor-raft inspect /var/lib/node1   # on every survivor, to find the latest log",
        "conveyor-raft recover /var/lib/node1",
        "conveyor-raft recover /var/lib/node1 --yes-i-may-lose-data -o json",
    ),
)
@click.argument("directory", type=PathParam(readable=False))
@click.option("--yes-i-may-lose-data", "agreed", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--no-keep",
    is_flag=True,
    help="Delete the original directory instead of keeping it. This cannot be undone.",
)
@output_option
def recover(directory: Path, *, agreed: bool, no_keep: bool, output: str) -> None:
    """Turn one surviving node into a new cluster, as a last resort.

    Use this when a majority of the voters is permanently lost. The node keeps its whole log and
    becomes the only member of a new cluster. Acknowledged entries that only the lost nodes had are
    lost, and uncommitted entries in the log become committed. All sessions end and the generation
    is incremented. Nodes of the old cluster are permanently rejected: wipe them and add them as new
    members.

    Stop all survivors first, and recover only one of them. Recovering two creates two independent
    clusters.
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
    click.echo(
        f"node {done.node_id} is now the only member of cluster {done.cluster_id.hex()[:12]}"
    )
    if done.former is not None:
        click.echo(f"original directory: {done.former}")
    click.echo("start it without peers, then add each new node with `conveyor-raft members --add`")


def _ask(found: DataDirectory) -> None:
    """Describe the consequences and require a typed confirmation."""
    node_id, last = found.record.node_id, found.last_id
    membership = found.membership
    members = () if membership is None else members_of(membership)
    voters = [one.node_id for one in members if one.part == "voter"]
    others = [one for one in voters if one != node_id]
    warning = click.style("warning:", fg="yellow", bold=True)
    for line in (
        f"{warning} this is a last resort and may lose acknowledged data",
        f"  node {node_id} has entries up to index {last.index} of term {last.term}",
        f"  it is one of the voters {voters}; entries that only {others} had will be lost"
        if others
        else "  it was already the only voter",
        *([f"  it is suspect: {found.suspicion}"] if found.suspicion else []),
        "  all survivors must be stopped, and this one must have the most up-to-date log",
    ):
        click.echo(line, err=True)
    words = f"recover node {node_id}"
    try:
        typed = click.prompt(
            f"type {words!r} to continue", err=True, default="", show_default=False
        )
    except click.Abort:
        typed = ""
    if typed.strip() != words:
        raise CommandFailed(
            "not confirmed; nothing was changed",
            next_move=f"type {words!r} at the prompt, or pass --yes-i-may-lose-data",
        )

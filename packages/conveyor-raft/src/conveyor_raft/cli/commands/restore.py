"""`conveyor-raft restore`: restore a cluster's state from a backup."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

import click

from conveyor_raft.backup.format import read_backup
from conveyor_raft.cli.cluster import delete_copy, find_leader
from conveyor_raft.cli.command_failure import CommandFailed
from conveyor_raft.cli.commands.backup import COMPRESSIONS
from conveyor_raft.cli.failures import failure_of
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import (
    PathParam,
    Reach,
    output_option,
    parsed_members,
    reach_options,
    run,
)
from conveyor_raft.cli.output import print_json, print_pairs
from conveyor_raft.core.types import Member
from conveyor_raft.errors import RaftError
from conveyor_raft.offline.recovery import seed
from conveyor_raft.remote import RemoteNode
from conveyor_raft.wire import backup_pb2 as pb


@click.command(
    epilog=examples(
        "conveyor-raft restore -e 10.0.0.1:7001 --validate-only monday.backup",
        "conveyor-raft restore -e 10.0.0.1:7001 monday.backup",
        "conveyor-raft restore monday.backup --data-dir /var/lib/node1 --node-id 1"
        " --member 1=10.0.0.1:7001",
    ),
)
@reach_options
@click.argument("file", type=PathParam(exists=True, dir_okay=False))
@click.option("--validate-only", is_flag=True, help="Validate the backup without restoring it.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--keep", is_flag=True, help="Keep the uploaded copy in the leader's backup directory."
)
@click.option(
    "--compression",
    type=click.Choice(list(COMPRESSIONS)),
    default="gzip",
    show_default=True,
    help="Compression for the transfer only. zstd requires the zstd extra on both sides.",
)
@click.option(
    "--data-dir",
    type=PathParam(),
    help="Restore offline: create this data directory from the backup.",
)
@click.option("--node-id", type=click.IntRange(min=1), help="With --data-dir: the ID of the node.")
@click.option(
    "--member",
    "members",
    multiple=True,
    metavar="ID=HOST:PORT[/CLIENT]",
    help=(
        "With --data-dir: a member of the new cluster, with its Raft address and, optionally, "
        "client address. Repeat for each member."
    ),
)
@click.option(
    "--cluster-word",
    default="",
    help=(
        "With --data-dir: any string that gives this cluster a different ID from others with the "
        "same backup and members."
    ),
)
@output_option
def restore(
    reach: Reach,
    *,
    file: Path,
    validate_only: bool,
    yes: bool,
    keep: bool,
    compression: str,
    data_dir: Path | None,
    node_id: int | None,
    members: tuple[str, ...],
    cluster_word: str,
    output: str,
) -> None:
    """Restore a backup into a running cluster or a new one.

    In a running cluster, the backup is replicated through the log, and all nodes switch to it at
    the same entry. Nothing changes before that. Everything acknowledged after the backup is rolled
    back, all sessions end and the generation is incremented. The membership does not change.

    With --data-dir, the command works offline and creates the data directory of one member. Run it
    for every member with the same --member options, then start the nodes.
    """
    if data_dir is not None:
        if node_id is None or validate_only:
            raise click.UsageError(
                "--data-dir requires --node-id and cannot be combined with --validate-only"
            )
        done_here = _offline(
            file,
            data_dir,
            node_id=node_id,
            members=parsed_members(members, "--member"),
            word=cluster_word,
        )
        if output == "json":
            print_json({**done_here, "data_dir": str(data_dir)})
        else:
            print_pairs([("data_dir", data_dir), *done_here.items()])
        return
    if node_id is not None or members or cluster_word:
        raise click.UsageError("--node-id, --member and --cluster-word require --data-dir")
    done = run(
        restore_running(
            reach,
            file,
            COMPRESSIONS[compression],
            validate_only=validate_only,
            confirm=None if yes else partial(_ask, file),
            keep=keep,
        )
    )
    if output == "json":
        print_json(
            {
                "snapshot_id": done.snapshot.snapshot_id,
                "validated_only": done.validated_only,
                "generation": done.generation,
                "index": done.index or None,
                "warnings": list(done.warnings),
            }
        )
        return
    if validate_only:
        for warning in done.warnings:
            click.echo(f"note: {warning}")
        click.echo(f"{file} can be restored; generation {done.generation} would begin")
    else:
        click.echo(f"restored {file}: generation {done.generation} began")


async def restore_running(
    reach: Reach,
    file: Path,
    compression: pb.Compression.ValueType = pb.COMPRESSION_GZIP,
    *,
    validate_only: bool,
    confirm: Callable[[pb.RestoreSnapshotResponse], None] | None,
    keep: bool = False,
) -> pb.RestoreSnapshotResponse:
    """Restore a backup into a running cluster, or only validate it.

    `confirm` is called in a thread with the result of the validation, and raises to abort.
    """
    address = await find_leader(reach)
    async with RemoteNode(address, tls=reach.tls, timeout=reach.timeout) as node:
        info = await node.upload_backup(file, compression)
        try:
            checked = await node.restore_backup(info.snapshot_id, validate_only=True)
            if validate_only:
                return checked
            if confirm is not None:
                await asyncio.to_thread(confirm, checked)
            return await node.restore_backup(info.snapshot_id)
        finally:
            if not keep:
                await delete_copy(node, info.snapshot_id)


def _ask(file: Path, checked: pb.RestoreSnapshotResponse) -> None:
    warning = click.style("warning:", fg="yellow", bold=True)
    state = checked.snapshot.state
    click.echo(
        f"{warning} the state of the running cluster will be replaced with the state of cluster "
        f"{state.cluster_id[:12]} at index {state.index}",
        err=True,
    )
    for line in checked.warnings:
        click.echo(f"  {line}", err=True)
    if not click.confirm("continue?", err=True):
        raise CommandFailed(
            "not confirmed; nothing was changed", next_move="answer y, or pass --yes"
        )


def _offline(
    file: Path, data_dir: Path, *, node_id: int, members: tuple[Member, ...], word: str
) -> dict[str, object]:
    """Create the data directory and return a summary of it."""
    if not members:
        raise click.UsageError("--data-dir requires --member ID=HOST:PORT, at least for this node")
    try:
        backup = read_backup(file)
    except RaftError as error:
        raise failure_of(error) from error
    cluster_id = run(seed(data_dir, backup, node_id, members, word))
    return {
        "node_id": node_id,
        "cluster_id": cluster_id.hex(),
        "members": " ".join(f"{one.node_id}={one.raft_address}" for one in members),
        "machine": backup.header.state.machine,
        "index": backup.header.state.index,
    }

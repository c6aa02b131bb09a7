"""`conveyor-raft backup`: save the state of a running cluster to a file."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any, NamedTuple

import click

from conveyor_raft.backup.format import BackupFile
from conveyor_raft.cli.cluster import delete_copy, look
from conveyor_raft.cli.command_failure import CommandFailed, ExitCode
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import PathParam, Reach, output_option, reach_options, run
from conveyor_raft.cli.output import print_json, print_pairs, print_table, size_of, time_of
from conveyor_raft.errors import RaftError
from conveyor_raft.remote import RemoteNode
from conveyor_raft.wire import backup_pb2 as pb

COMPRESSIONS = {
    "none": pb.COMPRESSION_NONE,
    "gzip": pb.COMPRESSION_GZIP,
    "zstd": pb.COMPRESSION_ZSTD,
}


@click.command(
    epilog=examples(
        "conveyor-raft backup -e 10.0.0.1:7001 monday.backup",
        'conveyor-raft backup -e 10.0.0.1:7001 --keep --description "before 2.0" monday.backup',
        "conveyor-raft backup -e 10.0.0.1:7001 --list",
        "conveyor-raft backup -e 10.0.0.1:7001 --delete 3f2a90bb-1042-77ab01c4",
    ),
)
@reach_options
@click.argument("file", required=False, type=PathParam(dir_okay=False))
@click.option("--description", default="", help="A description to store in the backup.")
@click.option("--keep", is_flag=True, help="Also keep a copy in the node's backup directory.")
@click.option(
    "--allow-stale",
    is_flag=True,
    help="Back up the node's local state without confirming with the leader that it is current.",
)
@click.option(
    "--compression",
    type=click.Choice(list(COMPRESSIONS)),
    default="gzip",
    show_default=True,
    help="Compression for the transfer only. zstd requires the zstd extra on both sides.",
)
@click.option("--list", "listing", is_flag=True, help="List the backups stored on the nodes.")
@click.option("--delete", "deleting", metavar="ID", help="Delete this backup from the nodes.")
@output_option
def backup(
    reach: Reach,
    *,
    file: Path | None,
    description: str,
    keep: bool,
    allow_stale: bool,
    compression: str,
    listing: bool,
    deleting: str | None,
    output: str,
) -> None:
    """Back up a running cluster, or list or delete the backups on its nodes.

    The first endpoint that responds takes the backup while the cluster keeps running. A follower
    first catches up with the leader. FILE is written atomically, and its digest is verified.
    """
    if (file is not None) + listing + (deleting is not None) != 1:
        raise click.UsageError("give exactly one of FILE, --list and --delete ID")
    if listing:
        _list(reach, output)
    elif deleting is not None:
        _delete(reach, deleting, output)
    else:
        assert file is not None
        if file.exists():
            raise CommandFailed(
                f"{file} already exists", next_move="choose another name, or move the file"
            )
        request = BackupRequest(file, description, keep, allow_stale, COMPRESSIONS[compression])
        taken = run(take_backup(reach, request))
        _show(taken, output)


class BackupRequest(NamedTuple):
    """The destination and options of a backup."""

    file: Path
    description: str = ""
    keep: bool = False
    allow_stale: bool = False
    compression: pb.Compression.ValueType = pb.COMPRESSION_GZIP


async def take_backup(reach: Reach, request: BackupRequest) -> BackupFile:
    """Back up from the first endpoint that succeeds, or raise the first error."""
    first: RaftError | None = None
    for address in reach.endpoints:
        try:
            async with RemoteNode(address, tls=reach.tls, timeout=reach.timeout) as node:
                info = await node.create_backup(
                    request.description, allow_stale=request.allow_stale
                )
                try:
                    return await node.fetch_backup(
                        info.snapshot_id, request.file, request.compression
                    )
                finally:
                    if not request.keep:
                        await delete_copy(node, info.snapshot_id)
        except RaftError as error:
            first = first or error
    assert first is not None
    raise first


def _show(taken: BackupFile, output: str) -> None:
    header = taken.header
    if output == "json":
        print_json({"file": str(taken.path), "size": taken.size, **header.model_dump()})
        return
    print_pairs(
        (
            ("file", f"{taken.path} ({size_of(taken.size)})"),
            ("backup", header.backup_id),
            ("index", header.state.index),
            ("cluster", header.state.cluster_id[:12]),
            ("machine", header.state.machine),
            ("sha256", header.state_sha256),
        )
    )


def _list(reach: Reach, output: str) -> None:
    async def work() -> list[tuple[str, pb.SnapshotInfo]]:
        cluster = await look(reach)
        cluster.require()
        found = []
        for address, _ in cluster.nodes:
            async with RemoteNode(address, tls=reach.tls, timeout=reach.timeout) as node:
                found += [(address, info) for info in await node.list_backups()]
        return found

    found = run(work())
    if output == "json":
        print_json({"backups": [_data(address, info) for address, info in found]})
        return
    columns = "ID INDEX CREATED SIZE NODE DESCRIPTION"
    print_table(
        columns.split(),
        [
            (
                info.snapshot_id,
                info.state.index or "",
                time_of(info.created_at_ms),
                size_of(info.file_size),
                address,
                info.problem or info.description,
            )
            for address, info in found
        ],
    )


def _data(address: str, info: pb.SnapshotInfo) -> dict[str, Any]:
    return {
        "snapshot_id": info.snapshot_id,
        "node": address,
        "index": info.state.index,
        "cluster_id": info.state.cluster_id,
        "created_at_ms": info.created_at_ms,
        "file_size": info.file_size,
        "state_sha256": info.state_digest.hex(),
        "description": info.description,
        "problem": info.problem or None,
    }


def _delete(reach: Reach, backup_id: str, output: str) -> None:
    async def delete(address: str) -> bool:
        async with RemoteNode(address, tls=reach.tls, timeout=reach.timeout) as node:
            if backup_id not in {info.snapshot_id for info in await node.list_backups()}:
                return False
            await node.delete_backup(backup_id)
            return True

    async def work() -> list[str]:
        cluster = await look(reach)
        cluster.require()
        addresses = [address for address, _ in cluster.nodes]
        gone = await asyncio.gather(*map(delete, addresses))
        return [address for address, done in zip(addresses, gone, strict=True) if done]

    deleted = run(work())
    if not deleted:
        raise CommandFailed(
            f"no reachable node has the backup {backup_id!r}",
            ExitCode.NOT_FOUND,
            "run `conveyor-raft backup --list` to see the stored backups",
        )
    if output == "json":
        print_json({"deleted": backup_id, "nodes": deleted})
    else:
        click.echo(f"deleted {backup_id} on {', '.join(deleted)}")

"""`conveyor-raft inspect`: show the contents of a data directory."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from conveyor_raft.backup.backups import members_of
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import PathParam, output_option, run
from conveyor_raft.cli.output import print_json, print_pairs, print_table, time_of
from conveyor_raft.offline.directory import UNLOCKED, DataDirectory, read_directory

_ENTRIES_MAX = 1_000


@click.command(
    epilog=examples(
        "conveyor-raft inspect /var/lib/node1",
        "conveyor-raft inspect /var/lib/node1 --entries 20",
        "conveyor-raft inspect /var/lib/node1 -o json | jq .last_index",
    ),
)
@click.argument("directory", type=PathParam(readable=False))
@click.option(
    "--entries",
    type=click.IntRange(0, _ENTRIES_MAX),
    default=0,
    metavar="N",
    help="Also show the last N log entries.",
)
@output_option
def inspect(directory: Path, *, entries: int, output: str) -> None:
    """Show the contents of a stopped node's data directory.

    The directory is not modified. A running node locks its directory, so use `status` for it
    instead. Among the survivors of a lost cluster, the most up-to-date one has the highest last
    term and then the highest last index.
    """
    found = run(read_directory(directory))
    if not found.locked:
        click.echo(f"note: {UNLOCKED}", err=True)
    data = _data(found)
    rows = _entries(found, entries) if entries else []
    if output == "json":
        names = ("index", "term", "kind", "timestamp_ms", "bytes")
        if entries:
            data["entries"] = [dict(zip(names, row, strict=True)) for row in rows]
        print_json(data)
        return
    _print(data)
    if entries:
        click.echo()
        print_table(
            ["INDEX", "TERM", "KIND", "TIME", "BYTES"],
            [(i, term, kind, time_of(ms), size) for i, term, kind, ms, size in rows],
        )


def _print(data: dict[str, Any]) -> None:
    cluster = data["cluster_id"]
    snapshot = data["snapshot"]
    print_pairs(
        (
            ("directory", data["directory"]),
            ("node", data["node_id"]),
            ("cluster", cluster[:12] if cluster else "none (the node is empty)"),
            ("term", data["term"]),
            ("vote", "none" if data["voted_for"] is None else f"node {data['voted_for']}"),
            ("log", f"entries {data['first_index']} to {data['last_index']}"),
            ("last term", data["last_term"]),
            ("last time", time_of(data["last_timestamp_ms"])),
            ("acknowledged", f"up to at least {data['acknowledged_index']}"),
            ("snapshot", "none" if snapshot is None else f"at index {snapshot['index']}"),
            ("suspicion", data["suspicion"] or "none"),
        )
    )
    if data["members"]:
        click.echo()
        print_table(
            ["NODE", "ROLE", "RAFT-ADDRESS", "CLIENT-ADDRESS"],
            [
                (one["node_id"], one["part"], one["raft_address"], one["client_address"])
                for one in data["members"]
            ],
        )


def _data(found: DataDirectory) -> dict[str, Any]:
    stored, last, meta = found.stored, found.last_id, found.snapshot
    return {
        "directory": str(found.path),
        "node_id": found.record.node_id,
        "incarnation": stored.incarnation.hex(),
        "cluster_id": "" if stored.cluster_id is None else stored.cluster_id.hex(),
        "term": stored.loaded.hard_state.term,
        "voted_for": stored.loaded.hard_state.voted_for,
        "first_index": found.first_index,
        "last_index": last.index,
        "last_term": last.term,
        "last_timestamp_ms": found.timestamp_ms,
        "acknowledged_index": found.record.seal_index,
        "snapshot": None
        if meta is None
        else {"index": meta.index, "term": meta.term, "timestamp_ms": meta.timestamp_ms},
        "suspicion": found.suspicion or found.copy_explanation or None,
        "members": []
        if found.membership is None
        else [one.model_dump() for one in members_of(found.membership)],
    }


def _entries(found: DataDirectory, count: int) -> list[tuple[int, int, str, int, int]]:
    rows: list[tuple[int, int, str, int, int]] = []
    for frame in reversed(found.frames):
        entries = [
            (entry.index, entry.term, entry.kind.name.lower(), entry.timestamp_ms, size)
            for entry in frame.entries()
            for size in [len(entry.payload)]
        ]
        rows = entries + rows
        if len(rows) >= count:
            break
    return rows[-count:]

"""`conveyor-raft verify`: check the integrity of a data directory or backup."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path

import click

from conveyor_raft.cli.command_failure import CommandFailed
from conveyor_raft.cli.lazy_group import examples
from conveyor_raft.cli.options import PathParam, output_option, run
from conveyor_raft.cli.output import print_json, print_table
from conveyor_raft.offline import verification


@click.command(
    epilog=examples(
        "conveyor-raft verify /var/lib/node1",
        "conveyor-raft verify monday.backup && cp monday.backup /mnt/safe",
    ),
)
@click.argument("path", type=PathParam(readable=False))
@output_option
def verify(path: Path, *, output: str) -> None:
    """Check the integrity of a data directory or a backup.

    Verifies the stored term and vote, the checksum of every frame, the checksum chain of the log,
    the watermark of acknowledged entries, and the digests of snapshots and backups. Nothing is
    modified. Exits with 1 if anything is damaged.
    """
    findings = run(verification.verify(path))
    damaged = [finding for finding in findings if finding.verdict == "damaged"]
    if output == "json":
        print_json(
            {
                "path": str(path),
                "whole": not damaged,
                "findings": [asdict(finding) for finding in findings],
            }
        )
    else:
        print_table(
            ["PART", "VERDICT", "DETAIL"],
            [(finding.part, finding.verdict, finding.detail) for finding in findings],
        )
    if damaged:
        raise CommandFailed(
            f"{path} is damaged ({', '.join(finding.part for finding in damaged)})",
            next_move=_next_move(path),
        )


def _next_move(path: Path) -> str:
    if not path.is_dir():
        return "download the backup again, or use an older one"
    return (
        "a node with live peers recovers automatically: start it and watch `conveyor-raft "
        "status` until it votes again; if it does not start, remove it from the cluster and add "
        "it under a new ID with an empty data directory"
    )

"""`ClusterBackups`: backups of a Raft cluster in a store that outlives it.

    backups = ClusterBackups(open_store("s3://backups/prod"))
    async with RemoteNode("10.0.0.1:50052") as node:
        await backups.take(node)

Rules kept: the fencing token of a backup is the last entry that it holds, as the state counts them
(the *visible* index). That never goes back, not with a new leader and not when a backup is restored
into a new cluster, which leaves a gap for what the old one may still have done. So the present
never gives way to the past: not to a deposed leader, nor to a cluster that was replaced and still
runs somewhere.
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Mapping
from pathlib import Path

from conveyor_control.backups.archive import Archive, ArchivedFile
from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.store.base import ControlStore
from conveyor_raft.backup.format import BackupFile, read_backup, with_attachments
from conveyor_raft.remote import RemoteNode

PREFIX = "cluster-backups"


class ClusterBackups:
    """The backups of one cluster, the newest last. Any number of processes may use them."""

    def __init__(self, store: ControlStore, *, clock: Clock = SYSTEM_CLOCK) -> None:
        self.archive = Archive(store, PREFIX, clock=clock)

    async def take(
        self, node: RemoteNode, description: str = "", attachments: Mapping[str, str] | None = None
    ) -> ArchivedFile:
        """Add a backup of everything that was acknowledged before this call.

        Returns the newest one as it is if nothing has happened since, unless there are
        `attachments`, which the header of the backup keeps by name.

        Raises:
            Fenced: what is kept is newer than this cluster's state: another cluster goes on from
                there.
            StoreError: it is not kept, or nobody knows; older ones are.
            RaftError: the node could not take it.
        """
        info = await node.create_backup(description)
        try:
            newest = await self.archive.newest()
            if not attachments and newest is not None and newest.token == info.state.visible_index:
                return newest
            with tempfile.TemporaryDirectory(prefix="conveyor-backup-") as folder:
                path = Path(folder, "state.backup")
                backup = await node.fetch_backup(info.snapshot_id, path)
                if attachments:
                    backup = await asyncio.to_thread(with_attachments, backup, attachments, path)
                return await self.add(backup)
        finally:
            await node.delete_backup(info.snapshot_id)

    async def add(self, backup: BackupFile) -> ArchivedFile:
        """Add a backup that is in a file; raises as `take`."""
        state = backup.header.state
        facts: dict[str, object] = {
            "backup_id": backup.header.backup_id,
            "cluster_id": state.cluster_id,
            "generation": state.generation,
            "machine": state.machine,
            "release": state.release,
            "description": backup.header.description,
            "state_ms": state.timestamp_ms,
        }
        if backup.header.attachments:
            facts["attachments"] = sorted(backup.header.attachments)
        return await self.archive.save(backup.path, facts, token=state.visible_index)

    async def fetch(self, path: Path, number: int | None = None) -> BackupFile:
        """Write a backup into a file, checked: the newest one, or that with a number.

        Raises:
            LookupError: there is none.
            UnreadableObject: it is damaged; take another one.
            StoreUnavailable: the store does not answer.
            BackupError: what was kept is no backup.
        """
        for version in await self.archive.versions():
            if number in {None, version.number}:
                await self.archive.fetch(version, path)
                return await asyncio.to_thread(read_backup, path)
        raise LookupError(
            "there is no backup" if number is None else f"there is no backup {number}"
        )

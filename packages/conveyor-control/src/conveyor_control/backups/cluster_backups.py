"""Backups of a Raft cluster, in a store outside the cluster.

The fencing token of a backup is the *visible* index of its last entry, as the state machine counts
entries. That index never decreases, either across a leader change or when a backup is restored into
a new cluster, because a restore skips ahead to leave room for entries that the old cluster may
still have committed. A newer backup is therefore never superseded by a deposed leader, or by a
replaced cluster that is still running.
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
    """The backups of one Raft cluster. Any number of processes can use them concurrently.

    ```python
    backups = ClusterBackups(open_store("s3://backups/prod"))
    async with RemoteNode("10.0.0.1:50052") as node:
        await backups.take(node)
    ```
    """

    def __init__(self, store: ControlStore, *, clock: Clock = SYSTEM_CLOCK) -> None:
        self.archive = Archive(store, PREFIX, clock=clock)

    async def take(
        self, node: RemoteNode, description: str = "", attachments: Mapping[str, str] | None = None
    ) -> ArchivedFile:
        """Back up everything that the cluster acknowledged before this call.

        `attachments` are named strings to store in the backup's header. If there are none and the
        state has not changed, the newest existing backup is returned instead.

        Raises:
            Fenced: The store holds a backup that is newer than this cluster's state, so another
                cluster has taken over from it.
            StoreError: The backup was not stored, or the outcome is unknown. Older backups are
                intact.
            RaftError: The node could not create the backup.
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
        """Upload an existing backup file. Raises the same store errors as `take`."""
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
        """Download and verify the backup with the given number, or the newest one.

        Raises:
            LookupError: There is no such backup.
            UnreadableObject: The backup is damaged. Use another one.
            StoreUnavailable: The store is unavailable.
            BackupError: The archived file is not a backup.
        """
        for version in await self.archive.versions():
            if number in {None, version.number}:
                await self.archive.fetch(version, path)
                return await asyncio.to_thread(read_backup, path)
        raise LookupError(
            "there is no backup" if number is None else f"there is no backup {number}"
        )

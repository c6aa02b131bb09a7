"""Save the routers' documents outside the cluster as soon as they change.

A backup of the whole state is large and can be minutes old. Pipelines and service documents are
what operators have changed since then, so they are saved separately and incrementally.

Each save records the log index up to which it is complete, as the state machine counts entries. As
in `ClusterBackups`, that index is the fencing token. It increases with every leader, because each
leader starts by appending an entry, and a restored cluster continues above the indexes of the old
one. A late write therefore never replaces newer data.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
import logging
from collections.abc import Iterable, Mapping
from pathlib import Path

from conveyor_control.catalog.manifest_store import CatalogManifestStore
from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.catalog import CatalogManifest, CatalogManifestEntry
from conveyor_control.core.router_documents import applied_to, entry_text, put_documents
from conveyor_control.errors import CatalogManifestError
from conveyor_control.store.base import ControlStore
from conveyor_raft.backup.format import BackupFile, write_backup
from conveyor_raft.errors import BackupUnsuitable
from conveyor_raft.machines.sessions import SessionLayer
from conveyor_raft.machines.snapshotting import snapshot_bytes
from conveyor_raft.router import Moment, Outcome, RouterCommand, RouterState, RouterStateMachine
from conveyor_raft.router.history import Subject

PREFIX = "cluster-documents"
_ENCODED_AT_ONCE = 100
_log = logging.getLogger(__name__)


class DocumentCatalog:
    """The latest documents of a router cluster. The leader writes; any process can read.

    ```python
    catalog = DocumentCatalog(open_store("s3://backups/prod"))
    await catalog.save(state, index)  # on the leader, after each change
    with_documents(backup, await catalog.newest(), path)  # when restoring
    ```
    """

    def __init__(self, store: ControlStore, *, clock: Clock = SYSTEM_CLOCK) -> None:
        self._catalog = CatalogManifestStore(store, prefix=PREFIX, clock=clock)
        self._saved: dict[str, str] = {}  # The entries that this object last saved.

    async def save(
        self, state: RouterState, index: int, touched: Iterable[Subject] | None = None
    ) -> None:
        """Atomically save the documents in `touched`, as they are in `state`.

        `index` is the log index up to which `state` is complete. If `touched` is None, all
        documents are compared with the saved ones, and writes with older indexes are rejected from
        then on. A leader must do this for its first save and after any error.

        Raises:
            Fenced: The saved documents are newer than `state`, so another leader or cluster has
                taken over.
            CatalogManifestError: The documents were not saved, or the outcome is unknown.
        """
        applied = applied_to(state, touched)  # Read now: the state changes at any `await`.
        texts: dict[str, str | None] = {}
        for place, (name, one) in enumerate(applied.items(), 1):
            texts[name] = None if one is None else entry_text(one)
            if place % _ENCODED_AT_ONCE == 0:
                await asyncio.sleep(0)
        if touched is None:
            await self._save_all(texts, index)
        elif changes := {n: text for n, text in texts.items() if text != self._saved.get(n)}:
            await self._catalog.change(changes, token=index)
            self._note(changes)

    async def newest(self) -> CatalogManifest | None:
        """Return the saved documents, or None if there are none. `token` is their log index.

        Raises:
            CatalogManifestError: The documents could not be read.
        """
        return await self._catalog.load()

    async def prune(self) -> None:
        """Delete the stored changes that are no longer needed.

        Raises:
            CatalogManifestError: Pruning is incomplete. The next call deletes the rest.
        """
        await self._catalog.prune()

    async def _save_all(self, texts: dict[str, str | None], index: int) -> None:
        entries = [CatalogManifestEntry(name, text) for name, text in texts.items() if text]
        self._saved = {}
        try:
            manifest = await self._catalog.load() or CatalogManifest()
        except CatalogManifestError.Json as error:
            _log.warning("rewriting the saved documents because they are unreadable: %s", error)
            await self._catalog.replace_damaged(CatalogManifest(entries=entries), token=index)
        else:
            manifest.entries = entries
            await self._catalog.save(manifest, token=index)
        self._note(texts)

    def _note(self, saved: Mapping[str, str | None]) -> None:
        for name, text in saved.items():
            if text is None:
                self._saved.pop(name, None)
            else:
                self._saved[name] = text


def with_documents(backup: BackupFile, manifest: CatalogManifest, path: Path) -> BackupFile:
    """Write a copy of a backup to `path`, with its documents replaced by a catalog's.

    This function blocks; call it in a thread.

    Raises:
        UnreadableObject: A catalog entry is not a router document.
        BackupError: The backup is from a newer release, is not a router backup, or has been
            modified, or the disk write failed. No file is left behind.
    """
    layer: SessionLayer[RouterCommand, Outcome, RouterState] = SessionLayer(RouterStateMachine())
    try:
        layer.restore(b"".join(backup.state_pieces(1024 * 1024)))
    except ValueError as error:
        raise BackupUnsuitable(
            f"the state of {backup.path.name} cannot be read: {error}"
        ) from error
    entries = {entry.name: entry.ddl for entry in manifest.entries}
    put_documents(layer.state, entries, Moment(manifest.token, manifest.updated_at_ms))
    data = snapshot_bytes(layer.snapshot())
    header = backup.header.model_copy(
        update={
            "state": backup.header.state.model_copy(update={"visible_index": manifest.token}),
            "state_size": len(data),
            "state_sha256": hashlib.sha256(data).hexdigest(),
        }
    )
    return write_backup(path, header, io.BytesIO(data))

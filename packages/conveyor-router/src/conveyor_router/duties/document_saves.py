"""Saves pipeline and service documents to the backup store as they change.

State backups (`state_backups`) can be minutes old. If all routers lose their disks, a new cluster
is restored from these documents, which are current to about a second, and the positions in the last
backup. Saves are incremental, batched and asynchronous.
"""

from __future__ import annotations

import asyncio
import time

from conveyor_control.backups.document_catalog import DocumentCatalog
from conveyor_router.control_plane import ControlPlane
from conveyor_router.duties.save_retries import SaveRetries

COLLECT_S = 0.25
"""How long changes are batched before a save."""
_LOOK_S = 5.0
_PAUSE_MAX_S = 60.0
_PRUNE_S = 600.0


class DocumentSaves:
    """Saves changed documents. The first save of each term compares all of them."""

    def __init__(self, plane: ControlPlane, catalog: DocumentCatalog) -> None:
        self._plane = plane
        self._catalog = catalog
        self._saves = SaveRetries(plane, "pipelines and documents", pause_max_s=_PAUSE_MAX_S)
        self._pruned_s = time.monotonic()

    async def run(self) -> None:
        """Save while this node is the leader."""
        plane, saved = self._plane, None
        try:
            while True:
                state = await plane.node.state()
                revision = state.revision
                touched = None if saved is None else state.touched_since(saved)
                index = max(revision, plane.node.applied_index + plane.node.index_shift)
                if await self._saves.attempt(self._catalog.save(state, index, touched)):
                    saved = revision
                    plane.documents_s = time.monotonic()
                    await self._prune()
                    await plane.feed.revision.wait_above(revision, _LOOK_S)
                    await asyncio.sleep(COLLECT_S)
                else:
                    saved = None
                    await self._saves.pause()
        finally:
            plane.documents_s = None

    async def _prune(self) -> None:
        now = time.monotonic()
        if now - self._pruned_s >= _PRUNE_S and await self._saves.attempt(self._catalog.prune()):
            self._pruned_s = now

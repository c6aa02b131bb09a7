"""Keep a node's local objects in sync with the catalog.

A new node creates all objects, and a running node follows each change. A node is not ready while
any object is missing. Each poll reconciles the local objects with the newest catalog, so missed
changes do not matter.

One failing object does not block the others. A failed object is retried after another one succeeds,
because it may depend on that object, and again at every poll.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from conveyor_control.catalog.manifest_store import CatalogManifestStore
from conveyor_control.core.catalog import CatalogManifest, CatalogManifestEntry
from conveyor_control.errors import CatalogManifestError
from conveyor_control.watch import Watch

_log = logging.getLogger(__name__)


class ReplicaState(NamedTuple):
    """The progress of a `CatalogReplica`. It is `ready` once it has every object."""

    version: int = 0
    problems: tuple[tuple[str, str], ...] = ()
    """`(name, problem)` for each object that failed or that references a failed object."""
    ready: bool = False


class CatalogReplica:
    """Applies a catalog to this node through callbacks. Run `run` as a background task.

    Attributes:
        state: A `Watch` of the current `ReplicaState`.
    """

    def __init__(
        self,
        store: CatalogManifestStore,
        create: Callable[[CatalogManifestEntry], Awaitable[None]],
        drop: Callable[[str], Awaitable[None]],
        *,
        look_seconds: float = 5.0,
    ) -> None:
        """Create a replica.

        Args:
            store: The catalog.
            create: Creates an object, or replaces one with the same name. If it raises, the
                previous object is considered lost.
            drop: Removes an object, which may not exist.
            look_seconds: The polling interval if the store has no change notifications.
        """
        self.state = Watch(ReplicaState())
        self._store = store
        self._create = create
        self._drop = drop
        self._look_seconds = look_seconds
        self._here: dict[str, str | None] = {}  # None means possibly partly created.

    async def run(self) -> None:
        """Follow the catalog until cancelled."""
        changes = self._store.changes(self._look_seconds)
        unknown = ""  # The last load error, so that it is logged only once.
        while True:
            changes.clear()
            settled = False
            try:
                settled = (await self.look()).ready
                unknown = ""
            except CatalogManifestError as error:
                if unknown != str(error):
                    _log.warning(
                        "cannot load the catalog, staying at version %d: %s",
                        self.state.value.version,
                        error,
                    )
                unknown = str(error)
            await changes.wait(None if settled else self._look_seconds)

    async def look(self) -> ReplicaState:
        """Reconcile with the newest catalog once, and return the resulting state.

        Raises:
            CatalogManifestError: The catalog could not be loaded. Nothing was changed.
        """
        manifest = await self._store.load() or CatalogManifest()
        wanted = {entry.name: entry for entry in manifest.entries}
        errors: dict[str, str] = {}
        for name in [name for name in reversed(self._here) if name not in wanted]:
            try:
                await self._drop(name)
                del self._here[name]
            except Exception as error:
                errors[name] = f"cannot be dropped: {error!r}"
        missing = [entry for entry in manifest.entries if self._here.get(entry.name) != entry.ddl]
        while missing:
            failed = [entry for entry in missing if not await self._try(entry, errors)]
            if len(failed) == len(missing):
                break
            missing = failed
        problems = errors | _dependents(manifest, errors)
        state = ReplicaState(manifest.version, tuple(problems.items()), not problems)
        if self.state.publish(state) and problems:
            _log.error("%d catalog objects failed on this node: %s", len(problems), problems)
        return state

    async def _try(self, entry: CatalogManifestEntry, errors: dict[str, str]) -> bool:
        self._here[entry.name] = None
        try:
            await self._create(entry)
        except Exception as error:
            errors[entry.name] = repr(error)
            return False
        self._here[entry.name] = entry.ddl
        errors.pop(entry.name, None)
        return True


def _dependents(manifest: CatalogManifest, broken: dict[str, str]) -> dict[str, str]:
    """Return the objects that reference a failed object, directly or indirectly."""
    found: dict[str, str] = {}
    new = set(broken)
    while new:
        pattern = re.compile(rf"(?<!\w)(?:{'|'.join(map(re.escape, sorted(new)))})(?!\w)")
        new = set()
        for name, ddl in ((entry.name, entry.ddl) for entry in manifest.entries):
            if name not in broken and name not in found and (needs := pattern.search(ddl)):
                found[name] = f"references {needs[0]}, which failed on this node"
                new.add(name)
    return found

"""A catalog of named definitions, shared by all nodes.

A new node rebuilds its objects from the catalog, and running nodes follow its changes. If two nodes
create different objects concurrently, both succeed and every node sees the same order. If they
change the same object, one gets a conflict instead of silently overwriting the other.

The catalog is stored as a sequence of changes (`core/catalog.py`). Periodically a change also
includes a full copy, so that readers need not go back further and older changes can be deleted.
Anyone with read access to the store can read the definitions, so they should reference secrets
instead of containing them.

If only the leader writes a catalog, each change carries its fencing token. Once a token has been
accepted, changes with an older token or with none are rejected.
"""

from __future__ import annotations

import asyncio
import secrets
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.catalog import (
    Catalog,
    CatalogChange,
    CatalogConflict,
    CatalogManifest,
    CatalogManifestEntry,
    Wish,
)
from conveyor_control.core.fencing import refuse_older
from conveyor_control.core.stored_format import NewerRelease
from conveyor_control.errors import CatalogManifestError, StoreError
from conveyor_control.store.base import OBJECT_BYTES_MAX, ControlStore
from conveyor_control.store.changes import Changes
from conveyor_control.store.numbered import NumberedObject, NumberedObjects

CATALOG = "catalog/changes"
_READS_AT_ONCE = 16
_COMPRESSED_FROM = 64 * 1024
_CHANGE_BYTES_MAX = 32 * OBJECT_BYTES_MAX
"""The maximum uncompressed size of a change that is read."""
_RACES_MAX = 20


class CatalogConflictError(CatalogManifestError):
    """Another node changed the same objects, and nothing was written. Reload and retry."""

    def __init__(self, conflicts: Sequence[CatalogConflict]) -> None:
        """Create the error from the list of conflicts."""
        self.conflicts = conflicts
        names = ", ".join(conflict.name for conflict in conflicts[:10])
        super().__init__(
            f"{names}: changed by another node since the last load, so nothing was written; "
            "reload the catalog, resolve the conflict and save again"
        )


class CatalogManifestStore:
    """Reads and writes a shared catalog of named definitions.

    Writes use optimistic concurrency control: a write conflicts if another node has changed the
    same object since this one last loaded it.

    ```python
    catalog = CatalogManifestStore(store)
    await catalog.put(CatalogManifestEntry("orders", "CREATE SOURCE orders"))
    manifest = await catalog.load()
    ```
    """

    def __init__(
        self,
        store: ControlStore,
        *,
        clock: Clock = SYSTEM_CLOCK,
        whole_every: int = 64,
        prefix: str = CATALOG,
    ) -> None:
        """Open a catalog.

        A full copy is stored every `whole_every` changes, or less often for a large catalog.
        """
        self._store = store
        self._whole_every = whole_every
        self._clock = clock
        self._row = NumberedObjects(store, prefix, clock=clock)
        self._catalog = Catalog()
        self._seen = Catalog()  # The version that the caller has seen.
        self._changes_since_whole = 0
        self._lock = asyncio.Lock()

    async def load(self) -> CatalogManifest | None:
        """Return all objects, or None if the catalog has never been written.

        Raises:
            CatalogManifestError: `Io` if the store failed, or `Json` if a change is unreadable. Do
                not assume that the previously loaded catalog is complete.
        """
        async with self._lock:
            self._seen = await self._newest()
        return self._seen.manifest() if self._seen.version else None

    async def save(self, manifest: CatalogManifest, *, token: int = 0) -> None:
        """Write the differences between a manifest and the version it was loaded from.

        A newly constructed manifest is compared with the version that this node last saw.
        Concurrent changes to other objects are preserved. A new `token` is written even if there
        are no differences.

        Raises:
            CatalogConflictError: Another node changed the same objects. Nothing was written.
            CatalogManifestError: `Io`. Its cause tells whether the change may have been written.
            Fenced: A change with a newer token was accepted. Nothing was written.
        """
        async with self._lock:
            seen = manifest.seen or self._seen
            wishes = seen.wishes(seen.differences(manifest))
            await self._write(wishes, token, strict=True, fence=True)
            manifest.seen = seen.updated((wish.name for wish in wishes), self._catalog)

    async def put(self, *entries: CatalogManifestEntry) -> None:
        """Create or replace objects atomically. Raises the same errors as `save`."""
        await self.change(_definitions(entries))

    async def drop(self, *names: str) -> None:
        """Remove objects atomically, ignoring missing ones. Raises the same errors as `save`."""
        await self.change(dict.fromkeys(names))

    async def change(self, definitions: Mapping[str, str | None], *, token: int = 0) -> None:
        """Set objects by name atomically; None removes. Raises the same errors as `save`."""
        async with self._lock:
            await self._write(self._seen.wishes(definitions), token, strict=True)

    async def declare(self, entries: Iterable[CatalogManifestEntry]) -> list[CatalogConflict]:
        """Add the objects of a starting node's configuration that the catalog has never had.

        Returns:
            The conflicts: objects that the catalog defines differently or has dropped. The catalog
                takes precedence, so report them to the operator.

        Raises:
            CatalogManifestError: `Io` or `Json`.
            Fenced: The catalog is fenced, so only the leader may write it.
        """
        async with self._lock:
            return await self._write(Catalog().wishes(_definitions(entries)), 0, strict=False)

    async def replace_damaged(self, manifest: CatalogManifest, *, token: int = 0) -> None:
        """Replace the whole catalog, ignoring all earlier changes.

        Use this to repair an unreadable catalog, with a manifest from a running node or a backup.

        Raises:
            CatalogManifestError: `Io`, or `Json` if a newer release wrote the newest change.
            Fenced: The newest readable change has a newer token.
        """
        async with self._lock:
            with _told():
                newest = await self._row.newest()
            number = newest.number if newest else 0
            refuse_older(token, await self._newest_token(newest), self._row.prefix)
            definitions = _definitions(manifest.entries)
            whole = Catalog(number).after(definitions, self._clock.wall_ms(), token)
            change = CatalogChange({}, whole.updated_at_ms, whole, token)
            if not await self._append(number, change):
                raise CatalogManifestError.Io("the catalog was changed concurrently")
            self._catalog = self._seen = whole

    async def prune(self) -> None:
        """Delete the changes that a later full copy has made unnecessary.

        Raises:
            CatalogManifestError: `Io`. The next call deletes the rest.
        """
        async with self._lock:
            with _told():
                await self._row.prune(self._catalog.version - self._changes_since_whole)

    def changes(self, look_seconds: float) -> Changes:
        """Return a notifier for changes to the catalog."""
        return Changes(self._store, f"{self._row.prefix}/", look_seconds)

    async def _write(
        self, wishes: Sequence[Wish], token: int, *, strict: bool, fence: bool = False
    ) -> list[CatalogConflict]:
        for _ in range(_RACES_MAX):
            catalog = await self._newest()
            refuse_older(token, catalog.token, self._row.prefix)
            changes, conflicts = catalog.judge(wishes)
            if conflicts and strict:
                raise CatalogConflictError(conflicts)
            if not changes and catalog.version and not (fence and token > catalog.token):
                self._show(wishes, catalog)
                return conflicts
            after = catalog.after(changes, self._clock.wall_ms(), token)
            due = self._changes_since_whole >= max(self._whole_every, len(after.ddl) // 4)
            change = CatalogChange(changes, after.updated_at_ms, after if due else None, token)
            if await self._append(catalog.version, change):
                self._keep(after, change)
                self._show(wishes, catalog)
                return conflicts
        raise CatalogManifestError.Io("too many concurrent changes to the catalog; retry later")

    async def _newest(self) -> Catalog:
        """Read the changes that this node has not seen, and return the current catalog."""
        with _told():
            newest = await self._row.newest()
        if newest is None:
            if self._catalog.version:
                self._catalog = Catalog()
            return self._catalog
        if newest.number == self._catalog.version:
            return self._catalog
        known, number = self._catalog.version, newest.number
        change = self._read(newest)
        changes = [change]  # Newest first.
        while change.whole is None and number - 1 > known:
            earlier = range(max(known + 1, number - _READS_AT_ONCE), number)
            bodies = await self._bodies(earlier)
            for number in reversed(earlier):
                change = self._read(NumberedObject(number, bodies[number]))
                changes.append(change)
                if change.whole is not None:
                    break
        for change in reversed(changes):
            after = change.whole or self._catalog.after(
                change.changes, change.updated_at_ms, change.token
            )
            self._keep(after, change)
        return self._catalog

    async def _newest_token(self, newest: NumberedObject | None) -> int:
        """Return the token of the newest readable change, or 0 if there is none."""
        while newest is not None:
            try:
                return self._read(newest).token
            except CatalogManifestError as error:
                if isinstance(error.__cause__, NewerRelease):
                    raise
            with _told():
                body = await self._row.read(newest.number - 1)
            newest = None if body is None else NumberedObject(newest.number - 1, body)
        return 0

    async def _bodies(self, numbers: range) -> dict[int, bytes]:
        """Read several changes concurrently. A missing change has an empty body."""
        with _told():
            bodies = await asyncio.gather(*(self._row.read(number) for number in numbers))
        return {number: body or b"" for number, body in zip(numbers, bodies, strict=True)}

    async def _append(self, after: int, change: CatalogChange) -> bool:
        body = await _stored(change)
        if len(body) > OBJECT_BYTES_MAX and change.changes:
            # The full copy does not fit in one object, so readers keep replaying the changes.
            body = await _stored(change._replace(whole=None))
        if len(body) > OBJECT_BYTES_MAX:
            raise CatalogManifestError.Io(
                f"a change of {len(body)} bytes is too large for one object; split it into "
                "smaller changes"
            )
        with _told():
            return await self._row.append(after, body) is None

    def _keep(self, catalog: Catalog, change: CatalogChange) -> None:
        self._catalog = catalog
        self._changes_since_whole = 0 if change.whole else self._changes_since_whole + 1

    def _show(self, wishes: Iterable[Wish], before: Catalog) -> None:
        """Mark these objects as seen by the caller, but not concurrent changes to others."""
        if self._seen is before:  # There were no concurrent changes.
            self._seen = self._catalog
        else:
            self._seen = self._seen.updated((wish.name for wish in wishes), self._catalog)

    def _read(self, stored: NumberedObject) -> CatalogChange:
        try:
            return CatalogChange.from_json(stored.number, _as_written(stored.body))
        except ValueError as error:
            remedy = "call `replace_damaged` on a node that still has the catalog to rewrite it"
            if isinstance(error, NewerRelease):
                remedy = "this node cannot use the catalog until it is upgraded"
            raise CatalogManifestError.Json(
                f"{self._row.key(stored.number)} cannot be read: {error}; {remedy}"
            ) from error


async def _stored(change: CatalogChange) -> bytes:
    """Serialise a change to JSON, compressed if it is large."""
    body = change.to_json(secrets.token_hex(8))
    return body if len(body) < _COMPRESSED_FROM else await asyncio.to_thread(zlib.compress, body, 1)


def _as_written(body: bytes) -> bytes:
    """Return the JSON of a stored change, decompressing it if necessary.

    Raises:
        ValueError: The compressed data is damaged or exceeds the size limit.
    """
    if not body.startswith(b"x"):  # zlib output starts with `x`; a JSON object never does.
        return body
    inflating = zlib.decompressobj()
    try:
        written = inflating.decompress(body, _CHANGE_BYTES_MAX)
    except zlib.error as error:
        raise ValueError(f"it is damaged: {error}") from None
    if not inflating.eof:
        raise ValueError("it is truncated or too long")
    return written


def _definitions(entries: Iterable[CatalogManifestEntry]) -> dict[str, str | None]:
    return {entry.name: entry.ddl for entry in entries}


@contextmanager
def _told() -> Iterator[None]:
    """Wrap a `StoreError` in `CatalogManifestError.Io`."""
    try:
        yield
    except StoreError as error:
        raise CatalogManifestError.Io(f"{type(error).__name__}: {error}") from error

"""Plain objects in a directory or bucket, where readers never see uncommitted data.

Readers that list files know nothing of transactions, so an object gets its final name only once it
is complete and committed:

1. The objects of a call are staged where readers do not look.
2. The manifest is replaced, on condition that it has not changed since it was read. It lists the
objects and holds their deduplication records. This is the commit point.
3. The objects are moved to their final names.

Each call first repeats step 3 for the current manifest, in case its writer was killed. So a record
is never acknowledged, and a manifest never replaced, before its rows are visible.

A process that was overtaken by another one's commit fails at step 2 and retries. Its staged objects
carry the commit number that it attempted. They are removed once that number is taken, and never
because a put failed, since a failed put may still have taken effect.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.destinations.database_name import NAME_STAGE
from conveyor_sdk.destinations.deduplication.written_runs import (
    Changes,
    Run,
    changed,
    runs_touching,
    runs_within,
)
from conveyor_sdk.destinations.objects.columns import Columns, StoredColumns
from conveyor_sdk.destinations.objects.directory import ObjectFolder
from conveyor_sdk.destinations.objects.manifest import MANIFEST, NO_COMMIT, OWN, Manifest
from conveyor_sdk.destinations.objects.rows import Objects
from conveyor_sdk.destinations.objects.store import ObjectStore
from conveyor_sdk.destinations.server_waits import ServerWaits
from conveyor_sdk.errors import Busy, DefinitionError

WAIT_S = 30.0
"""How long a transaction waits for another thread's transaction."""
TIDY_EVERY = 100
"""The number of commits between scans for orphaned objects, if nothing has failed."""


class ObjectStoreDestination(Database):
    """A directory or S3 bucket to which sinks write CSV, Parquet, JSON Lines or text objects.

    ```python
    @sink(destination=ObjectStoreDestination("s3://bucket/exports"))
    def save(sale: dict, db: Objects) -> None:
        db.write(sale, "sales.parquet")
    ```

    Each record is written exactly once. Each call creates new objects, which become visible only
    when they are complete and committed. Calls within a process are serialized.

    Args:
        location: A directory, which is created if needed, or `s3://BUCKET/PREFIX`. The URL accepts
            the query parameters `endpoint=URL`, for an S3-compatible server, and `region=NAME`.
            Credentials come from the standard AWS configuration.
        store: The storage to use instead of opening `location`, which then only names it.

    Raises:
        DefinitionError: The location is invalid, or the extra `s3` is not installed.
    """

    keeps_answers = False
    _rewrites_objects = False

    def __init__(self, location: str | Path, *, store: ObjectStore | None = None) -> None:
        self._store = _store_at(location) if store is None else store
        self._columns = StoredColumns(self._store)
        self._location = str(location)
        self._turn = threading.Lock()
        self._waits = ServerWaits()
        self._own: str | None = None
        """The tag of this process's last commit, if that commit was fully published."""

    @contextmanager
    def transaction(self) -> Iterator[Transaction]:
        """Collect rows in memory, and commit them as objects when the block ends."""
        if not self._turn.acquire(timeout=WAIT_S):
            raise Busy(f"{self._location}: another call has been writing for {WAIT_S:g} s", after=1)
        try:
            with self._faults():
                manifest, version = self._manifest()
                if manifest.tag != self._own:
                    self._publish(manifest, tidy=True)
            self._columns.refresh(others_wrote=manifest.tag != self._own)
            transaction = ObjectTransaction(manifest, Objects(self._stored_columns))
            yield transaction
            objects = transaction.connection.whole(is_temporary=self._rewrites_objects)
            # Records without rows cannot cause duplicates, so they need no commit. A new database
            # name does.
            if objects or NAME_STAGE in transaction.written or transaction.frees_space:
                with self._faults():
                    self._store_columns(transaction.connection.columns())
                    self._commit(objects, manifest, version, transaction.written)
        finally:
            self._turn.release()

    def committed(self, folder: str = "") -> Iterator[tuple[str, bytes]]:
        """Yield the name and content of each committed object, sorted by name.

        Other tools see the same objects: everything outside the directory `_conveyor`.

        Args:
            folder: Yield only the objects below this directory.

        Raises:
            OSError: The store cannot be read.
        """
        for key in self._store.keys(folder.strip("/")):
            if not key.startswith(f"{OWN}/") and (found := self._store.read(key)) is not None:
                yield key, found[0]

    def named_by(self) -> Database:
        """Return this destination, which stores its own deduplication records."""
        return self

    def blocked(self, at_least_s: float) -> str | None:
        """See `Database`."""
        if (waited_s := self._waits.longest_s) < at_least_s:
            return None
        return f"{self._location}: the storage has not responded for {waited_s:.0f} s"

    def close(self) -> None:
        """Forget the last commit, so that the next transaction checks the store again."""
        self._own = None

    def _manifest(self) -> tuple[Manifest, str | None]:
        """Return the manifest and its version."""
        found = self._store.read(MANIFEST)
        if found is None:
            return NO_COMMIT, None
        try:
            return Manifest.decode(found[0]), found[1]
        except ValueError as error:
            raise OSError(
                f"{MANIFEST} cannot be read: {error}. Restore it, or remove it and accept that "
                "records in flight may be written twice"
            ) from error

    def _stored_columns(self, name: str) -> Columns:
        with self._faults():
            return self._columns.of(name)

    def _store_columns(self, columns: Mapping[str, Columns]) -> None:
        for name, one in columns.items():
            if not self._columns.extend(name, one):
                raise Busy(f"{self._location}: another process has written concurrently", after=0.1)

    def _commit(
        self,
        objects: Mapping[str, bytes],
        before: Manifest,
        version: str | None,
        written: Mapping[str, Sequence[Run]],
    ) -> None:
        manifest = before.following(objects, written)
        was_own, self._own = before.tag == self._own, None
        for (staged, _), data in zip(manifest.moves(), objects.values(), strict=True):
            self._store.write(staged, data)
        if not self._store.replace(MANIFEST, manifest.encode(), version):
            raise Busy(f"{self._location}: another process has written concurrently", after=0.1)
        self._publish(manifest, tidy=not was_own or not manifest.number % TIDY_EVERY)
        self._own = manifest.tag

    def _publish(self, manifest: Manifest, *, tidy: bool) -> None:
        """Move a commit's objects to their final names. With `tidy`, also remove orphans."""
        for staged, name in manifest.moves():
            self._store.move(staged, self._final_key(name))
        if tidy:
            with suppress(OSError):  # Orphans are harmless until the next scan.
                for key in filter(manifest.outdates, self._store.keys(OWN)):
                    self._store.remove(key)

    def _final_key(self, name: str) -> str:
        return name

    @contextmanager
    def _faults(self) -> Iterator[None]:
        """Convert storage errors to `Busy`, so that the records wait."""
        try:
            with self._waits:
                yield
        except OSError as error:
            raise Busy(f"{self._location}: {error}", after=1) from error


class ObjectTransaction(Transaction):
    """A transaction that buffers its rows and deduplication records in memory.

    Attributes:
        written: The updated runs, by stage.
        frees_space: Whether those updates justify a commit without objects.
    """

    connection: Objects
    is_alone = True

    def __init__(self, manifest: Manifest, objects: Objects) -> None:
        self.connection = objects
        self.written: dict[str, Sequence[Run]] = {}
        self.frees_space = False
        self._manifest = manifest

    def part(self) -> AbstractContextManager[None]:
        """See `Transaction`."""
        return self.connection.part()

    def recorded(self, stage: str, within: Run) -> Sequence[Run]:
        """See `Transaction`."""
        return runs_within(self._runs(stage), within)

    def touching(self, stage: str, areas: Sequence[Run]) -> Sequence[Run]:
        """See `Transaction`."""
        return runs_touching(self._runs(stage), areas)

    def record(self, stage: str, changes: Changes) -> None:
        """See `Transaction`."""
        self.written[stage] = changed(self._runs(stage), changes)
        self.frees_space |= changes.frees_space

    def settle(self, stage: str, lineages: Sequence[int]) -> None:
        """Take no lock: the commit fails if another process has written."""

    def stored(self) -> Mapping[str, Sequence[Run]]:
        """Return the runs of all stages, as of the latest commit."""
        return self._manifest.written

    def _runs(self, stage: str) -> Sequence[Run]:
        return self.written.get(stage, self._manifest.written.get(stage, ()))


def _store_at(location: str | Path) -> ObjectStore:
    kind, is_url, _ = str(location).partition("://")
    if not is_url:
        return ObjectFolder(Path(location))
    if kind != "s3":
        raise DefinitionError(
            f"unsupported location {kind}://; use a directory or s3://BUCKET/PREFIX"
        )
    try:
        from conveyor_sdk.destinations.objects.bucket import ObjectBucket  # noqa: PLC0415

        return ObjectBucket(str(location))
    except ImportError as error:
        raise DefinitionError(
            "a bucket needs obstore and botocore; install the extra conveyor-sdk[s3]"
        ) from error
    except ValueError as error:
        raise DefinitionError(f"ObjectStoreDestination: {error}") from error
